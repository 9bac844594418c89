//! The parts of large responses, until the last one arrives.
//!
//! They are in memory, because a row would be written anew for each. The record's outcome is on
//! disk before them, and the filter sends again what a restart or another instance lacks.
//!
//! An upload is such a response on its way. The record's head, which is all of it but the response,
//! says which upload it waits for.

use std::collections::BTreeMap;

use idempotency::clock::Timestamp;
use idempotency::record::Owner;
use idempotency::record::row::Head;

use crate::key::Key;

/// The bound of all responses that are on their way.
const MAX_BYTES: usize = 128 << 20;

#[derive(Default)]
pub struct Uploads {
    by_key: BTreeMap<Key, Parts>,
    /// The sum of their totals.
    reserved: usize,
}

struct Parts {
    /// With `total`, it tells one response from another.
    owner: Owner,
    total: usize,
    until: Timestamp,
    bytes: Vec<u8>,
}

impl Uploads {
    /// The parts of the response that this record waits for.
    pub fn parts(&self, key: &Key, head: Option<&Head>) -> &[u8] {
        if let Some(head) = head
            && let Some(upload) = head.upload
            && let Some(parts) = self.by_key.get(key)
            && parts.owner == head.record.owner
            && parts.total == upload.total
        {
            &parts.bytes
        } else {
            &[]
        }
    }

    /// Appends a part to the upload of this record, and returns `false` if there is no room or the
    /// record awaits none. The first part reserves the whole response's size, so that unfinished
    /// uploads can't block each other.
    pub fn add(&mut self, key: &Key, head: &Head, bytes: &[u8]) -> bool {
        let Some(upload) = head.upload else {
            return false;
        };

        if self.parts(key, Some(head)).is_empty() {
            self.remove(key);
            if upload.total > MAX_BYTES - self.reserved {
                return false;
            }

            self.reserved += upload.total;
            let parts = Parts {
                owner: head.record.owner,
                total: upload.total,
                until: upload.until,
                bytes: Vec::with_capacity(upload.total),
            };
            self.by_key.insert(key.clone(), parts);
        }

        if let Some(parts) = self.by_key.get_mut(key) {
            parts.until = upload.until;
            parts.bytes.extend_from_slice(bytes);
        }
        true
    }

    /// Brings an upload in line with the record that was just written: takes over its deadline if
    /// the record still waits for the parts, and drops them otherwise.
    pub fn sync_with_record(&mut self, key: &Key, head: Option<&Head>) {
        let is_awaited = !self.parts(key, head).is_empty();

        if is_awaited
            && let Some(upload) = head.and_then(|head| head.upload)
            && let Some(parts) = self.by_key.get_mut(key)
        {
            parts.until = upload.until;
        } else {
            self.remove(key);
        }
    }

    /// Drops the parts for which no retry waits any longer.
    pub fn expire(&mut self, now: Timestamp) {
        self.by_key.retain(|_, parts| now < parts.until);
        self.reserved = self.by_key.values().map(|parts| parts.total).sum();
    }

    pub fn remove(&mut self, key: &Key) {
        if let Some(parts) = self.by_key.remove(key) {
            self.reserved -= parts.total;
        }
    }
}
