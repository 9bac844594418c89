#!/usr/bin/env bash
# Warns if native/profile.profdata was recorded for another build than this native module.
#
#   scripts/check-profile.sh FILE
set -euo pipefail
# Both files name the compilation unit, whose hash covers the compiler's version, the target and all dependencies.
unit=$(grep -aom1 'idempotency_native\.[0-9a-f]*-cgu' "$1" | head -n 1) || true
grep -aqF "${unit:-no unit}" "$(dirname "${BASH_SOURCE[0]}")/../native/profile.profdata" ||
    echo "warning: $1 was built without a matching profile, so it is slower. On x86-64, \`make native-profile\` records one." >&2
