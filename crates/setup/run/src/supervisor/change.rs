//! Applies a change to the running Envoy, if `decide` lets it through.

use std::time::Instant;

use idempotency_check::Code;
use idempotency_check::change::longest_life;
use idempotency_protect::control::{Control, Outcome};
use idempotency_protect::journal::{Configuration, Note};
use idempotency_protect::split::{Failure, Swap};
use idempotency_protect::{
    Accepted, Decision, History, Next, Noted, Obstacle, Protected, Running, Verdict, Way, decide,
    key_prefix,
};

use super::{Interruption, Supervisor};
use crate::narrator::Narrator;
use crate::process::Unvalidated;
use crate::process::envoy::check_keys;
use crate::source::Source;

/// The filter's settings that Envoy has had, and when their last record expires.
pub struct Replaced {
    json: String,
    end: Option<Instant>,
}

impl Replaced {
    fn has_records(&self) -> bool {
        self.end.is_none_or(|end| end > Instant::now())
    }
}

/// A change that `SIGHUP` or the watcher has brought.
struct Unattended {
    way: Way,
    content: Vec<u8>,
    /// Whether it is an output that could not be made again.
    lacks_edits: bool,
}

/// What has become of a change, and what the user should know besides.
pub(super) struct Applied {
    pub outcome: Outcome,
    warnings: Vec<String>,
}

impl Supervisor<'_> {
    /// Applies the change that `protect`, `SIGHUP` or the watcher has, if there is one.
    pub(super) fn follow_changes(&mut self) -> Result<(), Interruption> {
        self.follow_login();
        if let Some(narrator) = &mut self.narrator {
            narrator.check_conditions();
        }
        self.renew_certificate()?;
        self.follow_late_note()?;

        if let Some(mut request) = self.control.as_ref().and_then(Control::take) {
            let result = self.apply(
                Way::Protect,
                std::mem::take(&mut request.output),
                &request.allow,
            );
            if let Ok(applied) = &result {
                request.warnings.clone_from(&applied.warnings);
            }
            request.answer(
                result
                    .as_ref()
                    .map_or(Outcome::Stopping, |applied| applied.outcome.clone()),
            );
            result?;
        } else if let Some(change) = self.take_unattended_change()? {
            self.apply(change.way, change.content, &[])?;
            if change.lacks_edits {
                self.set_has_earlier_settings(true);
            }
        }

        self.remove_earlier_routes()
    }

    /// Nothing watches an output of `protect`. Git can put back an older one.
    fn take_unattended_change(&mut self) -> Result<Option<Unattended>, Interruption> {
        let has_hangup = self.signals.take_hangup();
        let way = if has_hangup {
            Way::Hangup
        } else {
            Way::Watcher
        };

        let mut lacks_edits = false;
        let content = match &mut self.source {
            Source::BuiltIn(source) => source.poll(has_hangup),
            Source::Own(source) if has_hangup => {
                let store = self.keeper.as_ref().map(|keeper| keeper.store.clone());
                let served = self
                    .replaced
                    .iter()
                    .filter(|replaced| replaced.has_records());
                let served = served.map(|replaced| replaced.json.clone()).collect();
                let hangup = source.hangup(self.program.clone(), store, served);
                let (remark, content) = self.in_background(move || hangup.read_output())?;
                remark.report(self.reporter);
                lacks_edits = remark.is_warning();
                Some(content)
            }
            Source::Own(_) => None,
        };

        Ok(content.and_then(|content| {
            let content =
                content.map_err(|error| self.turn_down(way, Outcome::Invalid(error.message)));
            Some(Unattended {
                way,
                content: content.ok()?,
                lacks_edits,
            })
        }))
    }

    fn apply(
        &mut self,
        way: Way,
        content: Vec<u8>,
        allow: &[String],
    ) -> Result<Applied, Interruption> {
        match self.source.plan(content, allow) {
            Ok((next, accepted)) => self.apply_planned(way, next, &accepted),
            Err(error) => Ok(self.turn_down(way, Outcome::Invalid(error.message))),
        }
    }

    /// Gives Envoy all of a change, or nothing, and reports the result.
    pub(super) fn apply_planned(
        &mut self,
        way: Way,
        next: Protected,
        accepted: &Accepted,
    ) -> Result<Applied, Interruption> {
        let verdict = self.judge(way, &next, accepted)?;
        let warnings = Vec::from_iter(verdict.warnings.iter().map(|warning| warning.describe()));

        let outcome = match verdict.decision {
            Decision::Refuse(_) => Outcome::Unsafe(self.describe_refusal(way, &verdict)),
            Decision::Keep => Outcome::Unchanged,
            // A restart would fail with a configuration that Envoy rejects.
            Decision::Restart(obstacle) => self
                .validate(&next)?
                .unwrap_or_else(|| Outcome::NeedsRestart(obstacle.to_string())),
            Decision::Swap(swap) => match self.validate(&next)? {
                Some(outcome) => outcome,
                None => self.swap_in(swap, &next, accepted)?,
            },
        };
        if !matches!(outcome, Outcome::Applied | Outcome::Unchanged) {
            let mut applied = self.turn_down(way, outcome);
            // No output keeps the acceptance for the next start.
            if next.built_in.is_some() && matches!(applied.outcome, Outcome::NeedsRestart(_)) {
                let advice = |code| {
                    format!("if the change needs --allow {code}, pass that to the restart too")
                };
                applied
                    .warnings
                    .extend(accepted.changes().into_iter().map(advice));
            }
            return Ok(applied);
        }

        self.serve_next(next);
        self.set_has_earlier_settings(false);
        self.report(way, &outcome);
        // `protect` has printed those about an output itself.
        if way != Way::Protect || self.narrator.is_some() {
            warnings.iter().for_each(|warning| self.warn(warning));
        }
        self.pass_on_warnings();
        if let Some((narrator, planned)) =
            self.narrator.as_mut().zip(self.serving.built_in.as_ref())
        {
            narrator.follow(planned.rules.clone());
        }
        Ok(Applied { outcome, warnings })
    }

    /// Fetches the history, and asks `decide`.
    fn judge(
        &mut self,
        way: Way,
        next: &Protected,
        accepted: &Accepted,
    ) -> Result<Verdict, Interruption> {
        self.replaced.retain(Replaced::has_records);
        let mut history = History {
            noted: self.read_note(next)?,
            ..History::default()
        };
        history.add_served(self.replaced.iter().map(|replaced| &replaced.json));

        let obstacle = self.obstacle();
        let running = Running {
            protected: &self.serving,
            split: match (&obstacle, &self.copy) {
                (Some(obstacle), _) | (None, Err(obstacle)) => Err(obstacle),
                (None, Ok(copy)) => Ok(&copy.split),
            },
        };
        Ok(decide(
            way,
            Some(running),
            Next::Planned(next),
            &history,
            accepted,
        ))
    }

    /// A rule may have been off at the start, which then had nothing to compare. A store that doesn't
    /// answer refuses nothing, and doesn't delay the way out in an emergency.
    fn read_note(&mut self, next: &Protected) -> Result<Vec<Noted>, Interruption> {
        let config = &next.settings.config;
        let store = self.keeper.as_ref().map(|keeper| keeper.store.clone());
        let prefix = key_prefix(config).filter(|_| next.is_enforcing());
        let Some((store, prefix)) = store.zip(prefix.map(str::to_owned)) else {
            return Ok(Vec::new());
        };

        let note = self.in_background(move || Note::read(&store, &prefix, None))?;
        let noted = note.map(|note| note.noted(&self.source.service(config), &next.settings));
        Ok(noted.unwrap_or_default())
    }

    /// What has happened beside the configuration, and now keeps Envoy from taking a change.
    fn obstacle(&self) -> Option<Obstacle> {
        let folder = self.copy.as_ref().ok().map(|copy| copy.folder.root());

        match folder.filter(|folder| !folder.is_dir()) {
            Some(folder) => Some(Obstacle::FolderGone(folder.display().to_string())),
            None => self.modules.have_changed().then_some(Obstacle::Module),
        }
    }

    /// Checks what only others can tell. Returns the outcome of a change that doesn't pass.
    fn validate(&mut self, next: &Protected) -> Result<Option<Outcome>, Interruption> {
        if let Source::BuiltIn(source) = &self.source {
            // Its routes are ours, so Envoy needn't check them.
            let checked = source.check_rights(&self.serving, next);
            return Ok(checked.err().map(|error| Outcome::Invalid(error.message)));
        }

        if let Err(error) = check_keys(&next.settings.config) {
            return Ok(Some(Outcome::NeedsRestart(error.message)));
        }

        let envoy = self.program.clone();
        let output = next.file.clone();
        Ok(match self.in_background(move || envoy.validate(&output))? {
            Ok(()) => None,
            Err(Unvalidated::Rejected(why)) => Some(Outcome::Rejected(why)),
            Err(Unvalidated::Unchecked(error)) => {
                Some(Outcome::NeedsRestart(format!("`idempotency run` {error}")))
            }
        })
    }

    fn swap_in(
        &mut self,
        swap: Swap,
        next: &Protected,
        accepted: &Accepted,
    ) -> Result<Outcome, Interruption> {
        // The module's file may have been replaced during the validation.
        if let Some(obstacle) = self.obstacle() {
            return Ok(Outcome::NeedsRestart(obstacle.to_string()));
        }

        // Payments can begin under the new rules from the first step on, whatever comes of the rest.
        self.stop_limit = self.stop_limit.max(next.stop_limit());
        self.request_time = self.request_time.max(next.request_time());
        if let Some(narrator) = &mut self.narrator {
            narrator.hold_log();
        }

        let result = self.swap(swap);
        if let Ok(copy) = &mut self.copy {
            copy.keep_earlier_routes(next);
        }
        if matches!(result, Ok(Ok(()) | Err(Failure::Unknown(_))) | Err(_)) {
            match &mut self.late_note {
                Some(late) => {
                    late.accepted.flags.extend_from_slice(&accepted.flags);
                    late.changes.extend(accepted.changes());
                }
                None => self.note(next, accepted.changes()),
            }
        }

        let Err(failure) = result? else {
            self.wait_for_keeper()?;
            return Ok(Outcome::Applied);
        };
        // The reason is in the log, which arrives by another way.
        self.tick()?;
        let log = self
            .narrator
            .as_mut()
            .map(Narrator::take_held_log)
            .unwrap_or_default();

        Ok(match failure {
            Failure::Draining => Outcome::Draining,
            Failure::Rejected(why) => Outcome::Rejected(why + &log),
            Failure::Impossible(why) => Outcome::NeedsRestart(why),
            Failure::Unknown(why) => {
                self.copy = Err(Obstacle::UnknownResult(why.clone()));
                Outcome::Failed(why + &log)
            }
        })
    }

    /// Has the store's note say that `protected` writes the records from now on.
    pub(super) fn note(&self, protected: &Protected, accepted: Vec<Code>) {
        let settings = &protected.settings;

        if let Some(keeper) = &self.keeper {
            let configuration =
                Configuration::new(&settings.json, &settings.config, self.request_time);
            keeper.follow(
                self.source.service(&settings.config),
                configuration,
                accepted,
            );
        }
    }

    fn serve_next(&mut self, next: Protected) {
        let old = std::mem::replace(&mut self.serving, next).settings;
        self.source.follow(&self.serving);
        self.operators.follow(&self.serving.settings.json);

        if old.json != self.serving.settings.json {
            let life = longest_life(&old.config).saturating_add(self.request_time);
            self.replaced.retain(|replaced| replaced.json != old.json);
            self.replaced.push(Replaced {
                json: old.json,
                end: Instant::now().checked_add(life),
            });
        }
    }

    /// If that fails, the routes stay until the next change, and no request takes them.
    fn remove_earlier_routes(&mut self) -> Result<(), Interruption> {
        match self
            .copy
            .as_mut()
            .ok()
            .and_then(|copy| copy.take_due_removal())
        {
            Some(swap) => self.swap(swap).map(drop),
            None => Ok(()),
        }
    }

    fn turn_down(&self, way: Way, outcome: Outcome) -> Applied {
        self.report(way, &outcome);

        let needs_restart = matches!(outcome, Outcome::NeedsRestart(_) | Outcome::Draining);
        // `protect` has its own exit code, and puts a refused output back.
        if needs_restart || way != Way::Protect {
            self.set_has_earlier_settings(true);
        }
        let warnings = Vec::from_iter(self.cost_of_restart().filter(|_| needs_restart));
        Applied { outcome, warnings }
    }
}
