#!/usr/bin/env bash
# Builds the native module with AddressSanitizer, runs a command whose Envoys load it, and fails if the sanitizer reports an error.
#
#   ENVOY_PATH=… scripts/asan.sh COMMAND…
#
# The sanitizer watches the module's memory. It can't see when Envoy frees its own.
set -euo pipefail

fail() { echo "asan: $*" >&2; exit 1; }

folder=$PWD/target/asan
runtime=$(gcc -print-file-name=libasan.so)
[ -f "$runtime" ] || fail "gcc has no libasan.so"
target=$(rustc --print host-tuple)
RUSTC_BOOTSTRAP=1 RUSTFLAGS='-Zsanitizer=address -Zexternal-clangrt --cfg asan' CARGO_PROFILE_DEV_OPT_LEVEL=1 \
    cargo build --locked --package idempotency-native --features test-hooks --target "$target" --target-dir "$folder"
install -m 0644 "$folder/$target/debug/libidempotency_native.so" "$folder/libidempotency.so"

# Envoy's tcmalloc starts before the sanitizer. So libc comes first, and without address randomization tcmalloc stays out of the shadow memory.
cat >"$folder/envoy" <<END
#!/bin/sh
export ASAN_OPTIONS='detect_leaks=0:verify_asan_link_order=0:quarantine_size_mb=16:log_path=$folder/reports/envoy'
exec setarch -R env LD_PRELOAD='libc.so.6 libm.so.6 $runtime' '$ENVOY_PATH' "\$@"
END
chmod +x "$folder/envoy"
export ENVOY_PATH=$folder/envoy ENVOY_DYNAMIC_MODULES_SEARCH_PATH=$folder
rm -rf "$folder/reports" && mkdir "$folder/reports"

IDEMPOTENCY_USE_AFTER_FREE=1 "$ENVOY_PATH" --mode validate -c envoy/native.yaml -l error || true
grep -qr heap-use-after-free "$folder/reports" || fail "the sanitizer missed a planted use after free: see $folder/reports"
echo 'asan: the sanitizer found the planted use after free'
rm "$folder"/reports/*

status=0
"$@" || status=$?
! grep -r -A30 ERROR "$folder/reports" || fail 'the sanitizer reported errors'
echo 'asan: the sanitizer reported no error'
exit "$status"
