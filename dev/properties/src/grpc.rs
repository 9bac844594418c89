//! gRPC messages: keys and fingerprints agree with what prost reads.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use idempotency::http::headers::{HeaderBlock, RequestHead};
use idempotency::request::fingerprint::{FingerprintHasher, Plain};
use idempotency::request::key::IdempotencyKey;
use idempotency::request::key_sources::{read_head, read_key};
use prost::Message;
use simulation::Rng;
use simulation::proxy::grpc_frame;

use crate::key_sources::NoAttributes;
use crate::plugin;

const RULE: &str = r#""scope": "shared", "grpc": "protect", "max_request_body_bytes": 100000,
    "key": {"from": [{"protobuf": 3}]}, "fingerprint": {"body": {"as": "value"}}"#;

/// The input is a message, a compressed message, a whole body, and the seed of messages with maps.
pub fn grpc_message(data: &[u8]) {
    let data = &data[..data.len().min(u16::MAX.into())];
    let plain = read("identity", &grpc_frame(data));
    // At the limit of 100 nested groups, prost counts one level more.
    if data.iter().filter(|byte| *byte & 7 == 3).count() < 100 {
        assert_eq!(plain.key, key_by_prost(data));
    }
    assert_eq!(read("gzip", &compressed_frame(&stored_gzip(data))), plain);
    for encoding in ["gzip", "deflate"] {
        read(encoding, &compressed_frame(data));
    }
    read("gzip", data);

    let mut seed = DefaultHasher::new();
    data.hash(&mut seed);
    reordered_maps(&mut Rng::new(seed.finish()));
}

#[derive(Debug, PartialEq)]
struct Read {
    key: Result<Option<IdempotencyKey>, ()>,
    fingerprint: Plain,
}

/// Reads a call as the filter does, and checks that `explain` finds the same key.
fn read(encoding: &str, body: &[u8]) -> Read {
    let rule = &plugin(RULE).rules[0];
    let headers = HeaderBlock::from_pairs([
        ("content-type", "application/grpc"),
        ("grpc-encoding", encoding),
    ]);
    let head = RequestHead {
        headers: &headers,
        attributes: &NoAttributes,
    };
    let mut hasher = FingerprintHasher::start(rule, &head);
    hasher.update_body(body);
    let digests = hasher.finish();
    let values = read_head(rule, &head).unwrap();
    let key = digests
        .found
        .map_err(drop)
        .and_then(|found| values.key(rule, &found).map_err(drop));
    assert_eq!(read_key(rule, &head, body).map_err(drop), key);
    Read {
        key,
        fingerprint: digests.current,
    }
}

fn key_by_prost(message: &[u8]) -> Result<Option<IdempotencyKey>, ()> {
    #[derive(Message)]
    struct Keys {
        #[prost(bytes = "vec", repeated, tag = "3")]
        keys: Vec<Vec<u8>>,
    }
    match Keys::decode(message).map_err(drop)?.keys.as_slice() {
        [] => Ok(None),
        [key] if key.is_empty() => Ok(None),
        [key] => IdempotencyKey::from_value(key, &plugin(RULE).rules[0].key)
            .map(Some)
            .map_err(drop),
        [_, _, ..] => Err(()),
    }
}

fn compressed_frame(bytes: &[u8]) -> Vec<u8> {
    [&[1], &grpc_frame(bytes)[1..]].concat()
}

/// A gzip member with one uncompressed block (RFC 1951 section 3.2.4), and zeros for its checksum.
fn stored_gzip(data: &[u8]) -> Vec<u8> {
    let length = u16::try_from(data.len()).unwrap();
    [
        &b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x01"[..],
        &length.to_le_bytes(),
        &(!length).to_le_bytes(),
        data,
        &[0; 8],
    ]
    .concat()
}

/// A message as a service reads it.
#[derive(Clone, PartialEq, Message)]
struct Tree {
    #[prost(btree_map = "string, message", tag = "1")]
    map: BTreeMap<String, Tree>,
    #[prost(string, repeated, tag = "2")]
    list: Vec<String>,
}

/// A [`Tree`] as a client writes it, with its entries in any order.
#[derive(Clone, PartialEq, Message)]
struct Written {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<MapEntry>,
    #[prost(string, repeated, tag = "2")]
    list: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct MapEntry {
    #[prost(string, required, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    value: Written,
}

impl Written {
    fn random(random: &mut Rng, levels: usize) -> Self {
        let word = |random: &mut Rng| random.below(20).to_string();
        let entries = (0..random.below(levels + 1))
            .map(|_| MapEntry {
                key: word(random),
                value: Self::random(random, levels - 1),
            })
            .collect();
        Self {
            entries,
            list: (0..random.below(3)).map(|_| word(random)).collect(),
        }
    }

    fn shuffle_maps(&mut self, random: &mut Rng) {
        for at in 0..self.entries.len() {
            self.entries[at].value.shuffle_maps(random);
            self.entries.swap(at, random.below(at + 1));
        }
    }

    /// Changes one message of the tree, or by chance none.
    fn change(&mut self, random: &mut Rng) {
        match (random.below(5), self.entries.as_mut_slice()) {
            (0, [one, other, ..]) => std::mem::swap(&mut one.value, &mut other.value),
            (1, [one, ..]) => std::mem::swap(&mut one.value.list, &mut self.list),
            (2 | 3, [one, ..]) => one.value.change(random),
            _ => self.list.reverse(),
        }
    }

    fn has_distinct_keys(&self) -> bool {
        let mut keys = BTreeSet::new();
        self.entries
            .iter()
            .all(|entry| keys.insert(&entry.key) && entry.value.has_distinct_keys())
    }
}

/// Two messages have one fingerprint only if they have one value. Without repeated keys, the
/// reverse holds too.
fn reordered_maps(random: &mut Rng) {
    let one = Written::random(random, 3);
    let mut other = one.clone();
    other.shuffle_maps(random);
    if random.below(2) == 0 {
        other.change(random);
    }
    let bytes = [&one, &other].map(Message::encode_to_vec);
    let [value, other_value] = bytes
        .each_ref()
        .map(|bytes| Tree::decode(bytes.as_slice()).unwrap());
    let [hash, other_hash] = bytes.map(|bytes| read("identity", &grpc_frame(bytes)).fingerprint);
    if hash == other_hash || one.has_distinct_keys() {
        assert_eq!(
            hash == other_hash,
            value == other_value,
            "{one:?} and {other:?}"
        );
    }
}
