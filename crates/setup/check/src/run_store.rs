//! What the caller tells the linter about the store that a file names under `run`.
//!
//! Only a database's driver can parse its address, so the caller compares the addresses, and the
//! linter needs no driver.

use envoy_yaml::Plugin;

/// Compares the stores of an old and a new configuration. Returns `None` unless both name a valid
/// one.
pub type CompareRunStores = fn(old: RunFile<'_>, new: RunFile<'_>) -> Option<RunStoreChange>;

/// A configuration that may have the field `run`.
#[derive(Clone, Copy)]
pub struct RunFile<'a> {
    /// The name of the file, to which the paths under `run` are relative.
    pub name: &'a str,
    pub plugin: &'a Plugin,
}

/// How the store under `run` differs between two configurations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunStoreChange {
    /// The two addresses are spellings of one.
    Same,
    /// `setting` has another address in the new configuration.
    Moved { setting: &'static str },
}
