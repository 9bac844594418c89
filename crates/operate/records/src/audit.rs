//! The audit line of each change. A deleted record can't say who deleted it, or why.

use std::io;

use serde_json::{Value, json};

use crate::change::{Applied, Change, Signature};
use crate::clock;
use crate::record::Found;
use crate::store::Store;
use crate::time::moment;

/// Writes a [`line`](fn@line).
pub type WriteAudit = Box<dyn Fn(&Value) -> io::Result<()> + Send + Sync>;

/// Builds the audit line for a change of the record `was`. `applied` is `None` if the store
/// gave no answer, so that the change may or may not have been made. The line has no response.
pub fn line(
    store: &Store,
    change: &Change<'_>,
    was: &Found,
    signature: Signature<'_>,
    applied: Option<Applied>,
) -> Value {
    let status = if let Change::Resolve { answer, .. } = change {
        Some(answer.status)
    } else {
        None
    };

    json!({
        "event": "audit",
        "time": moment(clock::unix_ms()),
        "done": change.done(),
        "confirmed": applied.is_some(),
        "by": signature.by,
        "note": signature.note,
        "status": status,
        "expires": applied.and_then(|applied| applied.expires_ms).map(moment),
        "redis": store.name(),
        "redis_key": was.name,
        "rule": was.rule,
        "was": was.state.words(),
        "owner": was.owner,
        "attempt": was.attempt,
    })
}
