#!/usr/bin/env bash
# Builds for Linux on x86-64 and aarch64: the `idempotency` command, without any library, so that it runs on every distribution; and
# with --native the native module, for glibc 2.28 or newer, which the Envoy that loads it has.
# Prints the folder that holds them, and the licence of the command's C library. MACHINES=x86_64 builds for one of the two.
#
# The linker and the C compiler are those of Zig, out of PyPI, in .tools/: they build for both machines without being root.
set -euo pipefail

fail() { echo "build-commands: $*" >&2; exit 1; }

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
target_dir=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
out=$target_dir/$([ "${1:-}" = --native ] && echo modules || echo commands)
cargo_home=${CARGO_HOME:-$HOME/.cargo}

tools=$("$root/scripts/tool.sh" zigbuild)
export PATH=$tools/bin:$PATH PYTHONPATH=$tools${PYTHONPATH:+:$PYTHONPATH}
# The paths of this machine must not go into the binaries.
export RUSTFLAGS="--remap-path-prefix=$root=. --remap-path-prefix=$cargo_home=cargo"
export CFLAGS="-ffile-prefix-map=$cargo_home=cargo -ffile-prefix-map=$target_dir=target"
rm -rf "$out" && mkdir -p "$out"
for machine in ${MACHINES:-x86_64 aarch64}; do
    target=$machine-unknown-linux-$([ "${1:-}" = --native ] && echo gnu || echo musl)
    [ -d "$(rustc --print target-libdir --target "$target")" ] || rustup target add "$target" >&2 ||
        fail "Rust has no standard library for $target here"
    if [ "${1:-}" = --native ]; then
        profile=$([ "$machine" != x86_64 ] || echo " -Cprofile-use=$root/crates/native/module/profile.profdata")
        # zigbuild turns this option off, which gives all functions other names than those in the profile.
        (cd "$root" && RUSTFLAGS+=$profile cargo zigbuild --config target-applies-to-host=true --profile native --locked \
            --package idempotency-native --target "$target.2.28" --target-dir "$target_dir" >&2)
        install -D -m 0755 "$target_dir/$target/native/libidempotency_native.so" "$out/linux-$machine/libidempotency.so"
        [ -z "$profile" ] || "$root/scripts/check-profile.sh" "$target_dir/$target/native"
        continue
    fi
    (cd "$root" && cargo zigbuild --profile optimized --locked --package idempotency-cli --target "$target" --target-dir "$target_dir" >&2)
    install -m 0755 "$target_dir/$target/optimized/idempotency" "$out/idempotency-linux-$machine"
done
[ "${1:-}" = --native ] || install -m 0644 "$tools/ziglang/lib/libc/musl/COPYRIGHT" "$out/musl-COPYRIGHT"
printf '%s\n' "$out"
