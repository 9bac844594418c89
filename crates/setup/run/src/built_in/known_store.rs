//! What this machine remembers of an upstream with a store. The store's own note can't say it during an
//! outage, or once its records have expired.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use envoy_templates::address::Address;
use idempotency_protect::digest;
use idempotency_records::store::{Login, Store};

use crate::state::state_folder;

/// Each is an empty file.
#[derive(Clone, Copy)]
pub enum Fact {
    /// A start has passed its checks, so the store is set up.
    Started,
    /// Envoy can start while this store is down, which it can't without the slots of a cluster.
    SingleServer,
    /// The user has confirmed that the other upstreams in the store are the same application.
    SameApplication,
}

pub struct KnownStore<'a> {
    store: &'a Store,
    digest: String,
}

impl<'a> KnownStore<'a> {
    pub fn new(store: &'a Store, upstream: &Address) -> Self {
        let digest = digest(format!("{} {upstream}", store.name()).as_bytes());
        Self { store, digest }
    }

    pub fn has(&self, fact: Fact) -> bool {
        self.file(fact).is_some_and(|file| file.exists())
    }

    /// Whether a start that can't use the store may go on. At a first start, the address may be wrong.
    pub fn has_outage(&self) -> bool {
        self.has(Fact::SingleServer) && self.store.try_login() == Login::Unknown
    }

    /// If that fails, the next start is like a first one.
    pub fn remember(&self, fact: Fact) {
        if let Some(file) = self.file(fact)
            && let Some(folder) = file.parent()
        {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
            let _ = created.and_then(|()| fs::write(&file, ""));
        }
    }

    /// Where the gateway on this `port` keeps the filter's settings that it has enforced last.
    pub fn copy(&self, port: u16) -> Option<PathBuf> {
        Some(
            self.file(Fact::Started)?
                .with_extension(format!("{port}.json")),
        )
    }

    fn file(&self, fact: Fact) -> Option<PathBuf> {
        let extension = match fact {
            Fact::Started => "started",
            Fact::SingleServer => "single",
            Fact::SameApplication => "same-application",
        };
        Some(state_folder()?.join(format!("stores/{:.16}.{extension}", self.digest)))
    }
}
