//! The shipped files, the two builds and the release.

pub mod hosts;
pub mod mesh;
pub mod publish;
pub mod release;
pub mod shipped_configurations;
