//! Ports, certificates, and network paths that a test can disturb.

pub mod port;
pub mod relay;
pub mod tls;
pub mod wire;
