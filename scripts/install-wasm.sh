#!/bin/sh
# Rewrites the calls of a built module, as crates/cli/build.rs does. It puts the result where it is used, only if that changed, and
# tells its size.
#
#   scripts/install-wasm.sh BUILT TARGET
set -eu
built=$1
target=$2
new="$target.$$"
trap 'rm -f "$new"' EXIT
mkdir -p "$(dirname "$target")"
cargo run --quiet --locked --package idempotency-indirect-calls --target host-tuple --target-dir "${CARGO_TARGET_DIR:-target}/indirect-calls" \
    -- "$built" "$new"
chmod 644 "$new"
cmp -s "$new" "$target" || mv "$new" "$target"
printf '%s: %s KiB\n' "$target" "$(($(wc -c < "$target") / 1024))"
