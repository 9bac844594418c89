#!/usr/bin/env bash
# Builds the newest release from the git history, for `make compat` and `make released-fixtures`.
#
# target/released/VERSION/ gets the source, the module (idempotency.wasm), the command (idempotency) and the library
# (libidempotency.rlib). The library's dependencies stay in target/released/build/.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

version=0.12.0
commit=9daf6dd669fe5d313c09b5efb381edb8e5803b65
out="$PWD/target/released/$version"
built="$PWD/target/released/build"

# Another run would remove the files that this one is building.
mkdir -p "$built"
exec 9>"$built/lock"
flock 9

if [ -f "$out/libidempotency.rlib" ] && [ -f "$out/commit" ] && [ "$(cat "$out/commit")" = "$commit" ]; then
    exit
fi
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "$0: the history lacks $commit, which is version $version. In a shallow clone, run: git fetch --unshallow" >&2
    exit 1
fi

rm -rf "$out"
mkdir -p "$out/source"
# With the commit's own file times, Cargo would keep what it has built from another source.
git archive "$commit" | tar --extract --touch --directory "$out/source"

export CARGO_TARGET_DIR="$built" CARGO_INCREMENTAL=0
# Cargo would add the flags of today's .cargo/config.toml, which is in a parent folder, to those of the release.
cd /
cargo=(cargo --config "$out/source/.cargo/config.toml" build --locked --manifest-path "$out/source/Cargo.toml")
"${cargo[@]}" --profile wasm --lib --target wasm32-wasip1
# This script runs a tool of its own workspace.
env --chdir="$out/source" scripts/install-wasm.sh "$built/wasm32-wasip1/wasm/idempotency.wasm" "$out/idempotency.wasm"
IDEMPOTENCY_MODULE="$out/idempotency.wasm" "${cargo[@]}" --config profile.dev.debug=false --config 'profile.dev.lto="off"' \
    --lib --bins --package envoy-idempotency --package idempotency-cli

cp "$built/debug/idempotency" "$built/debug/libidempotency.rlib" "$out"
echo "$commit" >"$out/commit"
