//! Judges a start that could not read the store's note, as soon as the store answers.
//!
//! Until then the start is not noted either, because the note would make its settings count as accepted.

use std::time::Duration;

use idempotency_check::{Code, Finding};
use idempotency_protect::control::Outcome;
use idempotency_protect::journal::Note;
use idempotency_protect::{Accepted, History, Next, Way, decide, key_prefix};

use super::{Interruption, Supervisor};
use crate::Error;
use crate::refusal::{describe_fallback, describe_missing_fallback};
use crate::source::Source;
use crate::store::AwaitedNote;

/// A stop may come right after the store's return.
const PATIENCE_AT_STOP: Duration = Duration::from_secs(1);

pub struct LateNote {
    note: AwaitedNote,
    /// What the user has accepted since the start.
    pub accepted: Accepted,
    /// The changes to note once the settings have passed.
    pub changes: Vec<Code>,
}

impl Supervisor<'_> {
    /// Holds back the note of the start, which has these accepted `changes`.
    pub(super) fn await_note(&mut self, accepted: Accepted, changes: Vec<Code>) {
        let config = &self.serving.settings.config;
        let place = self.keeper.as_ref().zip(key_prefix(config));

        self.late_note = place.map(|(keeper, prefix)| LateNote {
            note: AwaitedNote::start(
                keeper.store.clone(),
                prefix.to_owned(),
                self.source.service(config),
            ),
            accepted,
            changes,
        });
    }

    /// Falls back as the start would have, if the note has come and refuses the settings.
    pub(super) fn follow_late_note(&mut self) -> Result<(), Interruption> {
        let Some((note, refusals)) = self.judge_start(Duration::ZERO) else {
            return Ok(());
        };

        let settings = &self.serving.settings;
        let earlier = note
            .last_enforced(&self.source.service(&settings.config), settings)
            .and_then(|earlier| self.source.plan_earlier(&self.serving, earlier));
        // To go on would hide more records than the few of these seconds.
        let changes = Vec::from_iter(Code::changes().map(|code| code.to_string()));
        let accepted = Accepted::new(&changes, &[]);
        let outcome = earlier.map(|earlier| self.apply_planned(Way::Fallback, earlier, &accepted));

        match outcome.transpose()? {
            Some(applied) if matches!(applied.outcome, Outcome::Applied) => {
                self.set_has_earlier_settings(true);
                self.warn(&describe_fallback(&refusals));
            }
            // The next start has the note.
            _ => {
                self.failure = Some(Error::interrupted(describe_missing_fallback(&refusals)));
                return Err(Interruption::Signal);
            }
        }
        Ok(())
    }

    /// Notes the settings if they have written records, and pass.
    pub(super) fn catch_up_on_note(&mut self) {
        self.judge_start(PATIENCE_AT_STOP);
    }

    /// Notes the settings if the note has come, and they pass. Otherwise returns it with its refusals.
    fn judge_start(&mut self, patience: Duration) -> Option<(Note, Vec<Finding>)> {
        let note = self.late_note.as_ref()?.note.take(patience)?;
        let LateNote {
            accepted, changes, ..
        } = self.late_note.take()?;

        let settings = &self.serving.settings;
        let history = History {
            noted: note.noted(&self.source.service(&settings.config), settings),
            ..History::default()
        };
        let way = match self.source {
            Source::BuiltIn(_) => Way::Start,
            Source::Own(_) => Way::Deployed,
        };
        let mut refusals = decide(way, None, Next::Planned(&self.serving), &history, &accepted)
            .refusals()
            .to_vec();
        refusals.retain(|refusal| refusal.code.is_change());

        if refusals.is_empty() {
            self.note(&self.serving, changes);
            return None;
        }
        Some((note, refusals))
    }
}
