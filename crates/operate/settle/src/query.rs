//! The status query: a webhook request that asks the service how one request has ended.

use idempotency_records::record::{Found, State};
use idempotency_records::time::moment;
use serde_json::json;
use sha2::{Digest as _, Sha256};

const TYPE: &str = "idempotency.record.open";

pub struct StatusQuery {
    /// The value of `webhook-id`.
    pub id: String,
    pub unix_seconds: u64,
    pub body: String,
}

/// What a status query is about: a hash that identifies one attempt of one record, in one state. It
/// is the same in every instance, and after a restart.
pub type Subject = [u8; 16];

impl StatusQuery {
    /// Builds the status query about a record, dated `unix_ms`. Its ID stays the same as long as
    /// the record does.
    pub fn about(found: &Found, unix_ms: u64) -> Self {
        let reason = if let State::Failed { reason } = found.state {
            Some(reason)
        } else {
            None
        };

        let body = json!({
            "type": TYPE,
            "timestamp": moment(unix_ms),
            "data": {
                "record": found.record_id(),
                "rule": found.rule,
                "state": found.state.word(),
                "reason": reason.map_or(found.state.word(), |reason| reason.as_str()),
                "status": reason.map(|reason| reason.status()).filter(|status| *status != 0),
                "attempt": found.attempt,
                "request_id": Some(&found.request).filter(|id| !id.is_empty()),
                "created": moment(found.created_ms),
                "labels": found.labels.values,
            },
        });

        let id = format!("msg_{}", hex::encode(subject(found)));
        Self {
            id,
            unix_seconds: unix_ms / 1000,
            body: body.to_string(),
        }
    }
}

/// Hashes the record's name, owner, attempt and state.
pub fn subject(found: &Found) -> Subject {
    let Found {
        name,
        owner,
        attempt,
        state,
        ..
    } = found;
    let hash = Sha256::digest(format!("{name} {owner} {attempt} {}", state.word()));
    hash.first_chunk().copied().unwrap_or_default()
}
