name: Release
on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml
  publish:
    needs: test
    runs-on: ubuntu-latest
    permissions:
      contents: write
      id-token: write # for crates.io, which trusts this workflow
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the check of the API builds the last release
      - uses: ./.github/actions/rust
      # Before the login, whose token lasts only 30 minutes.
      - run: bash .ci/compat api
      - uses: rust-lang/crates-io-auth-action@v1
        id: login
      - run: bash .ci/release
        env:
          IS_API_CHECKED: true
          CARGO_REGISTRY_TOKEN: ${{ steps.login.outputs.token }}
          GH_TOKEN: ${{ github.token }}
