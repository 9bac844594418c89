//! The Wasm module that is inside the command.

/// The filter, built from the same source as the command (see build.rs).
pub static MODULE: &[u8] = include_bytes!(env!("EMBEDDED_MODULE"));
