name: CI
on:
  push:
    branches: [main]
  pull_request:
  workflow_call: # before a release

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-latest
    # The tests install Debian's servers. Those of partitions create network namespaces, which takes a privileged root.
    container:
      image: rust:bookworm
      options: --privileged --init --shm-size 1g
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD" # the checkout belongs to the runner's user
      - uses: ./.github/actions/rust
      - uses: mamba-org/setup-micromamba@v2 # installs nextest and cargo-deny, which would otherwise be built
      - run: bash .ci/run
  without-servers:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/rust
      - run: cargo test
      - run: cargo test --all-features -p 'lock-runtime*' --lib
      - run: cargo build -p lockctl
  oldest-rust:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - id: oldest
        run: sed -n 's/^rust-version = "\(.*\)"/version=\1/p' Cargo.toml >>"$GITHUB_OUTPUT"
      - uses: ./.github/actions/rust
        with:
          version: ${{ steps.oldest.outputs.version }}
      - run: cargo check -p 'lock-runtime*' -p lock-store-tests -p lockctl --all-features
