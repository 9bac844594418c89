//! A record's name in the store, as opposed to the idempotency key that its client sent.

/// What any store is asked for: the `key_prefix`, then the record's ID. There may be no such
/// record. Flags and JSON call it `redis_key`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordName(pub String);

impl RecordName {
    pub fn new(key_prefix: &str, record_id: &str) -> Self {
        Self([key_prefix, record_id].concat())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}
