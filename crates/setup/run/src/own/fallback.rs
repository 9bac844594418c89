//! Asks `decide` whether an earlier output may start in the place of one that doesn't.

use std::path::Path;

use idempotency_protect::folder::LastOutput;
use idempotency_protect::journal::{Note, Service};
use idempotency_protect::{Accepted, Earlier, History, Next, Origin, Way, decide, key_prefix};

use super::{Options, store};
use crate::Error;

/// Fails if retries could run again with the `earlier` output. If the `failed` one `was_live`, a
/// part of it may have taken payments.
pub fn check(
    options: &Options<'_>,
    earlier: &LastOutput,
    failed: &LastOutput,
    was_live: bool,
) -> Result<(), Error> {
    let next = earlier.protected()?;
    let failed = failed.tree()?;
    let mut history = History::default();
    history.files.push(Earlier {
        tree: &failed,
        origin: Origin::Failed { was_live },
    });

    // Another host may have served with later settings.
    let config = &next.settings.config;
    if let (Ok(Some(store)), Some(prefix)) = (
        store::with_login(options.store, earlier),
        key_prefix(config),
    ) && let Ok(note) = Note::read(&store, prefix, None)
    {
        let service = Service::of_own_envoy(Path::new(&options.settings.name), config);
        history.noted = note.noted(&service, &next.settings);
    }

    let verdict = decide(
        Way::Fallback,
        None,
        Next::Planned(&next),
        &history,
        &Accepted::default(),
    );
    if verdict.is_refused() {
        return Err(Error::findings(verdict.describe_refusals()));
    }
    Ok(())
}
