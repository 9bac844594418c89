//! Tells a restart during an outage, which goes on, from a first start with a wrong address, which fails.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use envoy_templates::address::Address;
use idempotency_protect::digest;
use idempotency_records::store::{Login, Store};

use crate::state::state_folder;

pub const OUTAGE: &str = "the store doesn't answer, so covered requests get 503 until it is back";

/// An empty file, which says that an upstream has passed the checks of a start with a store.
pub struct KnownStore(Option<PathBuf>);

impl KnownStore {
    pub fn new(store: &Store, upstream: &Address) -> Self {
        let digest = digest(format!("{} {upstream}", store.name()).as_bytes());
        Self(state_folder().map(|folder| folder.join(format!("started-{digest:.16}"))))
    }

    /// Whether a start that can't use this `store` may go on.
    pub fn has_outage(&self, store: &Store) -> bool {
        self.0.as_ref().is_some_and(|file| file.exists()) && store.try_login() == Login::Unknown
    }

    /// If that fails, the next start needs the store.
    pub fn remember(&self) {
        if let Some(file) = &self.0
            && let Some(folder) = file.parent()
        {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
            let _ = created.and_then(|()| fs::write(file, ""));
        }
    }
}
