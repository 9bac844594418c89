#!/usr/bin/env bash
# Builds the native module for this machine, and copies it to FILE. The compiler optimizes it with crates/native/module/profile.profdata.
#
#   scripts/build-native.sh FILE                 the module
#   scripts/build-native.sh FILE --instrumented  a module that counts what it runs, for `make native-profile`
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
flag=-Cprofile-use=$root/crates/native/module/profile.profdata
[ "${2:-}" != --instrumented ] || flag=-Cprofile-generate

# The encoded form allows spaces in the path.
read -ra flags <<<"${RUSTFLAGS:-}"
CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f'; flags+=("$flag"); echo "${flags[*]}")
export CARGO_ENCODED_RUSTFLAGS

# With --target, the functions have the same names as in the release, so one profile fits both.
target=$(rustc --print host-tuple)
target_dir=${CARGO_TARGET_DIR:-$root/target}
cargo build --profile native --locked --package idempotency-native --target "$target" --target-dir "$target_dir"
install -D -m 0644 "$target_dir/$target/native/libidempotency_native.so" "$1"
[ "${2:-}" = --instrumented ] || "$root/scripts/check-profile.sh" "$target_dir/$target/native"
