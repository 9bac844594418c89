#!/usr/bin/env bash
# Builds each released commit from the git history, for `make compat` and `make released-fixtures`.
# With versions as arguments, it builds only those.
#
# target/released/VERSION/ gets the source, the module (idempotency.wasm), the command (idempotency) and the library
# (libidempotency.rlib). All releases build in target/released/build/, so that a dependency which they share compiles once.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

wanted=" $* "
built="$PWD/target/released/build"

# Another run would replace a release's files in that folder before they are copied.
mkdir -p "$built"
exec 9>"$built/lock"
flock 9

# build VERSION COMMIT PROFILE_OF_THE_MODULE ARGUMENTS_FOR_THE_COMMAND…
build() {
    local version=$1 commit=$2 profile=$3 out="$PWD/target/released/$1"
    shift 3
    if [ "$wanted" != "  " ] && [[ $wanted != *" $version "* ]]; then
        return
    fi
    if [ -f "$out/libidempotency.rlib" ] && [ -f "$out/commit" ] && [ "$(cat "$out/commit")" = "$commit" ]; then
        return
    fi
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "$0: the history lacks $commit, which is version $version. In a shallow clone, run: git fetch --unshallow" >&2
        exit 1
    fi
    rm -rf "$out"
    mkdir -p "$out/source"
    # With the commit's own file times, Cargo would keep what it has built from another source.
    git archive "$commit" | tar --extract --touch --directory "$out/source"
    (
        export CARGO_TARGET_DIR="$built" CARGO_INCREMENTAL=0
        # Cargo would add the flags of today's .cargo/config.toml, which is in a parent folder, to those of the release.
        cd /
        local cargo=(cargo --config "$out/source/.cargo/config.toml" build --locked --manifest-path "$out/source/Cargo.toml")
        "${cargo[@]}" --profile "$profile" --lib --target wasm32-wasip1
        # From 0.8.0, this script runs a tool of its own workspace.
        env --chdir="$out/source" scripts/install-wasm.sh "$built/wasm32-wasip1/$profile/idempotency.wasm" "$out/idempotency.wasm"
        IDEMPOTENCY_MODULE="$out/idempotency.wasm" "${cargo[@]}" --config profile.dev.debug=false --config 'profile.dev.lto="off"' --lib --bins "$@"
    )
    cp "$built/debug/idempotency" "$built/debug/libidempotency.rlib" "$out"
    echo "$commit" >"$out/commit"
}

build 0.1.0 e680f9602931b311be79cf212ce89d52cf73508d release --features cli
build 0.2.0 d6dc9c0b91cafef7f30b96975b71f0324981be50 release --package envoy-idempotency --package idempotency-cli
build 0.3.0 c9d8ab6f44b8fa818f33f63327b0ce090fe42b10 release --package envoy-idempotency --package idempotency-cli
build 0.4.0 b8c83e8da398c780b4afead4120d9b95ddc577b7 optimized --package envoy-idempotency --package idempotency-cli
build 0.5.0 078e5c956595aa906236d4de61e404562224dbad optimized --package envoy-idempotency --package idempotency-cli
build 0.6.0 b21d8b09757a1536e7b528f9ac1aa4d6976a4f00 optimized --package envoy-idempotency --package idempotency-cli
build 0.7.0 f88a1229e62f375b55be0b476ddb5f8eda0d6dbd optimized --package envoy-idempotency --package idempotency-cli
build 0.8.0 a860ca5f598e44bb4bc65b9a9b2679cb7df16eaf wasm --package envoy-idempotency --package idempotency-cli
build 0.9.0 73bc0e37ad51f0c4b8ab800a23d695845337539f wasm --package envoy-idempotency --package idempotency-cli
build 0.10.0 93c7b609a1beca9cb75b35668c25995c718854c0 wasm --package envoy-idempotency --package idempotency-cli
