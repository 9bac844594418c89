//! The changes that an operator can make, whatever the store.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::RecordFormat;
use idempotency::record::Owner;
use idempotency::record::compression::compress;
use idempotency::record::encryption::Encryption;
use idempotency::store::ClaimRef;

use crate::answer::Answer;
use crate::record::{Found, State};
use crate::time::{moment, span};
use crate::{Error, seal};

#[derive(Clone, Copy)]
pub enum Change<'a> {
    /// Stores the response of an execution whose outcome was unknown.
    /// With `replaces`, in place of an earlier resolution.
    Resolve {
        answer: &'a Answer,
        protection: &'a Encryption,
        replaces: bool,
    },
    /// Deletes the record of an execution that had no effect.
    Release,
    /// Deletes any record. With `force`, even if its lease is valid.
    Forget { force: bool },
}

/// Who makes a change, and why.
#[derive(Clone, Copy)]
pub struct Signature<'a> {
    pub by: &'a str,
    pub note: &'a str,
}

/// What a store says about a change that it has made.
#[derive(Clone, Copy, Default)]
pub struct Applied {
    /// When a resolved record expires, in milliseconds since 1970. `None` if it never does, and for
    /// a deleted record.
    pub expires_ms: Option<u64>,
}

/// What a resolved record gets.
pub(crate) struct Completion {
    pub owner: Owner,
    pub response: Vec<u8>,
}

/// Why a store has refused a change of the record that was shown.
#[derive(Clone, Copy)]
pub(crate) enum Rejection {
    Changed,
    Gone,
    Alive,
    Unreadable,
}

impl Change<'_> {
    /// What has happened to the record afterwards, in one word.
    pub const fn done(&self) -> &'static str {
        match self {
            Self::Resolve {
                replaces: false, ..
            } => "resolved",
            Self::Resolve { replaces: true, .. } => "replaced",
            Self::Release => "released",
            Self::Forget { .. } => "forgotten",
        }
    }

    /// What has happened to the record afterwards, as a message.
    pub fn result(&self, found: &Found, applied: Applied) -> String {
        let result = self.effect(found);

        match (self, applied.expires_ms) {
            (Self::Resolve { .. }, Some(expires_ms)) => {
                format!("{result} The record expires at {}.", moment(expires_ms))
            }
            (Self::Resolve { .. }, None) => format!("{result} The record never expires."),
            (Self::Release | Self::Forget { .. }, _) => result.to_owned(),
        }
    }

    /// What the change means for retries.
    const fn effect(&self, found: &Found) -> &'static str {
        match self {
            Self::Resolve {
                replaces: false, ..
            } => "Resolved. Retries with this key get this answer.",
            Self::Resolve { replaces: true, .. } => {
                "Replaced. Retries with this key get this answer from now on."
            }
            Self::Release if found.state.is_forgotten() => {
                "Released. This key is too old to run, so the client needs a new key."
            }
            Self::Forget { .. } if found.state.is_forgotten() => {
                "Removed. This key is too old to run, so the client needs a new key."
            }
            Self::Forget { .. } if found.state.is_shadow() => {
                "Removed. It was a record of shadow mode, so no retry is affected."
            }
            Self::Release => "Released. The next request with this key runs.",
            Self::Forget { .. } => "Removed. The next request with this key runs.",
        }
    }

    /// Fails if the record's state forbids this change.
    pub fn check(&self, found: &Found) -> Result<(), Error> {
        let key = &found.name;
        let why = match (&found.state, self) {
            (State::Unreadable { why }, _) if found.is_denied() => format!("{key}: unreadable: {why}. Nothing was changed"),
            (State::Unreadable { why }, _) => {
                format!(
                    "{key}: unreadable: {why}. A newer version may have written it, so this one changes nothing"
                )
            }
            (State::Shadow { .. }, Self::Resolve { .. } | Self::Release) => {
                "it is a record of shadow mode: there is nothing to resolve, since no retry is ever answered from it"
                    .to_owned()
            }
            (State::Shadow { would_be }, Self::Forget { force: false })
                if matches!(**would_be, State::InFlight { .. }) =>
            {
                "it is a record of shadow mode, whose request is still running. --force deletes it anyway".to_owned()
            }
            (State::InFlight { remaining }, Self::Resolve { .. } | Self::Release) => {
                format!("its lease holds for {} more: the request may still be running", span(*remaining))
            }
            (State::InFlight { remaining }, Self::Forget { force: false }) => format!(
                "its lease holds for {} more: the request may be executing. --force deletes it anyway, and a retry then runs it again",
                span(*remaining)
            ),
            (State::Completed, Self::Resolve { replaces: true, .. }) if found.resolved.is_some() => {
                return Ok(());
            }
            (State::Completed, Self::Release) if found.resolved.is_some() => {
                "it is completed: there is nothing to resolve. If its resolution is wrong, and the request had no effect, \
                 delete the record with `idempotency forget`, and the next retry runs"
                    .to_owned()
            }
            (State::Completed, Self::Resolve { .. }) if found.resolved.is_some() => {
                "it is completed: there is nothing to resolve. `resolve --replace` corrects its resolution"
                    .to_owned()
            }
            (State::Completed, Self::Resolve { .. } | Self::Release) => {
                "it is completed: there is nothing to resolve, since it has the service's own response"
                    .to_owned()
            }
            (State::Failed { .. } | State::Abandoned { .. }, Self::Resolve { replaces: true, .. }) => {
                "it has no resolution to replace: resolve it without --replace".to_owned()
            }
            (State::Failed { .. } | State::Abandoned { .. }, _) | (_, Self::Forget { .. }) => return Ok(()),
        };

        Err(Error::refused(why))
    }
}

impl Completion {
    /// Prepares what a resolution stores: a new owner, and the answer, compressed for a compact
    /// record and encrypted if `protection` says so.
    pub(crate) fn new(
        found: &Found,
        answer: &Answer,
        protection: &Encryption,
    ) -> Result<Self, Error> {
        let owner = Owner::from_bytes(new_owner()?);
        let (key, fingerprint) = seal::identity(found)?;
        let claim_ref = ClaimRef {
            key,
            owner,
            fingerprint,
            attempt: 0,
        };

        // Filters that can't inflate a response still read hashes.
        let response = match found.form {
            RecordFormat::Hash => answer.encoded.clone(),
            RecordFormat::Compact => compress(answer.encoded.clone()),
        };

        Ok(Self {
            owner,
            response: protection.seal(&claim_ref, response, Timestamp::default()),
        })
    }
}

impl Rejection {
    pub(crate) fn into_error(self) -> Error {
        let why = match self {
            Self::Changed => "the record is no longer the one that was shown",
            Self::Gone => "the record is gone",
            Self::Alive => "its lease was renewed, the request is executing",
            Self::Unreadable => "the record is unreadable",
        };
        Error::changed(format!("changed meanwhile: {why}. Nothing was changed"))
    }
}

/// Returns how long a record lives once it has `answer`, or `None` if it never expires. An answer
/// never shortens a life: a retry that the open record would have refused must not run.
pub fn resolved_life(found: &Found, answer: &Answer) -> Option<Duration> {
    Some(found.expires_in?.max(answer.rule.record_ttl))
}

/// Uses the kernel's random numbers, because owners are fencing tokens.
fn new_owner() -> Result<[u8; 16], Error> {
    let mut owner = [0; 16];
    getrandom::fill(&mut owner)
        .map_err(|error| Error::invalid(format!("no random numbers: {error}")))?;
    Ok(owner)
}
