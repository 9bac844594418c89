#!/usr/bin/env bash
# Warns if crates/native/module/profile.profdata was recorded for another build than the one in this output folder of Cargo.
#
#   scripts/check-profile.sh FOLDER
set -euo pipefail
# Both files name the library's compilation unit, whose hash covers the compiler's version, the target and the dependencies.
library=$(ls -t "$1"/build/envoy-idempotency/*/out/libidempotency*.rlib | head -n 1)
unit=$(grep -aom1 'idempotency\.[0-9a-f]*-cgu' "$library" | head -n 1) || true
grep -aqF "${unit:-no unit}" "$(dirname "${BASH_SOURCE[0]}")/../crates/native/module/profile.profdata" ||
    echo 'warning: the profile does not fit this build, so the native module is slower. On x86-64, `make native-profile` records one.' >&2
