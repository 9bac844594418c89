#!/usr/bin/env bash
# Makes these targets in turn, and goes on after a failure. At the end it prints the time of each, and names those that failed.
# Those after --idle are made meanwhile, but only on cores that have nothing else to do. Their output comes last.
#
#   scripts/make-parts.sh TARGET… [--idle TARGET…]
set -euo pipefail

parts=()
while [ $# -gt 0 ] && [ "$1" != --idle ]; do
    parts+=("$1")
    shift
done
idle_parts=("${@:2}")

folder=$(mktemp -d)
idle_group=
trap '[ -z "$idle_group" ] || kill -- "-$idle_group" 2>/dev/null; rm -rf "$folder"' EXIT
touch "$folder/table" "$folder/idle-table"

# make_each TABLE TARGET…: adds a line for each target to the file TABLE.
make_each() {
    local part started result
    for part in "${@:2}"; do
        started=$SECONDS
        result=passed
        "${MAKE:-make}" --keep-going "$part" || result=FAILED
        printf '%-22s %s %5d s\n' "$part" "$result" "$((SECONDS - started))" >>"$1"
    done
}

make_idle_parts() {
    chrt --idle --pid 0 "$BASHPID"
    make_each "$folder/idle-table" "${idle_parts[@]}"
}

if [ ${#idle_parts[@]} -gt 0 ]; then
    # With job control they get a process group, by which an interrupted run ends them.
    set -m
    make_idle_parts </dev/null >"$folder/idle-log" 2>&1 &
    idle_group=$!
    set +m
fi

make_each "$folder/table" "${parts[@]}"

if [ -n "$idle_group" ]; then
    wait "$idle_group" || echo '--idle FAILED' >>"$folder/idle-table"
    idle_group=
    cat "$folder/idle-log"
fi

echo
cat "$folder/table"
sed 's/$/, on idle cores/' "$folder/idle-table"

failed=$(awk '$2 ~ /^FAILED/ { printf " %s", $1 }' "$folder/table" "$folder/idle-table")
if [ -n "$failed" ]; then
    echo "make: these parts failed:$failed" >&2
    exit 1
fi
