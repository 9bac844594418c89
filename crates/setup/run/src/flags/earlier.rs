//! Compares the running configuration with the earlier ones of which the store may have records.

use std::collections::BTreeSet;

use idempotency_check::repeats;

use super::Flags;
use crate::change::{self, Effect};
use crate::event::Event;
use crate::journal::{self, Configuration, Earlier, Followed};

/// The statistics of which one is above 0 once a request has got a record.
const RECORD_STATS: &str = r"^wasmcustom\.idempotency\.(executed|in_flight|outbox|retained\..*)$";

const UNREADABLE: &str = "settings that this version doesn't know are gone, so retries of earlier requests may run again";

/// What the user has been told about the store's earlier configurations.
#[derive(Default)]
pub struct Told {
    /// The effects on retries. Each is named once.
    pub effects: BTreeSet<String>,
    /// Whether the latest visit to the store has failed.
    has_failure: bool,
}

impl Flags<'_> {
    /// Warns of what this configuration does to retries of requests from earlier ones, and if the
    /// store has refused the history.
    pub(super) fn warn_of_earlier_records(&mut self, followed: &Followed) {
        let had_failure = std::mem::replace(&mut self.told.has_failure, followed.failure.is_some());
        // A lost store has a warning of its own.
        let database = self.setup.database.as_ref();
        let is_store_lost = database.is_some_and(|database| database.is_lost);
        if let Some(failure) = &followed.failure
            && !had_failure
            && !is_store_lost
        {
            self.warn(&journal::describe_note_failure(failure));
        }

        let Some(current) = journal::comparable(&self.plugin.json) else {
            return;
        };
        for earlier in &followed.earlier {
            let mut effects = match &earlier.config {
                Some(config) => change::effects(config, &current),
                None => vec![Effect {
                    text: UNREADABLE.to_owned(),
                    fact: UNREADABLE.to_owned(),
                    successor: None,
                    needs_acceptance: false,
                    is_repetition: false,
                }],
            };
            effects.retain(|effect| {
                self.told.effects.insert(effect.text.clone()) && !effect.is_repetition
            });
            self.warn_of_effects(earlier, &effects, had_failure);
        }
    }

    fn warn_of_effects(&self, earlier: &Earlier, effects: &[Effect], had_failure: bool) {
        let describe = |effect: &Effect| {
            // A store that was away has refused nothing.
            let is_accepted = effect.needs_acceptance && !had_failure;
            self.describe_effect(earlier, &effect.text, is_accepted)
        };
        let place = |effect: &Effect| effect.successor.as_ref().map(|name| format!("rule {name}"));

        let each: Vec<String> = effects.iter().map(describe).collect();
        let grouped: Vec<String> = repeats::group(&Vec::from_iter(effects), |effect| &effect.fact)
            .iter()
            .map(|group| describe(group.first) + &group.describe_others(place))
            .collect();
        self.reporter.event(Event::Warnings {
            each: &each,
            grouped: &grouped,
        });
    }

    /// Keeps the running configuration in the store's history. Only a failure is reported: other
    /// instances warn of their own changes.
    pub(super) fn renew_history_entry(&mut self) {
        if !self.journal.needs_renewal() {
            return;
        }

        let mut followed = self.journal.follow(&Configuration::from(&self.plugin));
        // Unless the store was away at the last visit, its entries have been compared.
        if !self.told.has_failure {
            followed.earlier.clear();
        }
        self.warn_of_earlier_records(&followed);
    }

    /// Notes in the store that this instance has stopped, and whether it has left records.
    pub(super) fn record_stop_in_history(&self) {
        let stats = self.admin.stats(RECORD_STATS);
        let has_written = stats.is_none_or(|stats| stats.sum("") > 0);
        self.journal
            .leave(&Configuration::from(&self.plugin), has_written);
    }

    fn describe_effect(&self, earlier: &Earlier, effect: &str, is_accepted: bool) -> String {
        let store = match (&self.setup.redis, &self.setup.database) {
            (Some(redis), _) => format!("Redis at {}", redis.address),
            (None, Some(database)) => database.location.to_string(),
            (None, None) => "the store".to_owned(),
        };
        let fact = format!(
            "{store} may have live records of an earlier configuration. Since that one, {effect}"
        );
        if is_accepted {
            return format!("{fact}. This warning ends when those records have expired");
        }

        let doubt = if earlier.is_doubtful {
            ", or if that one belongs to another service with the same upstream"
        } else {
            ""
        };

        format!(
            "{fact}. If this change is a slip, stop now and undo it; if it undoes a slip{doubt}, go on"
        )
    }
}
