#!/usr/bin/env bash
# Prints the folder below .tools/ that has these programs; installs them from conda-forge if it is missing.
#
#   scripts/install-from-conda.sh 'PROGRAM…' PACKAGE==VERSION…
#
# Only the programs are kept, so they must need nothing else of their packages, and no dependency.
set -euo pipefail

read -ra programs <<<"$1"
shift
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
name=$(IFS=-; echo "${*//==/-}")
target=$root/.tools/$name
if [ ! -d "$target" ]; then
    "$root/scripts/require.sh" micromamba
    echo "installing $* from conda-forge" >&2
    mkdir -p "$root/.tools"
    work=$(mktemp -d "$root/.tools/.installing-XXXXXX")
    trap 'rm -rf "$work"' EXIT
    micromamba create --yes --quiet --no-deps --root-prefix "$work/root" --prefix "$work/packages" \
        --override-channels --channel conda-forge "$@" >&2
    mkdir "$work/bin"
    mv "${programs[@]/#/$work/packages/bin/}" "$work/bin/"
    [ -d "$target" ] || mv "$work/bin" "$target"
fi
printf '%s\n' "$target"
