//! The callers, writes and replies that the cases are written in.

use std::rc::Rc;
use std::time::Duration;

use idempotency::config::OnAbandoned;
use idempotency::record::codec::ResponseEncoder;
use idempotency::record::{ClaimTerms, Owner, Reason};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::StoreKey;
use idempotency::store::{Claim, ClaimRef, ClaimReply, Write, WriteReply};

use super::Subject;

pub const LEASE: Duration = Duration::from_secs(60);
pub const LIFE: Duration = Duration::from_secs(3_600);
pub const MILLISECOND: Duration = Duration::from_millis(1);

/// Returns bytes that are unique across calls and runs.
fn unique<const N: usize>() -> [u8; N] {
    std::array::from_fn(|_| fastrand::u8(..))
}

pub fn fresh_key() -> StoreKey {
    StoreKey::from_bytes(unique())
}

pub fn fingerprint(of: u8) -> Fingerprint {
    Fingerprint::from_bytes([of; 32])
}

/// One caller's view of a key: a claim, and what may follow.
#[derive(Clone, Copy)]
pub struct Caller {
    pub key: StoreKey,
    owner: Owner,
    fingerprint: Fingerprint,
    on_abandoned: OnAbandoned,
    attempt: u32,
}

impl Caller {
    pub fn with_key(key: StoreKey) -> Self {
        Self {
            key,
            owner: Owner::from_bytes(unique()),
            fingerprint: fingerprint(1),
            on_abandoned: OnAbandoned::Takeover,
            attempt: 1,
        }
    }

    pub fn with_fingerprint(self, of: u8) -> Self {
        Self {
            fingerprint: fingerprint(of),
            ..self
        }
    }

    pub fn retaining(self) -> Self {
        Self {
            on_abandoned: OnAbandoned::Retain,
            ..self
        }
    }

    pub fn try_claim(
        &self,
        subject: &mut dyn Subject,
        lock_ttl: Duration,
        record_ttl: Duration,
    ) -> ClaimReply {
        let Self {
            key,
            owner,
            fingerprint,
            on_abandoned,
            ..
        } = *self;
        let terms = ClaimTerms {
            owner,
            fingerprint,
            lock_ttl,
            record_ttl,
            on_abandoned,
        };
        subject
            .claim(&Claim {
                key,
                terms,
                provenance: Default::default(),
                mark: None,
            })
            .expect("the store answers")
    }

    pub fn claim(&self, subject: &mut dyn Subject) -> ClaimReply {
        self.try_claim(subject, LEASE, LIFE)
    }

    /// Claims the key and asserts the attempt number.
    pub fn claimed(mut self, subject: &mut dyn Subject, attempt: u32) -> Self {
        assert_eq!(self.claim(subject), ClaimReply::Claimed { attempt });
        self.attempt = attempt;
        self
    }

    pub fn write(&self, subject: &mut dyn Subject, write: &Write) -> WriteReply {
        let Self {
            key,
            owner,
            fingerprint,
            attempt,
            ..
        } = *self;
        subject
            .write(
                &ClaimRef {
                    key,
                    owner,
                    fingerprint,
                    attempt,
                },
                write,
            )
            .expect("the store answers")
    }

    pub fn apply(&self, subject: &mut dyn Subject, write: &Write) {
        assert_eq!(self.write(subject, write), WriteReply::Applied, "{write:?}");
    }
}

/// A new key, and the caller who has claimed it.
pub fn first_claim(subject: &mut dyn Subject) -> (StoreKey, Caller) {
    let key = fresh_key();
    (key, Caller::with_key(key).claimed(subject, 1))
}

pub fn response(status: u16, body: &[u8]) -> Rc<[u8]> {
    let headers = [
        (&b"content-type"[..], &b"text/plain"[..]),
        (b"x-twice", b"1"),
        (b"x-twice", b"2"),
    ];
    let mut encoder = ResponseEncoder::begin(status, headers, None).expect("headers fit");
    encoder.push(body);
    encoder.finish().into()
}

pub fn complete(response: &Rc<[u8]>) -> Write {
    Write::Complete {
        response: Rc::clone(response),
        record_ttl: LIFE,
    }
}

pub fn fail(reason: Reason) -> Write {
    Write::Fail {
        reason,
        failed_ttl: LIFE,
        error: None,
    }
}

pub const fn renew() -> Write {
    Write::Renew {
        lock_ttl: LEASE,
        record_ttl: LIFE,
    }
}

/// Every operation that may follow on a claim.
pub fn every_write() -> [Write; 4] {
    [
        renew(),
        complete(&response(299, b"stale")),
        fail(Reason::Timeout),
        Write::Release,
    ]
}

pub fn completed(fingerprint: Fingerprint, response: &[u8]) -> ClaimReply {
    ClaimReply::Completed {
        fingerprint,
        response: response.to_vec(),
    }
}

pub fn failed(reason: Reason) -> ClaimReply {
    ClaimReply::Failed {
        fingerprint: fingerprint(1),
        reason,
        request: String::new(),
    }
}

pub const fn in_flight(
    fingerprint: Fingerprint,
    elapsed: Duration,
    remaining: Duration,
) -> ClaimReply {
    ClaimReply::InFlight {
        fingerprint,
        elapsed,
        remaining,
    }
}
