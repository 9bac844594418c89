#!/usr/bin/env bash
# Makes these targets in turn, and goes on after a failure. At the end it prints the time of each, and names those that failed.
#
#   scripts/make-parts.sh TARGET…
set -euo pipefail

table=
failed=
for part in "$@"; do
    started=$SECONDS
    result=passed
    if ! "${MAKE:-make}" --keep-going "$part"; then
        result=FAILED
        failed+=" $part"
    fi
    table+=$(printf '%-22s %s %5d s' "$part" "$result" "$((SECONDS - started))")$'\n'
done

printf '\n%s' "$table"
if [ -n "$failed" ]; then
    echo "make: these parts failed:$failed" >&2
    exit 1
fi
