//! Changes a record. Each change is one script that compares and writes atomically.

use idempotency::clock::Timestamp;
use idempotency::config::RecordFormat;
use idempotency::record::Owner;
use idempotency::record::compression::compress;
use idempotency::record::encryption::Protection;
use idempotency::store::ClaimRef;
use idempotency::store::redis::compact::MAX_NOTE_BYTES;
use idempotency::store::redis::script::{NOW_LUA, RECORD_LUA};
use redis::Value;

use crate::answer::Answer;
use crate::record::{DENIED, Found, State};
use crate::session::{Node, describe, lacks_right};
use crate::time::{millis, span};
use crate::{Error, ErrorKind, fetch, seal};

const FENCE: &str = include_str!("scripts/fence.lua");
const FORGET: &str = include_str!("scripts/forget.lua");
const RESOLVE: &str = include_str!("scripts/resolve.lua");

const COMPACT_RIGHTS: &str = "to change a compact record, the user needs the rights +getrange +strlen +set";
/// The end of the message about a script that has failed.
pub const UNCONFIRMED: &str = "; the change may have been made: inspect the record again";

#[derive(Clone, Copy)]
pub enum Change<'a> {
    /// Stores the response of an execution whose outcome was unknown.
    Resolve { answer: &'a Answer, protection: &'a Protection },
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

impl Change<'_> {
    /// What has happened to the record afterwards, in one word.
    pub const fn done(&self) -> &'static str {
        match self {
            Self::Resolve { .. } => "resolved",
            Self::Release => "released",
            Self::Forget { .. } => "forgotten",
        }
    }

    /// The same as a message.
    pub const fn result(&self) -> &'static str {
        match self {
            Self::Resolve { .. } => "Resolved. Retries with this key get this answer.",
            Self::Release => "Released. The next request with this key runs.",
            Self::Forget { .. } => "Removed. The next request with this key runs.",
        }
    }

    /// Fails if the record's state forbids this change.
    pub fn check(&self, found: &Found) -> Result<(), Error> {
        let key = &found.redis_key;
        let why = match (&found.state, self) {
            _ if found.is_denied() => format!("{key}: unreadable: {DENIED}. Nothing was changed"),
            (State::Unreadable { why }, _) => {
                format!(
                    "{key}: unreadable: {why}. A newer version may have written it, so this one changes nothing"
                )
            }
            (State::InFlight { remaining }, Self::Resolve { .. } | Self::Release) => {
                format!("its lease holds for {} more: the request may still be running", span(*remaining))
            }
            (State::InFlight { remaining }, Self::Forget { force: false }) => format!(
                "its lease holds for {} more: the request may be executing. --force deletes it anyway",
                span(*remaining)
            ),
            (State::Completed, Self::Resolve { .. } | Self::Release) => {
                "it is completed: there is nothing to resolve. `forget` removes it".to_owned()
            }
            (State::Failed { .. } | State::Abandoned { .. }, _) | (_, Self::Forget { .. }) => return Ok(()),
        };
        Err(Error::refused(why))
    }
}

/// Applies `change` only if its state allows that, and the record is still the one that was shown.
pub fn apply(
    node: &mut Node,
    found: &Found,
    change: &Change<'_>,
    signature: Signature<'_>,
) -> Result<(), Error> {
    change.check(found)?;
    let (script, lease) = match change {
        Change::Forget { force: true } => (FORGET, "any_lease"),
        Change::Forget { force: false } | Change::Release => (FORGET, "lease_over"),
        Change::Resolve { .. } => (RESOLVE, "lease_over"),
    };
    let mut command = redis::cmd("EVAL");
    command.arg([NOW_LUA, RECORD_LUA, FENCE, script].concat()).arg(1).arg(&found.redis_key);
    command.arg(found.state.stored()).arg(&found.owner).arg(found.attempt).arg(lease);
    if let Change::Resolve { answer, protection } = change {
        let owner = new_owner()?;
        let (key, fingerprint) = seal::identity(found)?;
        let claim_ref = ClaimRef { key, owner: Owner::from_bytes(owner), fingerprint, attempt: 0 };
        // Filters that can't inflate a response still read hashes.
        let response = match found.form {
            RecordFormat::Hash => answer.encoded.clone(),
            RecordFormat::Compact => compress(answer.encoded.clone()),
        };
        let response = protection.seal(&claim_ref, response, Timestamp::default());
        command
            .arg(idempotency::request::key::hex(&owner))
            .arg(millis(answer.rule.record_ttl))
            .arg(response)
            .arg(found.state.words());
        command.arg(signature.by).arg(signature.note);
    }
    let is_compact = found.form == RecordFormat::Compact;
    let answer: Value = node.query(&command).map_err(|failure| {
        let is_denied = lacks_right(&failure.message);
        let rights = if is_compact && is_denied { format!("; {COMPACT_RIGHTS}") } else { String::new() };
        let message = format!("{failure}{rights}{UNCONFIRMED}");
        Error { message, ..failure }
    })?;
    let why = match word(&answer) {
        Some(b"applied") => return Ok(()),
        Some(b"changed") => "the record is no longer the one that was shown",
        Some(b"gone") => "the record is gone",
        Some(b"alive") => "its lease was renewed, the request is executing",
        Some(b"too_long") => {
            return Err(Error::invalid(format!(
                "--by and --note: a compact record holds {MAX_NOTE_BYTES} bytes of them together. Nothing was changed"
            )));
        }
        // A script calls a record unreadable if it may not read it, too.
        Some(b"unreadable") if is_compact && is_readable(node, &found.redis_key)? => {
            let message = format!("Redis at {}: {COMPACT_RIGHTS}. Nothing was changed", node.name());
            return Err(Error { kind: ErrorKind::Denied, message });
        }
        Some(b"unreadable") => "the record is unreadable",
        Some(_) | None => return Err(Error::store(format!("{}: {}", node.name(), describe(&answer)))),
    };
    Err(Error::changed(format!("changed meanwhile: {why}. Nothing was changed")))
}

fn is_readable(node: &mut Node, key: &str) -> Result<bool, Error> {
    Ok(fetch::read_one(node, key)?.is_some_and(|found| !matches!(found.state, State::Unreadable { .. })))
}

fn word(answer: &Value) -> Option<&[u8]> {
    let Value::Array(values) = answer else { return None };
    let [Value::BulkString(word)] = values.as_slice() else { return None };
    Some(word)
}

/// Uses the kernel's random numbers, because owners are fencing tokens.
fn new_owner() -> Result<[u8; 16], Error> {
    let mut owner = [0; 16];
    getrandom::fill(&mut owner).map_err(|error| Error::invalid(format!("no random numbers: {error}")))?;
    Ok(owner)
}
