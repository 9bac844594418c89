//! What the caller tells the linter about the store that a file names under `run`.
//!
//! Only a database's driver can parse its address, so the caller compares the addresses, and the
//! linter needs no driver.

use std::collections::HashMap;

/// By the names of an old and a new file that both name a valid store.
pub type RunStores = HashMap<(String, String), RunStoreChange>;

/// How the store under `run` differs between two configurations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunStoreChange {
    /// The two addresses are spellings of one.
    Same,
    /// `setting` has another address in the new configuration.
    Moved { setting: &'static str },
}
