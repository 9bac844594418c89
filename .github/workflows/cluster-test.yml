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
    timeout-minutes: 150
    strategy:
      fail-fast: false
      matrix:
        targets: [sidecar gateway gateway-api, envoy-gateway]
    steps:
      - uses: actions/checkout@v4
        with:
          # The test builds the images of 0.4.0.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: helm/kind-action@v1
        with:
          cluster_name: test
      - run: make kind-cluster
      - run: make cluster-test CONTEXT=kind-test ARGS='${{ matrix.targets }}'
