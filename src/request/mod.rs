//! Who asks for what: a request's rule, key, scope and fingerprint.

pub mod caller;
mod cloud_events;
mod escape;
pub mod fingerprint;
pub mod grpc;
pub mod key;
mod key_parts;
pub mod key_sources;
pub mod labels;
pub(crate) mod mcp;
#[cfg(not(target_arch = "wasm32"))]
pub mod native_attributes;
pub mod payload;
pub mod policy;
pub mod scope;
pub mod variant;
