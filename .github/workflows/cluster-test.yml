name: cluster-test

on:
  workflow_dispatch:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  REGISTRY: registry.test
  REGISTRY_CA: /tmp/registry.crt
  REGISTRY_STOP: docker stop registry
  REGISTRY_START: docker start registry

jobs:
  kind:
    runs-on: ubuntu-24.04
    timeout-minutes: 210
    strategy:
      fail-fast: false
      matrix:
        targets: [sidecar gateway gateway-api, waypoint, envoy-gateway]
    steps:
      - uses: actions/checkout@v5
        with:
          # The test builds the images of the newest release.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # This job has no container, and the runner's own Rust, Python and Helm change with its image.
      - uses: dtolnay/rust-toolchain@1.100.1
      - uses: actions/setup-python@v6
      - uses: azure/setup-helm@v5
        with:
          version: v4.2.0
      - uses: helm/kind-action@v1
        with:
          cluster_name: test
          # It brings Kubernetes 1.35, the first to have image volumes by default. `sidecar` needs them.
          version: v0.31.0
          kubectl_version: v1.35.0
      - run: make kind-cluster
      - run: make cluster-test CONTEXT=kind-test ARGS='${{ matrix.targets }}'
