//! The name of a record, as opposed to the *key* that its client sent.

/// What any store is asked for: the `key_prefix`, then the digits of a hash. There may be no such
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
