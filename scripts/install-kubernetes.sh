#!/usr/bin/env bash
# Prints the folder that holds helm, kubectl, kube-apiserver and etcd. Where they are missing, it installs them from
# conda-forge into .tools/.
#
#   KUBERNETES_TOOLS   a folder with all four, taken instead
set -euo pipefail

fail() { echo "install-kubernetes: $*" >&2; exit 1; }

kubernetes=1.34.3 helm=4.2.0 etcd=3.4.16
programs=(helm kubectl kube-apiserver etcd)
tools=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/.tools
target=$tools/kubernetes-$kubernetes-helm-$helm-etcd-$etcd

if [ -n "${KUBERNETES_TOOLS:-}" ]; then
    for program in "${programs[@]}"; do
        [ -x "$KUBERNETES_TOOLS/$program" ] || fail "KUBERNETES_TOOLS=$KUBERNETES_TOOLS does not hold $program"
    done
    realpath "$KUBERNETES_TOOLS"
    exit 0
fi
if [ ! -d "$target" ]; then
    command -v micromamba >/dev/null ||
        fail "install micromamba (https://mamba.readthedocs.io), or set KUBERNETES_TOOLS to a folder with ${programs[*]}"
    echo "installing Kubernetes $kubernetes, Helm $helm and etcd $etcd from conda-forge into .tools/" >&2
    mkdir -p "$tools"
    work=$(mktemp -d "$tools/.installing-XXXXXX")
    trap 'rm -rf "$work"' EXIT
    # The four programs need none of the packages' dependencies.
    micromamba create --yes --quiet --no-deps --root-prefix "$work/root" --prefix "$work/packages" \
        --override-channels --channel conda-forge "kubernetes-server==$kubernetes" "kubernetes-client==$kubernetes" \
        "kubernetes-helm==$helm" "etcd==$etcd" >&2 || fail 'micromamba could not install them: set KUBERNETES_TOOLS'
    mkdir "$work/bin"
    mv "${programs[@]/#/$work/packages/bin/}" "$work/bin/"
    [ -d "$target" ] || mv "$work/bin" "$target"
fi
printf '%s\n' "$target"
