#!/usr/bin/env bash
# Stands in for skopeo and gh, as a link of that name. It keeps its arguments, and the files that it is given, beside the link.
set -euo pipefail
seen=$(dirname "$0")
echo "$(basename "$0") $*" >>"$seen/calls"
mkdir -p "$seen/attached"
while [ $# -gt 0 ]; do
    if [ "$1" = --password-stdin ]; then
        cat >/dev/null
    elif [ "$1" = --digestfile ]; then
        shift
        printf sha256:0 >"$1"
    elif [ -f "$1" ]; then
        cp "$1" "$seen/attached"
    fi
    shift
done
