//! Runs a test on hashes and on compact records, and edits a record of either form.
//!
//! These are the two forms of a record in Redis: a hash with a field for each value, or one string
//! that holds them all. Each form has its own set of scripts.

use std::collections::BTreeMap;

use idempotency::store::redis::compact;
use idempotency::store::redis::resp::{Value, decode, encode_command};
use idempotency::store::redis::script::Scripts;
use testkit::RedisServer;
use testkit::redis_store::compact::encode;
use testkit::redis_store::fixture::Worker;

/// Declares two tests for each function that takes the scripts of a form.
macro_rules! in_both_forms {
    ($($case:ident,)*) => {
        $(mod $case {
            use idempotency::store::redis::script::{COMPACT_SCRIPTS, SCRIPTS};

            #[test]
            fn hash() {
                super::$case(&SCRIPTS);
            }

            #[test]
            fn compact() {
                super::$case(&COMPACT_SCRIPTS);
            }
        })*
    };
}
pub(crate) use in_both_forms;

/// A new worker that creates its records in this form.
pub fn writer<'a>(redis: &'a RedisServer, form: &Scripts) -> Worker<'a> {
    Worker::with_scripts(redis, RedisServer::call, *form)
}

/// Sends a command whose words may be any bytes, and returns the raw reply.
fn ask(redis: &RedisServer, words: &[&[u8]]) -> Vec<u8> {
    let mut command = Vec::new();
    encode_command(&mut command, words);
    redis.call(&command)
}

/// Returns the key's string, or `None` if the key is missing or is a hash.
pub fn get_string(redis: &RedisServer, key: &str) -> Option<Vec<u8>> {
    let reply = ask(redis, &[b"GET", key.as_bytes()]);
    if let Ok((Value::Bulk(value), _)) = decode(&reply) {
        Some(value.to_vec())
    } else {
        None
    }
}

pub fn set_string(redis: &RedisServer, key: &str, value: &[u8]) {
    assert_eq!(
        ask(redis, &[b"SET", key.as_bytes(), value, b"KEEPTTL"]),
        b"+OK\r\n"
    );
}

/// Returns the fields of a record of either form, by the names that they have in a hash.
pub fn fields_of(redis: &RedisServer, key: &str) -> BTreeMap<String, Vec<u8>> {
    if let Some(value) = get_string(redis, key) {
        return compact::fields(&value)
            .unwrap()
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
    }
    let value = |name: &str| {
        let reply = ask(redis, &[b"HGET", key.as_bytes(), name.as_bytes()]);
        let Ok((Value::Bulk(value), _)) = decode(&reply) else {
            panic!("{name}")
        };
        (name.to_owned(), value.to_vec())
    };
    redis
        .command(&["HKEYS", key])
        .lines()
        .filter(|name| !name.is_empty())
        .map(value)
        .collect()
}

/// Sets a numeric field in a record of either form. A large response is written in parts, which a
/// compact record has after its fields. Those bytes stay as they are.
pub fn set_field(redis: &RedisServer, key: &str, field: &str, number: &str) {
    let Some(mut value) = get_string(redis, key) else {
        redis.command(&["HSET", key, field, number]);
        return;
    };
    let mut fields: Vec<(&str, Vec<u8>)> = compact::fields(&value).unwrap();
    // Of two fields with one name, `encode` takes the later.
    fields.push((field, number.into()));
    let changed = encode(&fields);
    value[..changed.len()].copy_from_slice(&changed);
    set_string(redis, key, &value);
}
