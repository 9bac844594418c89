//! Changes a record. Each change is one script that compares and writes atomically.

use idempotency::config::RecordFormat;
use idempotency::record::Owner;
use idempotency::record::mark::MarkWrite;
use idempotency::store::redis::compact::MAX_NOTE_BYTES;
use idempotency::store::redis::script::{Call, NOW_LUA, RECORD_LUA};
use idempotency::store::redis::{Operation, SCRIPTS};
use redis::Value;

use super::fetch;
use crate::change::{Applied, Change, Completion, Rejection, Signature};
use crate::record::{Found, State};
use crate::session::{Node, Session, describe, is_acl_refusal};
use crate::time::millis;
use crate::{Error, ErrorKind};

const FENCE: &str = include_str!("../scripts/fence.lua");
const FORGET: &str = include_str!("../scripts/forget.lua");
const RESOLVE: &str = include_str!("../scripts/resolve.lua");

const COMPACT_RIGHTS: &str =
    "to change a compact record, the user needs the permissions +getrange +strlen +set";

/// Makes `change` with one script, if the record is still as it was `found`.
/// If the call itself fails, the error is marked as unconfirmed.
pub fn apply(
    node: &mut Node,
    found: &Found,
    change: &Change<'_>,
    signature: Signature<'_>,
) -> Result<Applied, Error> {
    let command = command(found, change, signature)?;
    let is_compact = found.form == RecordFormat::Compact;
    let answer: Value = node.query_raw(&command).map_err(|error| {
        let failure = node.failure(&error);
        let rights = if is_compact && is_acl_refusal(&error) {
            format!("; {COMPACT_RIGHTS}")
        } else {
            String::new()
        };
        Error {
            message: format!("{failure}{rights}"),
            is_unconfirmed: true,
            ..failure
        }
    })?;

    let rejection = match word(&answer) {
        Some(b"applied") => {
            return Ok(Applied {
                expires_ms: expiry(&answer),
            });
        }
        Some(b"changed") => Rejection::Changed,
        Some(b"gone") => Rejection::Gone,
        Some(b"alive") => Rejection::Alive,
        Some(b"too_long") => {
            return Err(Error::invalid(format!(
                "--by and --note: a compact record holds {MAX_NOTE_BYTES} bytes of them together. Nothing was changed"
            )));
        }
        // The script also says `unreadable` if the user lacks a permission that it needs. That is
        // the cause if a plain read succeeds.
        Some(b"unreadable") if is_compact && is_readable(node, &found.name)? => {
            let message = format!(
                "Redis at {}: {COMPACT_RIGHTS}. Nothing was changed",
                node.name()
            );
            return Err(Error::new(ErrorKind::Denied, message));
        }
        Some(b"unreadable") => Rejection::Unreadable,
        Some(_) | None => {
            return Err(Error::store(format!(
                "{}: {}",
                node.name(),
                describe(&answer)
            )));
        }
    };
    Err(rejection.into_error())
}

/// Changes a mark with the filter's own script.
pub fn write_mark(session: &mut Session, key_prefix: &str, write: MarkWrite) -> Result<(), Error> {
    // Only a worker orders its operations by their owner.
    let operation = Operation::Mark(write, Owner::from_bytes([0; 16]));
    let mut command = redis::Cmd::new();
    for word in operation.argv(key_prefix, &SCRIPTS, Call::Text, 0, u64::MAX) {
        command.arg(&*word);
    }

    let node = session.node_of(&operation.key(key_prefix))?;
    node.query::<Value>(&command).map(drop)
}

/// The call of the script that makes `change`, if the record is still as it was `found`.
fn command(
    found: &Found,
    change: &Change<'_>,
    signature: Signature<'_>,
) -> Result<redis::Cmd, Error> {
    let (script, lease) = match change {
        Change::Forget { force: true } => (FORGET, "any_lease"),
        Change::Forget { force: false } | Change::Release => (FORGET, "lease_over"),
        Change::Resolve { .. } => (RESOLVE, "lease_over"),
    };

    let mut command = redis::cmd("EVAL");
    command
        .arg([NOW_LUA, RECORD_LUA, FENCE, script].concat())
        .arg(1)
        .arg(&found.name)
        .arg(found.state.stored())
        .arg(&found.owner)
        .arg(found.attempt)
        .arg(lease);

    if let Change::Resolve {
        answer, protection, ..
    } = change
    {
        let Completion { owner, response } = Completion::new(found, answer, protection)?;
        command
            .arg(idempotency::request::key::hex(owner.bytes()))
            .arg(millis(answer.rule.record_ttl))
            .arg(response)
            .arg(found.unresolved_state())
            .arg(signature.by)
            .arg(signature.note);
    }

    Ok(command)
}

fn is_readable(node: &mut Node, key: &str) -> Result<bool, Error> {
    Ok(fetch::read_one(node, key)?
        .is_some_and(|found| !matches!(found.state, State::Unreadable { .. })))
}

/// The word with which the script's result begins.
fn word(answer: &Value) -> Option<&[u8]> {
    item(answer, 0)
}

/// The expiry that follows the word in the result of a resolution.
fn expiry(answer: &Value) -> Option<u64> {
    str::from_utf8(item(answer, 1)?).ok()?.parse().ok()
}

/// An item of the script's result, which is an array of strings.
fn item(answer: &Value, index: usize) -> Option<&[u8]> {
    let Value::Array(values) = answer else {
        return None;
    };
    let Value::BulkString(bytes) = values.get(index)? else {
        return None;
    };
    Some(bytes)
}
