//! Words what has become of a change.

use idempotency_check::change::advice_to_take_downtime;
use idempotency_protect::control::Outcome;
use idempotency_protect::{Verdict, Way, accepted};

use super::Supervisor;
use crate::event::Event;
use crate::source::Source;

impl Supervisor<'_> {
    pub(super) fn cost_of_restart(&self) -> Option<String> {
        let config = &self.serving.settings.config;
        let downtime = advice_to_take_downtime(config).filter(|_| config.redis().is_none())?;

        Some(format!(
            "A restart empties the embedded store, so {downtime}"
        ))
    }

    pub(super) fn describe_refusal(&self, way: Way, verdict: &Verdict) -> String {
        let undo = "undo the change. To accept it instead, run";
        let flags = accepted::flags(verdict.refusals());
        let advice = match &self.source {
            Source::BuiltIn(source) => {
                let file = shlex::try_quote(&source.file.name).unwrap_or_default();
                format!("{undo} `idempotency protect {file} {flags}`")
            }
            // The output may be an older one than that of the settings.
            Source::Own(_) if way == Way::Hangup => {
                "to apply your settings, run `idempotency protect`, which says what you must accept"
                    .to_owned()
            }
            Source::Own(_) => format!("{undo} `idempotency protect {flags}`"),
        };

        let urgency = if self.serving.is_enforcing() {
            ""
        } else {
            ". Until then, no rule is enforced, so retries run again"
        };
        format!(
            "{} may be unsafe for retries of earlier requests: {}\n  -> {advice}{urgency}",
            self.source.name(),
            verdict.describe_refusals()
        )
    }

    pub(super) fn report(&self, way: Way, outcome: &Outcome) {
        const STAYS: &str = "keeps serving with its earlier configuration";
        let file = self.source.name();
        let restart = || match self.cost_of_restart() {
            Some(cost) => format!("-> restart this command. {cost}"),
            None => "-> restart this command".to_owned(),
        };

        let text = match outcome {
            // A fallback has its own words.
            _ if way == Way::Fallback => return,
            Outcome::Applied => {
                let state = self.state();
                return self.reporter.event(Event::Reloaded { file, state });
            }
            Outcome::Unchanged if way != Way::Protect => {
                return self.reporter.event(Event::Unchanged { file });
            }
            Outcome::Unchanged | Outcome::Starting | Outcome::Stopping | Outcome::Denied => return,
            Outcome::Unsafe(why) | Outcome::Invalid(why) if way == Way::Hangup => {
                format!("SIGHUP changes nothing, because {why}")
            }
            Outcome::Unsafe(why) => format!("Envoy {STAYS}, because {why}"),
            Outcome::Invalid(why) => {
                format!("this command refuses the change, and Envoy {STAYS}: {why}")
            }
            Outcome::Rejected(why) => format!("Envoy rejects the change, and {STAYS}: {why}"),
            Outcome::NeedsRestart(why) => {
                format!("the change isn't live yet, because {why}\n  {}", restart())
            }
            Outcome::Draining => {
                format!(
                    "the change isn't live yet, because Envoy is being drained\n  {}",
                    restart()
                )
            }
            Outcome::Failed(why) => format!(
                "can't tell whether Envoy has the change: {why}\n  {}",
                restart()
            ),
        };
        self.reporter.event(Event::NotReloaded(&text));
    }
}
