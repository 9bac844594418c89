#!/usr/bin/env bash
# Prints a folder for PYTHONPATH with Stripe's SDK, a real client for the tests; installs it from PyPI into .tools/.
set -euo pipefail

fail() { echo "install-stripe: $*" >&2; exit 1; }

version=17.2.0
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
target=$root/.tools/stripe-$version
if [ ! -d "$target" ]; then
    command -v python3 >/dev/null || fail 'python3 is missing'
    mkdir -p "$root/.tools"
    work=$(mktemp -d "$root/.tools/.installing-XXXXXX")
    trap 'rm -rf "$work"' EXIT
    python=python3
    if ! python3 -m pip --version >/dev/null 2>&1; then
        python3 -m venv "$work/venv" >/dev/null || fail 'python3 has neither pip nor venv: install python3-pip or python3-venv'
        python=$work/venv/bin/python3
    fi
    echo "installing stripe==$version from PyPI" >&2
    # A test imports few of its thousands of modules, so none is compiled in advance.
    PIP_BREAK_SYSTEM_PACKAGES=1 PIP_USER=0 "$python" -m pip install --disable-pip-version-check --quiet --no-compile \
        --root-user-action ignore --target "$work/packages" "stripe==$version" >&2 || fail 'pip could not install stripe'
    [ -d "$target" ] || mv "$work/packages" "$target"
fi
printf '%s\n' "$target"
