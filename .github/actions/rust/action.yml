name: Rust
description: Installs the pinned compiler, so that a new release of Clippy cannot break the checks, and caches builds.
inputs:
  version:
    description: The release of Rust. The default is the one that wrote the messages in tests/attribute/compile-fail.
    default: "1.95"
  cache-key:
    description: Keeps apart the caches of a matrix whose jobs build different things.
    default: ""
runs:
  using: composite
  steps:
    - shell: bash
      env:
        VERSION: ${{ inputs.version }}
      run: |
        rustup toolchain install "$VERSION" --profile minimal --component clippy,rustfmt --no-self-update
        rustup default "$VERSION"
    - uses: Swatinem/rust-cache@v2 # the built dependencies
      with:
        key: ${{ inputs.cache-key }}
