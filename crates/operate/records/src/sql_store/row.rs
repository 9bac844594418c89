//! Interprets a row for operators.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::RecordFormat;
use idempotency::record::row::{self, Head, Now, Resolution};
use idempotency::record::{Provenance, RecordState};
use idempotency::request::fingerprint::FINGERPRINT_VERSION;
use idempotency::request::key::hex;

use crate::kind::StoreKind;
use crate::labels::Labels;
use crate::record::{FORMAT, Found, Obstacle, Resolved, State};

/// Turns a row into the record that operators see, or returns `None` if it has expired. Leases and
/// expiry go by the store's clock, and moments and ages by the time of day.
pub fn interpret(
    store: StoreKind,
    name: String,
    head: &[u8],
    expires: Timestamp,
    response: Option<Vec<u8>>,
    now: Now,
) -> Option<Found> {
    let expires_in = Some(expires.since(now.store));
    let head = match row::Found::from_row(head, expires, now.store) {
        row::Found::Nothing => return None,
        row::Found::Unreadable | row::Found::Mark { .. } => {
            return Some(Found {
                store,
                ..Found::unreadable(
                    &name,
                    Obstacle::content("it is not a record of this version"),
                    expires_in,
                )
            });
        }
        row::Found::Head(head) => *head,
    };

    let state = state(&head, response.as_deref(), now.store);
    let Head {
        record,
        fingerprint_version,
        claimed_at,
        provenance:
            Provenance {
                rule,
                trace,
                request,
                labels,
            },
        error,
        upload,
        resolution,
    } = head;

    let is_completed = state == State::Completed;
    let response_pending = match upload {
        Some(upload) if is_completed => {
            Some(upload.until.since(now.store)).filter(|left| !left.is_zero())
        }
        _ => None,
    };

    let found = Found {
        store,
        name,
        // An operator's response then stays uncompressed, which every filter can read.
        form: RecordFormat::Hash,
        state,
        format: FORMAT.to_owned(),
        fingerprint_version: fingerprint_version.to_string(),
        fingerprint: hex(record.fingerprint.bytes()),
        owner: hex(record.owner.bytes()),
        attempt: record.attempt.into(),
        created_ms: claimed_at,
        age: Duration::from_millis(now.wall.saturating_sub(claimed_at)),
        expires_in,
        resolved: resolution.map(|Resolution { at, from, by, note }| Resolved {
            at_ms: at,
            from,
            by,
            note,
        }),
        rule,
        trace,
        request,
        labels: Labels::stored(labels, error),
        response_pending,
        response: if is_completed { response } else { None },
    };
    Some(found.recognise_shadow())
}

/// Returns the record's state at `now`. It is unreadable if its fingerprint has another version, or
/// if `response` was read and has the wrong length.
fn state(head: &Head, response: Option<&[u8]>, now: Timestamp) -> State {
    if head.fingerprint_version != FINGERPRINT_VERSION {
        return State::for_other_fingerprint();
    }

    match head.record.state {
        RecordState::InFlight { lease_until } => {
            State::from_lease(lease_until.as_millis(), now.as_millis())
        }
        RecordState::Failed { reason } => State::Failed { reason },
        RecordState::Completed { response: length }
            if response.is_some_and(|bytes| bytes.len() != length) =>
        {
            State::unreadable("its response is missing")
        }
        RecordState::Completed { .. } => State::Completed,
    }
}
