//! Switches the filter off in a running Envoy.
//!
//! An output without an active rule has no execution listener, and other filters of ours. A running Envoy
//! keeps those that it has: payments that began earlier still need them, and so does the way back.

use serde_json::Value;

use super::pieces::{Pieces, is_the_filter};
use super::{Split, breakers, json};

/// The fields of the bootstrap to which detached rules add something.
const SHAPED_BY_RULES: [&str; 3] = [
    "static_resources",
    "bootstrap_extensions",
    "overload_manager",
];

/// Returns what Envoy runs, with the filter of `new`. `None` unless that switches the filter off,
/// or keeps it so, and only the filter's settings have changed.
pub fn with_filter_of(running: &Split, new: &Pieces) -> Option<Pieces> {
    let old = &running.latest;
    let users_file = |pieces: &Pieces| pieces.notes()?.get("bootstrap_digest").cloned();
    let is_running = |(name, cluster): (&String, &Value)| {
        let running = running.clusters.get(name);
        running.is_some_and(|running| breakers::are_otherwise_equal(running, cluster))
    };

    if new.config.active_rules().next().is_some()
        || users_file(old)? != users_file(new)?
        || other_fields(old) != other_fields(new)
        || !new.clusters_by_name().iter().all(is_running)
    {
        return None;
    }

    let filter = new.parts.iter().find(|part| is_the_filter(part))?;
    let filter = filter.value.get("typed_config")?;
    let mut pieces = old.clone();
    for part in pieces.parts.iter_mut().filter(|part| is_the_filter(part)) {
        json::set(&mut part.value, &["typed_config"], filter.clone());
    }
    pieces.config = new.config.clone();
    pieces.set_notes(new.notes()?.clone());
    Some(pieces)
}

fn other_fields(pieces: &Pieces) -> Value {
    let mut bootstrap = pieces.fixed.clone();

    for name in SHAPED_BY_RULES {
        json::take(&mut bootstrap, name);
    }
    bootstrap
}
