name: release-check

on:
  workflow_dispatch:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  part:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      # For debootstrap in `dist-test`, and for setarch in `native-asan`.
      options: --privileged
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        parts: [dist dist-test, install-test, compat, test-repeats, e2e-matrix, fuzz, native-miri, native-asan, clients, chaos]
    steps:
      - uses: actions/checkout@v4
        with:
          # `compat` builds the released commits.
          fetch-depth: 0
      # In a container, the checkout belongs to another user.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # `dist` installs cargo-deny with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: make release-check PARTS='${{ matrix.parts }}'
