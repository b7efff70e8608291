name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: echo "parts=$(bash .ci/nightly --list | jq --raw-input . | jq --slurp --compact-output .)" >>"$GITHUB_OUTPUT"
  nightly:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-latest
    timeout-minutes: 350
    container: # as in ci.yml
      image: rust:bookworm
      options: --privileged --init --shm-size 1g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # `.ci/compat` builds the last release
      - run: git config --global --add safe.directory "$PWD"
      - uses: ./.github/actions/rust
        with:
          cache-key: ${{ matrix.part }}
      - uses: mamba-org/setup-micromamba@v2 # for nextest, other servers and other compilers
      - run: bash tests/run.sh --install --all --no-run
      # For PostgreSQL's errors in other languages, for the clients of `interop`, and for the browser test.
      - run: apt-get update && apt-get install -y --no-install-recommends locales python3-pip npm chromium chromium-driver
      - if: contains(fromJSON('["on_windows", "on_musl", "on_aarch64"]'), matrix.part)
        run: >-
          apt-get install -y --no-install-recommends wine wine64 gcc-mingw-w64-x86-64-win32 musl-tools qemu-user
          gcc-aarch64-linux-gnu libc6-dev-arm64-cross
      - run: bash .ci/nightly ${{ matrix.part }}
