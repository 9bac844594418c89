#!/usr/bin/env bash
# Runs make targets in order, and records the time of each in target/test-times/NAME-steps.tsv.
#
#   scripts/steps.sh [--keep-going] NAME STEP…
#
# In a step such as `a+b+c`, b and then c run beside a, in the time that it leaves idle. Their output follows that of a.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

keeps_going=
if [ "$1" = --keep-going ]; then
    keeps_going=yes
    shift
fi
name=$1
shift
folder=target/test-times
times=$folder/$name-steps.tsv
mkdir -p "$folder"
rm -f "$folder/summary.txt"
printf 'seconds\tuser_seconds\tsystem_seconds\tstep\n' >"$times"

# Runs the command after $1, and records its time under that name. The subshell keeps out the CPU time of a step beside it.
timed() (
    status=0 TIMEFORMAT=$'%0R\t%0U\t%0S\t'$1
    { time "${@:2}" 2>&3 3>&- || status=$?; } 3>&2 2>>"$times"
    exit "$status"
)

in_idle_time() {
    for target in "$@"; do
        timed "$target" nice -n 19 "${MAKE:-make}" "$target" || return
    done
}

# A job in the background ignores Ctrl-C, so it gets a process group by which it can be ended.
beside=
trap '[ -z "$beside" ] || kill -- "-$beside" 2>/dev/null || true' EXIT

run_step() {
    local targets status=0
    IFS=+ read -ra targets <<<"$1"
    if [ "${#targets[@]}" -gt 1 ]; then
        set -m
        in_idle_time "${targets[@]:1}" </dev/null >"$folder/beside.log" 2>&1 &
        beside=$!
        set +m
    fi
    timed "${targets[0]}" "${MAKE:-make}" "${targets[0]}" || return
    if [ -n "$beside" ]; then
        wait "$beside" || status=$?
        beside=
        cat "$folder/beside.log"
    fi
    return "$status"
}

failed=()
for step in "$@"; do
    printf '\n=== make %s · at %d s\n' "${step//+/ }" "$SECONDS"
    if ! run_step "$step"; then
        failed+=("${step//+/ }")
        [ -n "$keeps_going" ] || break
    fi
done

if [ "${#failed[@]}" -gt 0 ]; then
    printf '\n=== make %s: FAILED after %d s, in\n' "$name" "$SECONDS" >&2
    printf '    make %s\n' "${failed[@]}" >&2
    exit 1
fi
printf '\n=== make %s: passed in %d s. %s\n' "$name" "$SECONDS" "$(cat "$folder/summary.txt" 2>/dev/null || echo "Steps: $*.")"
