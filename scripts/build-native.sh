#!/usr/bin/env bash
# Builds the native module for this machine, and copies it to FILE. The compiler optimizes it with native/profile.profdata.
#
#   scripts/build-native.sh FILE                 the module
#   scripts/build-native.sh FILE --instrumented  a module that counts what it runs, for `make native-profile`
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
profile=$root/native/profile.profdata
flag=-Cprofile-use=$profile
[ "${2:-}" != --instrumented ] || flag=-Cprofile-generate

# With --target, the functions have the same names as in the release, so one profile fits both.
target=$(rustc --print host-tuple)
target_dir=${CARGO_TARGET_DIR:-$root/target}
cargo build --profile native --locked --package idempotency-native --target "$target" --target-dir "$target_dir" \
    --config "build.rustflags=['$flag']"
install -D -m 0644 "$target_dir/$target/native/libidempotency_native.so" "$1"

# The profile names functions by a hash of the compiler's version, the target and all dependencies.
unit=$(grep -aom1 'idempotency_native\.[0-9a-f]*-cgu' "$1" | head -n 1) || true
[ "${2:-}" = --instrumented ] || grep -aqF "${unit:-unknown}" "$profile" ||
    echo "build-native: the profile does not fit this build, so the module is slower. \`make native-profile\` renews it." >&2
