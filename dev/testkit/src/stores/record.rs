//! Builds store operations and uses them to create records in Redis, and reads records back.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use idempotency::config::{OnAbandoned, RecordFormat};
use idempotency::http::headers::Attributes;
use idempotency::record::codec::ResponseEncoder;
use idempotency::record::{ClaimTerms, Owner, Reason};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::StoreKey;
use idempotency::store::redis::operation::{read_claim, read_write};
use idempotency::store::redis::resp::{Value, decode, encode_command};
use idempotency::store::redis::script::{Call, Scripts};
use idempotency::store::redis::{Fault, Operation, compact};
use idempotency::store::{Claim, ClaimRef, ClaimReply, Write, WriteReply};

use crate::redis::RedisServer;
use crate::redis_store::compact::encode;
use crate::wait::{PATIENCE, wait_until};

pub const PREFIX: &str = "idem:";
pub const FORMATS: [RecordFormat; 2] = [RecordFormat::Hash, RecordFormat::Compact];
pub const LEASE: Duration = Duration::from_secs(60);
pub const LIFE: Duration = Duration::from_secs(3_600);

/// An empty set of request attributes.
pub struct NoAttributes;

impl Attributes for NoAttributes {
    fn attribute(&self, _path: &[&str]) -> Option<Vec<u8>> {
        None
    }
}

/// The claim of owner number `owner` on key number `key`.
pub fn claim_ref(key: u64, owner: u8) -> ClaimRef {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&key.to_be_bytes());
    ClaimRef {
        key: StoreKey::from_bytes(bytes),
        owner: Owner::from_bytes([owner; 16]),
        fingerprint: Fingerprint::from_bytes([1; 32]),
        attempt: 1,
    }
}

/// The record's key in Redis.
pub fn name(claim_ref: &ClaimRef) -> String {
    format!("{PREFIX}{}", claim_ref.key.hex())
}

pub fn claim(claim_ref: &ClaimRef) -> Operation {
    claim_for(claim_ref, LEASE)
}

pub fn claim_for(claim_ref: &ClaimRef, lock_ttl: Duration) -> Operation {
    let ClaimRef {
        key,
        owner,
        fingerprint,
        ..
    } = *claim_ref;
    let on_abandoned = OnAbandoned::Takeover;
    let terms = ClaimTerms {
        owner,
        fingerprint,
        lock_ttl,
        record_ttl: LIFE,
        on_abandoned,
    };
    Operation::Claim(Claim {
        key,
        terms,
        provenance: Default::default(),
        mark: None,
    })
}

pub fn complete(claim_ref: &ClaimRef, response: &[u8]) -> Operation {
    Operation::Write(
        *claim_ref,
        Write::Complete {
            response: Rc::from(response),
            record_ttl: LIFE,
        },
    )
}

/// A stored response: 200, no header.
pub fn response(body: &[u8]) -> Vec<u8> {
    let mut encoder = ResponseEncoder::begin(200, [], None).unwrap();
    encoder.push(body);
    encoder.finish()
}

/// Builds a write that stores a 201 with a content type and a location.
pub fn completion(body: &[u8]) -> Write {
    let lines: [(&[u8], &[u8]); 2] = [
        (b"content-type", b"application/json"),
        (b"location", b"/payments/pay-1"),
    ];
    let mut encoder = ResponseEncoder::begin(201, lines, None).unwrap();
    encoder.push(body);
    Write::Complete {
        response: Rc::from(encoder.finish()),
        record_ttl: LIFE,
    }
}

pub fn failure() -> Write {
    Write::Fail {
        reason: Reason::Status(500),
        failed_ttl: LIFE,
        error: None,
    }
}

impl RedisServer {
    #[must_use]
    pub fn writing(mut self, format: RecordFormat) -> Self {
        self.format = format;
        self
    }

    /// Starts one server for each format, one after the other.
    pub fn in_each_format() -> impl Iterator<Item = Self> {
        FORMATS.into_iter().map(|format| {
            println!("format: {format:?}");
            Self::start().writing(format)
        })
    }

    /// The fields of a record in either format; none if it is absent. A foreign string is the one
    /// field `string`.
    pub fn fields(&self, key: &str) -> BTreeMap<String, Vec<u8>> {
        match self.value(&["HGETALL", key]) {
            Err(error) if error.code() == Some("WRONGTYPE") => {
                let Some(value) = self.value::<Option<Vec<u8>>>(&["GET", key]).unwrap() else {
                    return BTreeMap::new();
                };
                let fields = compact::fields(&value).unwrap_or_else(|| vec![("string", value)]);
                fields
                    .into_iter()
                    .map(|(name, value)| (name.to_owned(), value))
                    .collect()
            }
            hash => hash.unwrap(),
        }
    }

    /// One field as text; empty if it is absent.
    pub fn field(&self, key: &str, name: &str) -> String {
        String::from_utf8_lossy(&self.fields(key).remove(name).unwrap_or_default()).into_owned()
    }

    /// Returns a comparable snapshot of a record.
    pub fn record(&self, key: &str) -> String {
        let line = |(name, value): (String, Vec<u8>)| format!("{name} {}\n", value.escape_ascii());
        self.fields(key).into_iter().map(line).collect()
    }

    /// Sets fields of a record, as HSET does. The record keeps its format and its expiry.
    ///
    /// A compact record is read and then written, so nobody else may write it meanwhile.
    pub fn set_fields(&self, key: &str, changes: &[(&str, &str)]) {
        let mut command = redis::Cmd::new();
        if self.command(&["TYPE", key]) == "string" {
            let found = self.fields(key);
            let kept = found
                .iter()
                .map(|(name, value)| (name.as_str(), value.clone()));
            let fields: Vec<_> = kept
                .chain(
                    changes
                        .iter()
                        .map(|(name, value)| (*name, value.as_bytes().to_vec())),
                )
                .collect();
            command
                .arg("SET")
                .arg(key)
                .arg(encode(&fields))
                .arg("KEEPTTL");
        } else {
            command.arg("HSET").arg(key).arg(changes);
        }
        let reply = self.call(&command.get_packed_command());
        assert!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
    }

    /// Makes a record in flight an abandoned one.
    pub fn end_lease(&self, key: &str) {
        self.set_fields(key, &[("lease_until", "1")]);
    }

    fn operate<T>(&self, operation: &Operation, read: fn(&[Value<'_>]) -> T) -> T {
        let mut command = Vec::new();
        encode_command(
            &mut command,
            &operation.argv(
                PREFIX,
                &Scripts::writing(self.format),
                Call::Text,
                0,
                u64::MAX,
            ),
        );
        let reply = self.call(&command);
        let Ok((Value::Array(words), _)) = decode(&reply) else {
            panic!("{}", reply.escape_ascii())
        };
        // Skip the nonce and the time.
        read(&words[2..])
    }

    pub fn claim(&self, operation: &Operation) -> Result<ClaimReply, Fault> {
        self.operate(operation, read_claim)
    }

    pub fn write(&self, claim_ref: &ClaimRef, write: Write) -> Result<WriteReply, Fault> {
        self.operate(&Operation::Write(*claim_ref, write), read_write)
    }

    /// Creates an in-flight record and returns its Redis key.
    pub fn in_flight(&self, key: u64) -> String {
        assert_eq!(
            self.claim(&claim(&claim_ref(key, 1))),
            Ok(ClaimReply::Claimed { attempt: 1 })
        );
        name(&claim_ref(key, 1))
    }

    pub fn abandoned(&self, key: u64) -> String {
        let operation = claim_for(&claim_ref(key, 1), Duration::from_millis(1));
        assert_eq!(
            self.claim(&operation),
            Ok(ClaimReply::Claimed { attempt: 1 })
        );
        let name = name(&claim_ref(key, 1));
        wait_until(PATIENCE, "the lease is over", || {
            let time = self.command(&["TIME"]);
            let (seconds, micros) = time.split_once('\n').unwrap();
            let now =
                seconds.parse::<u64>().unwrap() * 1000 + micros.parse::<u64>().unwrap() / 1000;
            let until: u64 = self.field(&name, "lease_until").parse().unwrap();
            (now > until).then_some(())
        });
        name
    }

    pub fn failed(&self, key: u64) -> String {
        let name = self.in_flight(key);
        assert_eq!(
            self.write(&claim_ref(key, 1), failure()),
            Ok(WriteReply::Applied)
        );
        name
    }

    pub fn completed(&self, key: u64, body: &[u8]) -> String {
        let name = self.in_flight(key);
        assert_eq!(
            self.write(&claim_ref(key, 1), completion(body)),
            Ok(WriteReply::Applied)
        );
        name
    }
}
