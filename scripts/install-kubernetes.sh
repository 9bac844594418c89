#!/usr/bin/env bash
# Prints the folder that holds helm, kubectl, kube-apiserver and etcd. Where they are missing, it installs them from
# conda-forge into .tools/.
#
#   KUBERNETES_TOOLS   a folder with all four, taken instead
set -euo pipefail

fail() { echo "install-kubernetes: $*" >&2; exit 1; }

kubernetes=1.34.3 helm=4.2.0 etcd=3.4.16
programs=(helm kubectl kube-apiserver etcd)

if [ -n "${KUBERNETES_TOOLS:-}" ]; then
    for program in "${programs[@]}"; do
        [ -x "$KUBERNETES_TOOLS/$program" ] || fail "KUBERNETES_TOOLS=$KUBERNETES_TOOLS does not hold $program"
    done
    realpath "$KUBERNETES_TOOLS"
    exit 0
fi
exec "$(dirname "${BASH_SOURCE[0]}")/install-from-conda.sh" "${programs[*]}" \
    "kubernetes-server==$kubernetes" "kubernetes-client==$kubernetes" "kubernetes-helm==$helm" "etcd==$etcd"
