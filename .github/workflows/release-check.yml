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
      image: rust:1.100.1-bookworm
      # Docker's defaults forbid debootstrap, setarch and unshare. --init reaps the orphans of the processes that tests kill.
      options: --privileged --init --shm-size 1g
    # `e2e-matrix` takes half an hour for each version of Envoy.
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        parts: [advisories, dist dist-test, install-test, systemd-test, compat, test-repeats, e2e-matrix, fuzz, native-miri, native-asan, clients, chaos]
    steps:
      - uses: actions/checkout@v5
        with:
          # `compat` builds the newest release.
          fetch-depth: 0
      # In a container, the checkout belongs to another user.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/tools
      - run: make release-check PARTS='${{ matrix.parts }}'

  # This job has no container, because it uses the runner's Docker engine. It builds the image from the official base images.
  containers:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      DOCKER_HOST: unix:///var/run/docker.sock
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
      - run: make containers-test
