//! The files in the folder of the settings: those that `protect` writes, and how other commands find
//! and read them.

pub mod envoy_file;
pub mod files;
mod last_output;
mod lock;
pub mod module;
pub mod ownership;
pub mod replace_file;
pub mod search;
pub(crate) mod secrets;
pub mod systemd;
pub mod token;

use std::path::Path;

pub use self::last_output::LastOutput;
pub use self::lock::Lock;

/// Whether `path` is standard input, a pipe or anything else that can't be read again.
pub fn is_not_regular(path: &Path) -> bool {
    path.as_os_str() == "-" || path.metadata().is_ok_and(|metadata| !metadata.is_file())
}
