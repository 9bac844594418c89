//! Writes the ring of open records without a proxy.

use idempotency::store::redis::ring::{CAPACITY, COUNT_FIELD, KEY_SUFFIX};

use crate::record::PREFIX;
use crate::redis::RedisServer;
use crate::redis_cluster::{SLOTS, slot_of};

pub fn ring_name() -> String {
    [PREFIX, KEY_SUFFIX].concat()
}

/// The owner of `key` among `primaries`, which have equal parts of the slots, in their order.
pub fn owner_of<'a>(primaries: &[&'a RedisServer], key: &str) -> &'a RedisServer {
    let slot = slot_of(key.as_bytes());
    let earlier = (1..primaries.len()).filter(|at| at * SLOTS / primaries.len() <= slot);
    primaries[earlier.count()]
}

/// Appends an entry for each key. It need not be a record's.
pub fn append(primaries: &[&RedisServer], keys: &[String]) {
    let ring = ring_name();
    let redis = owner_of(primaries, &ring);
    let count = redis.command(&["HGET", &ring, COUNT_FIELD]);
    let first: u64 = count.parse().unwrap_or_default();

    let mut fields = vec![
        COUNT_FIELD.to_owned(),
        (first + keys.len() as u64).to_string(),
    ];
    for (entry, key) in (first..).zip(keys) {
        fields.push((entry % CAPACITY).to_string());
        fields.push(key.trim_start_matches(PREFIX).to_owned());
    }

    let mut command = vec!["HSET", &ring];
    command.extend(fields.iter().map(String::as_str));
    redis.command(&command);
}
