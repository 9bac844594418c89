//! Asks `decide` whether the output in the folder may start. Git can put back an older one, and with
//! `--offline`, `protect` has not seen the store.

use std::path::Path;

use idempotency_check::{Code, Finding};
use idempotency_protect::commands::plan_with_noted;
use idempotency_protect::folder::LastOutput;
use idempotency_protect::journal::{Note, Service};
use idempotency_protect::store::risks;
use idempotency_protect::{
    Accepted, Earlier, History, Next, Origin, Protected, Way, decide, key_prefix,
};
use idempotency_records::store::Store;

use super::{Options, fallback, store};
use crate::Error;
use crate::refusal::{describe_fallback, end_start};
use crate::source::Served;

/// What starts in the place of an output that is refused.
pub struct Replacement {
    pub output: LastOutput,
    pub warning: String,
}

/// Reads the store's note for this `output`. It is `Ok(None)` if this machine has no way to a store.
pub fn read_note(options: &Options<'_>, output: &LastOutput) -> Result<Option<Note>, Error> {
    let store = store::with_login(options.store, output).unwrap_or_default();
    let (Some(store), Ok(protected)) = (store, output.protected()) else {
        return Ok(None);
    };
    let config = &protected.settings.config;
    let service = Service::of_own_envoy(Path::new(&options.settings.name), config);

    let read = |prefix| Note::read(&store, prefix, Some(&service));
    key_prefix(config).map(read).transpose()
}

/// Returns `None` if this `output` may start. Fails if it may not, and nothing can take its place.
pub fn check(
    options: &Options<'_>,
    output: &LastOutput,
    note: Option<&Note>,
) -> Result<Option<Replacement>, Error> {
    // An output that can't be read doesn't start, and a restart empties the embedded store anyway.
    let (Some(_), Ok(mut next)) = (output.store(), output.protected()) else {
        return Ok(None);
    };
    let settings = options.settings;
    let config = &next.settings.config;
    let service = Service::of_own_envoy(Path::new(&settings.name), config);

    let store = store::with_login(options.store, output).unwrap_or_default();
    let noted = note.map(|note| note.noted(&service, &next.settings));

    let served = Served::of(output);
    let is_new_store = noted.as_ref().is_some_and(Vec::is_empty) && !served.exists();
    if let Some(store) = store.filter(|_| is_new_store) {
        next.findings = unknown_risks(options, &next, &store);
    }

    // Unlike the copy, the note knows when the records expire.
    let copy = served.other_than(output);
    let compared = copy.as_ref().and_then(|copy| copy.protected().ok());
    let compared = compared
        .filter(|copy| copy.store().is_some() && (note.is_none() || !has_same_note(copy, &next)));
    let history = History {
        files: Vec::from_iter(compared.iter().map(|copy| Earlier {
            tree: &copy.tree,
            origin: Origin::Served(copy),
        })),
        noted: noted.unwrap_or_default(),
        is_new_store,
        ..History::default()
    };

    let accepted = Accepted::new(options.allow, &[settings, &next.file]);
    let verdict = decide(
        Way::Deployed,
        None,
        Next::Planned(&next),
        &history,
        &accepted,
    );
    let refusals = verdict.refusals();
    if refusals.is_empty() {
        return Ok(None);
    }

    let from_note = || {
        let earlier = note?.last_enforced(&service, &next.settings)?;
        let planned = plan_with_noted(settings, earlier, &next.settings.config, options.module);
        output.with_content(&planned.ok()?.file.bytes).ok()
    };
    let is_safe = |earlier: &LastOutput| fallback::check(options, earlier, None).is_ok();
    let replacement = copy.filter(is_safe).or_else(|| from_note().filter(is_safe));

    match replacement.filter(|_| refusals.iter().all(|refusal| refusal.code.is_change())) {
        Some(output) => Ok(Some(Replacement {
            output,
            warning: describe_fallback(refusals),
        })),
        None => Err(end_start(refusals, Some(&settings.name))),
    }
}

fn has_same_note(left: &Protected, right: &Protected) -> bool {
    let place = |output: &Protected| {
        let prefix = key_prefix(&output.settings.config).map(str::to_owned);
        (output.store().map(|store| store.urls.clone()), prefix)
    };
    place(left) == place(right)
}

/// The risks of the store that `protect` has not seen.
fn unknown_risks(options: &Options<'_>, output: &Protected, store: &Store) -> Vec<Finding> {
    let Some(settings) = output.store() else {
        return Vec::new();
    };
    let known = output.known_risks_of(settings).unwrap_or_default();
    let waits_for_replicas = options.min_replicas.is_some_and(|count| count > 0);

    let mut found = risks(store, !settings.is_reached_directly()).unwrap_or_default();
    found.retain(|risk| !known.iter().any(|code| code == risk.code.name()));
    found.retain(|risk| !(risk.code == Code::StoreReplica && waits_for_replicas));
    found
}
