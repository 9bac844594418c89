#!/usr/bin/env bash
# Runs a command with a PATH that has only what the README names, and the programs of every Linux.
#
#   tests/readme-path.sh make test
#   WITHOUT='redis-server openssl' tests/readme-path.sh make test
set -euo pipefail

named=(cargo cargo-clippy cargo-fmt rustc rustdoc rustfmt rustup cc gcc ar as ld strip make redis-server openssl)
everywhere=(
    awk basename bash cat chmod cmp cp cut date dirname env find grep gzip head id install kill ln ls mkdir mktemp mv nice nproc
    printf realpath rm sed sh sha256sum sleep sort tail tar touch tr uname wc xargs
)
folder=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/target/readme-path
rm -rf "$folder"
mkdir -p "$folder"
for program in "${named[@]}" "${everywhere[@]}"; do
    if path=$(type -P "$program"); then
        ln -s "$path" "$folder/$program"
    fi
done
# A version manager's `python3` is a script that needs more programs.
printf '#!/bin/sh\nexec "%s" "$@"\n' "$(python3 -c 'import sys; print(sys.executable)')" >"$folder/python3"
chmod +x "$folder/python3"
for program in ${WITHOUT:-}; do
    rm "$folder/$program"
done
PATH=$folder exec "$@"
