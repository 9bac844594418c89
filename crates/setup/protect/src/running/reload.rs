//! Has each `run` of the folder apply a change, and words the result.

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

use std::path::Path;
use std::time::{Duration, Instant};

use envoy_yaml::File;

use crate::control::{Outcome, Peer, Reply};

use crate::error::Error;
use crate::folder::files::Files;

/// How long a `run` that is starting is asked again.
const START_PATIENCE: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The worst reply of all that have answered.
pub struct Reload(Reply);

impl Reload {
    /// Has each `run` of the file at `path` apply `text`. `None` if none answers. The flag says
    /// whether any of them has the change.
    fn ask_all(path: &Path, text: &[u8], allow: &[String]) -> Option<(Reply, bool)> {
        // `run` may have another name for the file, and knows no lines of it.
        let codes = allow.iter().filter_map(|allowed| allowed.split('@').next());
        let codes: Vec<String> = codes.map(str::to_owned).collect();

        let peers = Peer::find_all(path);
        let replies = Vec::from_iter(peers.iter().filter_map(|run| ask(run, text, &codes)));
        let is_live_somewhere = replies.iter().any(|reply| is_live(&reply.outcome));
        let worst = replies.into_iter().max_by_key(|reply| harm(&reply.outcome));
        Some((worst?, is_live_somewhere))
    }

    /// Applies settings for the built-in bootstrap. `None` if no `run` answers.
    pub fn apply_settings(settings: &File, allow: &[String]) -> Option<Self> {
        let (reply, _) = Self::ask_all(settings.name.as_ref(), &settings.bytes, allow)?;
        Some(Self(reply))
    }

    /// Applies `text`, which `files` has just written. After a rejection, it puts the earlier files
    /// back, so that the next start works. `None` if no `run` answers.
    ///
    /// The files come first, because a restart must never undo a change that was live, even if this
    /// command is killed while it waits.
    pub(crate) fn apply(files: &Files, text: &[u8], allow: &[String]) -> Option<Self> {
        let (mut reply, is_live_somewhere) = Self::ask_all(&files.output, text, allow)?;

        let name = files.output.display();
        if !files.has_output(text) {
            reply.outcome =
                Outcome::Failed(format!("another command has replaced {name} meanwhile"));
        } else if let Outcome::Rejected(why) | Outcome::Invalid(why) | Outcome::Unsafe(why) =
            &mut reply.outcome
        {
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
        matches!(
            self.0.outcome,
            Outcome::Rejected(_) | Outcome::Invalid(_) | Outcome::Unsafe(_)
        )
    }

    /// What the change does to retries, as `run` sees it.
    pub fn warnings(&self) -> &[String] {
        &self.0.warnings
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
            Outcome::Rejected(_) | Outcome::Invalid(_) | Outcome::Unsafe(_) => "rejected",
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
            | Outcome::Unsafe(why)
            | Outcome::Failed(why) => Some(why),
            Outcome::Starting => Some("`idempotency run` is still starting"),
            Outcome::Stopping => Some("`idempotency run` is stopping"),
            Outcome::Draining => Some("Envoy is being drained"),
            Outcome::Denied => Some("this user may not ask `idempotency run` to apply it"),
        }
    }

    /// Returns the summary's last lines. A change that only waits is no failure, because scripts
    /// restart Envoy only after a success.
    pub fn describe(&self) -> Result<String, Error> {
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
                return Err(Error::usage(format!(
                    "Envoy rejects the change, and keeps serving with its earlier configuration: {why}"
                )));
            }
            Outcome::Invalid(_) => {
                return Err(Error::usage(format!(
                    "`idempotency run` refuses the change, and Envoy keeps serving with its earlier configuration: {why}"
                )));
            }
            Outcome::Unsafe(_) => {
                return Err(Error::findings(format!(
                    "`idempotency run` keeps its settings, because {why}"
                )));
            }
            Outcome::Failed(_) => {
                let restart = restart.map(|how| format!(". If it fails in the same way, {how}"));
                return Err(Error::store(format!(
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
fn take_back(files: &Files, text: &[u8]) -> String {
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

fn ask(run: &Peer, text: &[u8], allow: &[String]) -> Option<Reply> {
    let start = Instant::now();

    loop {
        let reply = run.apply(text, allow)?;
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
        Outcome::Rejected(_) | Outcome::Invalid(_) | Outcome::Unsafe(_) => 4,
        Outcome::Failed(_) => 5,
    }
}
