//! Has each `run` of the folder apply the output that was just written, and words the result.

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

use std::time::{Duration, Instant};

use idempotency_run::control::{Outcome, Peer, Reply};

use crate::exit::Failure;
use crate::protection::files::Files;

/// How long a `run` that is starting is asked again.
const START_PATIENCE: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The worst reply of all that have answered.
pub struct Reload(Reply);

impl Reload {
    /// Applies `text`, which `files` has just written. After a rejection, it puts the earlier files
    /// back, so that the next start works. `None` if no `run` answers.
    ///
    /// The files come first, because a restart must never undo a change that was live, even if this
    /// command is killed while it waits.
    pub fn apply(files: &Files, text: &str) -> Option<Self> {
        let peers = Peer::find_all(&files.output);
        let replies: Vec<Reply> = peers.iter().filter_map(|run| ask(run, text)).collect();
        let is_live_somewhere = replies.iter().any(|reply| is_live(&reply.outcome));
        let mut reply = replies
            .into_iter()
            .max_by_key(|reply| harm(&reply.outcome))?;

        let name = files.output.display();
        if !files.has_output(text) {
            reply.outcome =
                Outcome::Failed(format!("another command has replaced {name} meanwhile"));
        } else if let Outcome::Rejected(why) | Outcome::Invalid(why) = &mut reply.outcome {
            if is_live_somewhere {
                reply.outcome = Outcome::Failed(format!(
                    "several Envoys use {name}, and only some reject it: {why}"
                ));
            } else {
                *why = format!("{why}\n  -> {}", take_back(files, text));
            }
        }
        Some(Self(reply))
    }

    pub const fn is_rejected(&self) -> bool {
        matches!(self.0.outcome, Outcome::Rejected(_) | Outcome::Invalid(_))
    }

    /// The value of the JSON field `reload`.
    pub const fn name(&self) -> &'static str {
        match self.0.outcome {
            Outcome::Applied => "applied",
            Outcome::Unchanged => "unchanged",
            Outcome::NeedsRestart(_) => "needs_restart",
            Outcome::Starting | Outcome::Stopping | Outcome::Draining | Outcome::Denied => {
                "refused"
            }
            Outcome::Rejected(_) | Outcome::Invalid(_) => "rejected",
            Outcome::Failed(_) => "failed",
        }
    }

    /// Says why the output is not known to be live.
    pub fn reason(&self) -> Option<&str> {
        match &self.0.outcome {
            Outcome::Applied | Outcome::Unchanged => None,
            Outcome::NeedsRestart(why)
            | Outcome::Rejected(why)
            | Outcome::Invalid(why)
            | Outcome::Failed(why) => Some(why),
            Outcome::Starting => Some("`idempotency run` is still starting"),
            Outcome::Stopping => Some("`idempotency run` is stopping"),
            Outcome::Draining => Some("Envoy is being drained"),
            Outcome::Denied => Some("this user may not ask `idempotency run` to apply it"),
        }
    }

    /// Returns the summary's last lines. A change that only waits is no failure, because scripts
    /// restart Envoy only after a success.
    pub fn describe(&self) -> Result<String, Failure> {
        let why = self.reason().unwrap_or_default();
        let restart = self.0.restart.as_deref();

        let next = match self.0.outcome {
            Outcome::Applied => {
                return Ok("the change is live: `idempotency run` has applied it".to_owned());
            }
            Outcome::Unchanged => {
                return Ok("`idempotency run` already has this configuration".to_owned());
            }
            Outcome::Rejected(_) => {
                return Err(Failure::usage(format!(
                    "Envoy rejects the change, and keeps serving with its earlier configuration: {why}"
                )));
            }
            Outcome::Invalid(_) => {
                return Err(Failure::usage(format!(
                    "`idempotency run` refuses the change, and Envoy keeps serving with its earlier configuration: {why}"
                )));
            }
            Outcome::Failed(_) => {
                let restart = restart.map(|how| format!(". If it fails in the same way, {how}"));
                return Err(Failure::store(format!(
                    "can't tell whether Envoy has the change: {why}\n  -> run this command again{}",
                    restart.unwrap_or_default()
                )));
            }
            Outcome::NeedsRestart(_) | Outcome::Draining => {
                restart.unwrap_or("restart `idempotency run`")
            }
            Outcome::Stopping => "the next start of `idempotency run` applies it",
            Outcome::Starting => "run this command again once `idempotency run` is ready",
            Outcome::Denied => {
                "run this command again as root, or as the user of `idempotency run`"
            }
        };
        Ok(format!(
            "the change isn't live yet, because {why}\nnext: {next}"
        ))
    }
}

/// Undoes the writing of a rejected output, and returns the advice for the user.
fn take_back(files: &Files, text: &str) -> String {
    let name = files.output.display();
    let state = match files.restore() {
        Ok(()) if !files.has_output(text) => "Nothing was written".to_owned(),
        Ok(()) => format!("Don't restart Envoy until then, because {name} already had this change"),
        Err(error) => {
            format!("Don't restart Envoy until then, because {name} can't be put back: {error}")
        }
    };

    format!("correct your files, and run this command again. {state}")
}

fn ask(run: &Peer, text: &str) -> Option<Reply> {
    let start = Instant::now();

    loop {
        let reply = run.apply(text)?;
        if reply.outcome != Outcome::Starting || start.elapsed() > START_PATIENCE {
            return Some(reply);
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

const fn is_live(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Applied | Outcome::Unchanged)
}

const fn harm(outcome: &Outcome) -> u8 {
    match outcome {
        Outcome::Unchanged => 0,
        Outcome::Applied => 1,
        Outcome::Starting | Outcome::Stopping | Outcome::Draining | Outcome::Denied => 2,
        Outcome::NeedsRestart(_) => 3,
        Outcome::Rejected(_) | Outcome::Invalid(_) => 4,
        Outcome::Failed(_) => 5,
    }
}
