//! Asks `decide` whether an earlier output may start in the place of one that doesn't.

use std::path::Path;

use idempotency_protect::folder::LastOutput;
use idempotency_protect::journal::Note;
use idempotency_protect::{Accepted, Earlier, History, Next, Origin, Way, decide};

use super::{Options, store};
use crate::Error;

/// An output that doesn't start. If it `was_live`, a part of it may have taken payments.
#[derive(Clone, Copy)]
pub struct Failed<'a> {
    pub output: &'a LastOutput,
    pub was_live: bool,
}

/// Fails if retries could run again with the `earlier` output.
pub fn check(
    options: &Options<'_>,
    earlier: &LastOutput,
    failed: Option<Failed<'_>>,
) -> Result<(), Error> {
    let next = earlier.protected()?;
    let tree = failed.map(|failed| failed.output.tree()).transpose()?;
    let mut history = History::default();
    history.files.extend(
        tree.iter()
            .zip(failed)
            .map(|(tree, Failed { was_live, .. })| Earlier {
                tree,
                origin: Origin::Failed { was_live },
            }),
    );

    // Another host may have served with later settings.
    if let Ok(Some(store)) = store::with_login(options.store, earlier) {
        let settings = Path::new(&options.settings.name);
        history.noted = Note::of_own_envoy(&store, settings, &next.settings).unwrap_or_default();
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
