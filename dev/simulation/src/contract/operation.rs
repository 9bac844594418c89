//! Operations as values, so that tests can list, order and compare them.

use std::rc::Rc;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::OnAbandoned;
use idempotency::record::codec::{ResponseEncoder, StoredResponse};
use idempotency::record::{ClaimTerms, Owner};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::StoreKey;
use idempotency::store::{Claim, ClaimRef, ClaimReply, Store, StoreError, Write, WriteReply};

pub const LEASE: Duration = Duration::from_secs(60);
pub const LIFE: Duration = Duration::from_secs(3_600);

#[derive(Debug, Clone)]
pub enum Operation {
    Claim(Claim),
    Write(ClaimRef, Write),
}

/// The store's reply to an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Claim(Result<ClaimReply, StoreError>),
    Write(Result<WriteReply, StoreError>),
}

impl Operation {
    pub fn key(&self) -> &StoreKey {
        match self {
            Self::Claim(claim) => &claim.key,
            Self::Write(claim_ref, _) => &claim_ref.key,
        }
    }

    /// Replaces the operation's key.
    pub fn on(self, key: StoreKey) -> Self {
        match self {
            Self::Claim(claim) => Self::Claim(Claim { key, ..claim }),
            Self::Write(claim_ref, write) => Self::Write(ClaimRef { key, ..claim_ref }, write),
        }
    }

    pub fn run(&self, store: &mut dyn Store, now: Timestamp) -> Reply {
        match self {
            Self::Claim(claim) => Reply::Claim(store.claim(claim, now)),
            Self::Write(claim_ref, write) => Reply::Write(store.write(claim_ref, write, now)),
        }
    }
}

pub fn at(seconds: u64) -> Timestamp {
    Timestamp::from_millis(1_000_000 + seconds * 1_000)
}

/// Derives a key from a number, spread over the buckets.
pub fn key(number: u64) -> StoreKey {
    StoreKey::from_bytes(spread(number))
}

pub fn owner(number: u64) -> Owner {
    Owner::from_bytes(spread(!number))
}

fn spread<const N: usize>(seed: u64) -> [u8; N] {
    let mut bytes = [0; N];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes
}

pub fn fingerprint() -> Fingerprint {
    Fingerprint::from_bytes([1; 32])
}

pub fn claim(key_number: u64, owner_number: u64) -> Operation {
    let terms = ClaimTerms {
        owner: owner(owner_number),
        fingerprint: fingerprint(),
        lock_ttl: LEASE,
        record_ttl: LIFE,
        on_abandoned: OnAbandoned::Takeover,
    };
    Operation::Claim(Claim {
        key: key(key_number),
        terms,
        provenance: Default::default(),
        mark: None,
    })
}

pub fn write(key_number: u64, owner_number: u64, write: Write) -> Operation {
    let claim_ref = ClaimRef {
        key: key(key_number),
        owner: owner(owner_number),
        fingerprint: fingerprint(),
        attempt: 1,
    };
    Operation::Write(claim_ref, write)
}

pub fn complete(key_number: u64, owner_number: u64, response: &Rc<[u8]>) -> Operation {
    write(
        key_number,
        owner_number,
        Write::Complete {
            response: Rc::clone(response),
            record_ttl: LIFE,
        },
    )
}

/// Builds a response with a Location and an owner-specific body of `length` bytes.
pub fn response(owner_number: u64, length: usize) -> Rc<[u8]> {
    let headers = [(&b"location"[..], &b"/payments/1"[..])];
    let mut encoder = ResponseEncoder::begin(201, headers, None).expect("fits");
    encoder.push(&vec![owner_number as u8; length]);
    encoder.finish().into()
}

/// Status, body and Location of a replay.
pub fn replayed(reply: &Reply) -> (u16, Option<Vec<u8>>, Option<Vec<u8>>) {
    let Reply::Claim(Ok(ClaimReply::Completed { response, .. })) = reply else {
        panic!("{reply:?}")
    };
    let decoded = StoredResponse::decode(response).expect("a kept response");
    let location = decoded
        .headers
        .iter()
        .find(|(name, _)| *name == b"location");
    (
        decoded.status,
        decoded.body.map(<[u8]>::to_vec),
        location.map(|(_, value)| value.to_vec()),
    )
}
