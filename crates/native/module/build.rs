//! Keeps the library in Envoy's memory: without that, Envoy unmaps a module that no listener uses
//! any more, under its running threads and with its records.

fn main() {
    println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");
    println!("cargo::rustc-check-cfg=cfg(asan)");
    println!("cargo::rerun-if-changed=build.rs");
}
