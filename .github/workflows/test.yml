name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  part:
    runs-on: ubuntu-24.04
    container:
      # As root on Debian, make installs the programs that are missing.
      image: rust:1.100.1-bookworm
      # Docker's defaults forbid unshare. --init reaps the orphans of the processes that tests kill.
      options: --privileged --init --shm-size 1g
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        part: [test, test-rest, test-repeats]
    steps:
      - uses: actions/checkout@v5
      # In a container, the checkout belongs to another user.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/tools
      # It keeps the compiled dependencies, and drops the project's own crates.
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.part }}-${{ hashFiles('scripts/tool.sh', '.envoy-version') }}
          cache-directories: .tools
          cache-bin: false
          cache-on-failure: true
      - if: matrix.part == 'test'
        run: make test
      - if: matrix.part == 'test-rest'
        run: make test-rest
      - if: matrix.part == 'test-repeats'
        run: make test-repeats

  # Users build with whatever Rust rustup installs, and a new one may link the module differently.
  newest-rust:
    runs-on: ubuntu-24.04
    container:
      image: rust:bookworm
      options: --init
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/tools
      - run: make run ONCE=1
      - run: make test
