#!/bin/sh
# Copies a built module to where it is used, only if it changed, and tells its size.
#
#   scripts/install-wasm.sh BUILT TARGET
set -eu
built=$1
target=$2
new="$target.$$"
trap 'rm -f "$new"' EXIT
mkdir -p "$(dirname "$target")"
cp "$built" "$new"
chmod 644 "$new"
cmp -s "$new" "$target" || mv "$new" "$target"
printf '%s: %s KiB\n' "$target" "$(($(wc -c < "$target") / 1024))"
