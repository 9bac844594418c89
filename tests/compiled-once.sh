#!/usr/bin/env bash
# Fails if a selection of tests needs a unit that the build of all tests lacks.
#
# Cargo can build a dependency in another way for another selection. It then builds all that depends on it a second time.
#
#   tests/compiled-once.sh 'ARGUMENTS FOR ALL SELECTIONS' 'SELECTION'…
set -euo pipefail

common=$1
shift

units() {
    local arguments
    read -ra arguments <<<"$common $1"
    cargo test --quiet --no-run --message-format json "${arguments[@]}" | grep -oE '/build/[^"/]+/[0-9a-f]{16}/' | cut -d/ -f3,4 | sort -u
}

all=$(units '--lib --test *')
status=0
for selection in "$@"; do
    selected=$(units "$selection")
    twice=$(comm -13 <(echo "$all") <(echo "$selected"))
    if [ -n "$twice" ]; then
        echo "cargo test $selection compiles these a second time: ${twice//$'\n'/ }" >&2
        status=1
    fi
done

if [ "$status" -ne 0 ]; then
    echo 'If a build script and a crate share one of them, add it to dev/testkit/Cargo.toml, as with shlex.' >&2
fi
exit "$status"
