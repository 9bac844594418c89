//! Tells completed records from the others by a few of their bytes, so that a scan needn't read
//! them. Whatever is not plainly a completed record, including any error, is left to `fetch`.

use std::time::Duration;

use idempotency::config::RecordFormat;
use idempotency::record::Provenance;
use idempotency::request::fingerprint::FINGERPRINT_VERSION;
use idempotency::store::redis::compact;
use redis::Value;

use super::fetch::query_per_key;
use crate::Error;
use crate::record::{FORMAT, State};
use crate::scan::{Completed, Outline};
use crate::session::Node;

/// The fields of a hash that show whether it is completed, and then those of its outline.
const FIELDS: [&str; 7] = [
    "state",
    "v",
    "fingerprint_version",
    "created",
    "rule",
    "trace",
    "request",
];
const STATE_FIELDS: usize = 3;

/// Where a compact record has these fields. See [`compact`].
const FINGERPRINT_VERSION_AT: usize = 51;
const CREATED_AT: usize = 56;
const TEXTS_LENGTH_AT: usize = 68;
const TEXTS_AT: usize = 70;
/// A compact record whose texts go beyond this is read whole.
const OUTLINE_BYTES: usize = 384;

/// Returns the `keys` that must still be read: all but the completed records in this `form` that
/// the caller doesn't need. It takes one round trip.
pub fn keys_to_read<'a>(
    node: &mut Node,
    keys: &[&'a str],
    form: RecordFormat,
    completed: Completed<'_>,
) -> Result<Vec<&'a str>, Error> {
    let (fields, last_byte) = match completed {
        Completed::All => return Ok(keys.to_vec()),
        Completed::None => (FIELDS.split_at(STATE_FIELDS).0, FINGERPRINT_VERSION_AT),
        Completed::Matching(_) => (FIELDS.as_slice(), OUTLINE_BYTES - 1),
    };
    let (answers, now) = query_per_key(node, keys, |commands, key| {
        match form {
            RecordFormat::Hash => commands.cmd("HMGET").arg(key).arg(fields),
            RecordFormat::Compact => commands.cmd("GETRANGE").arg(key).arg(0).arg(last_byte),
        };
    })?;

    let version = FINGERPRINT_VERSION.to_string();
    let must_read = |key: &str, answer: &Value| {
        if !is_completed(answer, &version) {
            return true;
        }
        match completed {
            Completed::All => true,
            Completed::None => false,
            Completed::Matching(is_needed) => {
                outline(key, answer, now).is_none_or(|outline| is_needed(&outline))
            }
        }
    };

    Ok(keys
        .iter()
        .zip(answers)
        .filter(|(key, [answer])| answer.as_ref().map_or(true, |value| must_read(key, value)))
        .map(|(key, _)| *key)
        .collect())
}

/// Whether the answer shows a completed record that this release can read. `version` is
/// [`FINGERPRINT_VERSION`] as a hash has it.
fn is_completed(answer: &Value, version: &str) -> bool {
    if let Value::BulkString(head) = answer {
        let state = head.strip_prefix(&compact::MAGIC).and_then(<[u8]>::first);
        return state == Some(&b'c')
            && head.get(FINGERPRINT_VERSION_AT) == Some(&FINGERPRINT_VERSION);
    }

    let Some([state, format, found_version, ..]) = answer.as_sequence() else {
        return false;
    };
    text(state) == Some("completed")
        && text(format) == Some(FORMAT)
        && text(found_version) == Some(version)
}

/// `now` is the time of Redis in milliseconds.
fn outline<'a>(name: &'a str, answer: &'a Value, now: u64) -> Option<Outline<'a>> {
    let (created_ms, [rule, trace, request]) = if let Value::BulkString(head) = answer {
        compact_fields(head)?
    } else {
        hash_fields(answer.as_sequence()?)?
    };

    let (state, trace) = match Provenance::strip_shadow_mark(trace) {
        Some(trace) => {
            let would_be = Box::new(State::Completed);
            (State::Shadow { would_be }, trace)
        }
        None => (State::Completed, trace),
    };
    Some(Outline {
        name,
        state,
        created_ms,
        age: Duration::from_millis(now.saturating_sub(created_ms)),
        rule,
        trace,
        request,
    })
}

/// Returns `created`, and `rule`, `trace` and `request`.
fn hash_fields(values: &[Value]) -> Option<(u64, [&str; 3])> {
    let [.., created, rule, trace, request] = values else {
        return None;
    };
    let texts = [text(rule)?, text(trace)?, text(request)?];
    Some((text(created)?.parse().ok()?, texts))
}

/// Like [`hash_fields`], for the first bytes of a compact record.
fn compact_fields(head: &[u8]) -> Option<(u64, [&str; 3])> {
    let created = f64::from_be_bytes(*head.get(CREATED_AT..)?.first_chunk()?);
    let length = u16::from_be_bytes(*head.get(TEXTS_LENGTH_AT..)?.first_chunk()?);
    let texts = head.get(TEXTS_AT..TEXTS_AT + usize::from(length))?;

    let mut texts = str::from_utf8(texts).ok()?.split('\0');
    let mut next = || texts.next().unwrap_or_default();
    Some((created as u64, [next(), next(), next()]))
}

/// The text of a hash's field, which is empty if the field is absent.
fn text(value: &Value) -> Option<&str> {
    if let Value::BulkString(bytes) = value {
        return str::from_utf8(bytes).ok();
    }
    matches!(value, Value::Nil).then_some("")
}
