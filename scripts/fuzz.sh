#!/usr/bin/env bash
# Runs the fuzz targets (all of them, or the one that is named) for so many seconds each, and says of each what came of it.
# An input that breaks a property is left in dev/fuzz/artifacts/: moved to dev/fuzz/corpus/<target>/, `make test` keeps it.
# What raised the coverage goes to dev/fuzz/target/found/, not into the repository.
# RUNS=N runs so many inputs instead, several times as fast: they are short, and comparisons are not traced.
set -euo pipefail
cd "$(dirname "$0")/.."

seconds=${1:?usage: scripts/fuzz.sh SECONDS [TARGET]}
only=${2:-}
if ! command -v c++ >/dev/null; then
    echo 'fuzz: no C++ compiler for libFuzzer (on Debian: apt-get install g++)' >&2
    exit 1
fi
targets=$(cd dev/fuzz/fuzz_targets && printf '%s\n' *.rs | sed 's/\.rs$//')
if [ -n "$only" ]; then
    grep -qx -- "$only" <<<"$targets" || { printf 'fuzz: no target "%s"; there are:\n%s\n' "$only" "$targets" >&2; exit 2; }
    targets=$only
fi

# What `cargo fuzz run --sanitizer none` passes: coverage counters, and the operands of comparisons. Stable has no
# AddressSanitizer, and the crate has no unsafe code outside of its host calls. With a target named, the flags reach
# neither build scripts nor procedural macros, which could not be linked with them.
triple=$(rustc -vV | sed -n 's/^host: //p')
export RUSTFLAGS="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
--cfg fuzzing -Ccodegen-units=1"
if [ -n "${RUNS:-}" ]; then
    export CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS=false CARGO_PROFILE_RELEASE_DEBUG=0
    effort=(-runs="$RUNS" -max_len=128 -entropic=0)
else
    RUSTFLAGS+=' -Cllvm-args=-sanitizer-coverage-trace-compares'
    effort=(-max_total_time="$seconds" -max_len=4096)
fi
cargo build --quiet --locked --release --manifest-path dev/fuzz/Cargo.toml --target-dir dev/fuzz/target --target "$triple" ${only:+--bin "$only"}

# Copies a corpus. libFuzzer wants a file for each input, and a `.hex` file has one in each line.
unpack() {
    local packed line number=0
    rm -rf "$2"
    mkdir -p "$2"
    cp "$1"/* "$2"
    for packed in "$2"/*.hex; do
        [ -f "$packed" ] || continue
        while read -r line; do
            number=$((number + 1))
            basenc --base16 --decode <<<"${line^^}" >"$2/packed-$number"
        done <"$packed"
        rm "$packed"
    done
}

failed=()
printf '%-16s %10s %20s %16s\n' target runs coverage corpus
for target in $targets; do
    found=dev/fuzz/target/found/$target
    log=dev/fuzz/target/$target.log
    artifacts=dev/fuzz/artifacts/$target/
    mkdir -p "$found" "$artifacts"
    seeds=dev/fuzz/target/seeds/$target
    unpack "dev/fuzz/corpus/$target" "$seeds"
    dictionary=dev/fuzz/dictionaries/$target.dict
    arguments=("${effort[@]}" -timeout=10 -rss_limit_mb=2048 -artifact_prefix="$artifacts")
    [ ! -f "$dictionary" ] || arguments+=(-dict="$dictionary")
    if ! "dev/fuzz/target/$triple/release/$target" "${arguments[@]}" "$found" "$seeds" >"$log" 2>&1; then
        failed+=("$target")
        grep -E "panicked at|ERROR: libFuzzer|Test unit written" -A 3 "$log" | head -n 30 >&2 || true
    fi
    # libFuzzer counts the edges of the corpus when it has read it, and at the end.
    edges() { sed -n "s/.*$1 *cov: \([0-9]*\).*/\1/p" "$log" | tail -n 1; }
    last=$(grep -E 'cov: ' "$log" | tail -n 1)
    printf '%-16s %10s %20s %16s\n' "$target" "$(sed -n 's/^#\([0-9]*\).*/\1/p' <<<"$last")" \
        "$(edges INITED) -> $(sed -n 's/.*cov: \([0-9]*\).*/\1/p' <<<"$last")" \
        "$(find "$seeds" -type f | wc -l) -> $(sed -n 's/.*corp: \([0-9]*\).*/\1/p' <<<"$last")"
done
if [ ${#failed[@]} -gt 0 ]; then
    echo "fuzz: FAILED: ${failed[*]} (inputs in dev/fuzz/artifacts/, logs in dev/fuzz/target/)" >&2
    exit 1
fi
