//! Asks the store of the new file, with one connection, all that `init` checks.

use std::path::Path;

use idempotency::config::Config;
use idempotency_check::Finding;
use idempotency_records::store::Store;
use idempotency_settings::ConfigFile;

use crate::error::Error;
use crate::journal::{self, Note, Risks};
use crate::store::Uninspected;

pub struct StoreReport {
    /// The store, if settings from another file or machine use a namespace of the new ones there.
    pub shared_store: Result<Option<Store>, Error>,
    /// The ways in which the store can lose records. Empty if it can't be asked, and an error if its
    /// address is that of a replica.
    pub risks: Result<Vec<Finding>, Error>,
}

impl StoreReport {
    pub fn ask(file: &ConfigFile, config: &Config) -> Self {
        let mut risks = Ok(Vec::new());

        Self {
            shared_store: visit(file, config, &mut risks),
            risks: risks.or_else(|why| match why {
                Uninspected::Replica(_) => Err(why.into()),
                Uninspected::Unreachable(_) => Ok(Vec::new()),
            }),
        }
    }
}

fn visit(file: &ConfigFile, config: &Config, risks: &mut Risks) -> Result<Option<Store>, Error> {
    let (store, is_behind_service) = match (&file.envoy, &file.run) {
        (Some(section), _) => (
            section.store.store(&section.folder)?,
            section.store.service.is_some(),
        ),
        (None, Some(run)) => (run.store()?, false),
        (None, None) => return Ok(None),
    };
    let Some(store) = store.records(journal::TIMEOUT)? else {
        return Ok(None);
    };

    let note = Note::read_with_risks(&store, config, is_behind_service, risks)?;
    let is_shared = note.has_other_user(Path::new(&file.file.name), config);
    Ok(is_shared.then_some(store))
}
