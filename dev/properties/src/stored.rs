//! Properties of decoding untrusted data from a store.

use std::rc::Rc;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::{OnAbandoned, SharedDataConfig, WhenFull};
use idempotency::record::codec::{DecodeError, ResponseEncoder, StoredResponse, encode_sealed};
use idempotency::record::compression::{MAX_INFLATED_BYTES, compress, inflate};
use idempotency::record::{ClaimTerms, Owner};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::StoreKey;
use idempotency::response::replay::{bare_tombstone_of, tombstone_of};
use idempotency::store::embedded::SharedDataStore;
use idempotency::store::outbox::Outbox;
use idempotency::store::{Claim, ClaimRef, ClaimReply, Store, StoreError, Write, WriteReply};
use simulation::fake_cas::FakeCas;

// The versions of a stored response, which its first byte gives.
const PLAIN: u8 = 1;
const WITH_TRAILERS: u8 = 2;
const COMPRESSED: u8 = 3;

/// Decodes arbitrary bytes as a stored response.
pub fn record_codec(data: &[u8]) {
    compression_loses_nothing(data);
    let Ok(inflated) = inflate(data.to_vec()) else {
        return assert_eq!((data[0], tombstone_of(data)), (COMPRESSED, None));
    };

    if data.first() == Some(&COMPRESSED) {
        let announced = u32::from_le_bytes(data[4..8].try_into().unwrap()) as usize;
        assert!(announced <= MAX_INFLATED_BYTES);
        assert_eq!([inflated.len(), inflated.capacity()], [announced; 2]);
        // Neither a tombstone, nor sealed, nor compressed again.
        assert!(
            matches!(inflated[..2], [PLAIN | WITH_TRAILERS, 0]) && inflated[2..4] == data[2..4]
        );
    } else {
        assert_eq!(inflated, data);
    }

    decoding_loses_nothing(&inflated);
}

/// Uses `data` as a body, repeated so that most inputs are worth compressing.
fn compression_loses_nothing(data: &[u8]) {
    let mut encoder = ResponseEncoder::begin(201, [(&b"location"[..], &b"/1"[..])], None).unwrap();
    encoder.push(&data.repeat(1 + 600 / data.len().max(1)));
    for encoded in [
        encoder.clone().finish(),
        encoder.finish_with_trailers([(&b"t"[..], data)]).unwrap(),
    ] {
        let stored = compress(encoded.clone());
        assert!(stored == encoded || stored[0] == COMPRESSED && stored.len() < encoded.len());
        assert_eq!(tombstone_of(&stored), tombstone_of(&encoded));
        assert_eq!(bare_tombstone_of(&stored), bare_tombstone_of(&encoded));
        assert_eq!(inflate(stored), Ok(encoded));
    }
}

fn decoding_loses_nothing(data: &[u8]) {
    let stored = match StoredResponse::decode(data) {
        Ok(stored) => stored,
        Err(DecodeError::Version(version)) => {
            return assert!(version == data[0] && !matches!(version, PLAIN | WITH_TRAILERS));
        }
        Err(DecodeError::Malformed) => {
            return assert!(
                data.first()
                    .is_none_or(|version| matches!(*version, PLAIN | WITH_TRAILERS))
            );
        }
    };

    if let Some(text) = stored.seal {
        return assert_eq!(
            encode_sealed(stored.status, text, stored.body.unwrap()).as_deref(),
            Some(data)
        );
    }

    // Accepted input must re-encode to the same bytes.
    let headers = stored.headers.iter().copied();
    let encode = |cut: usize| {
        let mut encoder =
            ResponseEncoder::begin(stored.status, headers.clone(), stored.origin).unwrap();
        let body = stored.body.unwrap_or_default();
        let (left, right) = body.split_at(cut.min(body.len()));
        encoder.push(left);
        encoder.push(right);
        assert_eq!(encoder.body(), body);
        encoder
    };

    match stored.body {
        Some(body) if data[0] == WITH_TRAILERS => {
            let trailers = stored.trailers.iter().copied();
            assert_eq!(
                encode(body.len() / 2)
                    .finish_with_trailers(trailers)
                    .as_deref(),
                Some(data)
            );
            // No reader of version 1 takes it for a response without trailers.
            assert_eq!(
                StoredResponse::decode(&[&[PLAIN], &data[1..]].concat()),
                Err(DecodeError::Malformed)
            );
        }
        Some(body) => {
            assert!(stored.trailers.is_empty());
            assert_eq!(encode(body.len() / 2).finish(), data);
            assert_eq!(encode(1).finish(), data);
        }
        None => {
            assert_eq!(
                ResponseEncoder::tombstone(stored.status, headers.clone()).as_deref(),
                Some(data)
            );
        }
    }

    let tombstone = encode(0).to_tombstone(|name| name.len() % 2 == 0);
    let tombstone = StoredResponse::decode(&tombstone).unwrap();
    let kept: Vec<_> = headers
        .clone()
        .filter(|(name, _)| name.len() % 2 == 0)
        .collect();
    let expected = StoredResponse {
        status: stored.status,
        headers: kept,
        origin: None,
        body: None,
        trailers: Vec::new(),
        seal: None,
    };
    assert_eq!(tombstone, expected);

    // Truncated or extended input must be rejected.
    for cut in (0..data.len()).rev().take(40) {
        assert!(
            StoredResponse::decode(&data[..cut]).is_err(),
            "cut at {cut}"
        );
    }
    assert_eq!(
        StoredResponse::decode(&[data, b"x"].concat()),
        Err(DecodeError::Malformed)
    );
}

/// A store that refuses or takes every write, and counts them.
struct Taking {
    refuses: bool,
    keys: Vec<StoreKey>,
}

impl Store for Taking {
    fn claim(&mut self, _claim: &Claim, _now: Timestamp) -> Result<ClaimReply, StoreError> {
        panic!("an outbox makes no claims")
    }

    fn write(
        &mut self,
        claim_ref: &ClaimRef,
        _write: &Write,
        _now: Timestamp,
    ) -> Result<WriteReply, StoreError> {
        self.keys.push(claim_ref.key);
        if self.refuses {
            Err(StoreError::Unavailable)
        } else {
            Ok(WriteReply::Applied)
        }
    }
}

/// Adopts arbitrary bytes as an outbox spill.
pub fn outbox_spill(data: &[u8]) {
    let now = Timestamp::from_millis(5_000);
    let adopt = |bytes: &[u8]| {
        let mut outbox = Outbox::new(4_096);
        outbox.adopt(bytes, now, &mut |_| {});
        outbox
    };
    let mut outbox = adopt(data);
    assert!(
        outbox.len() <= data.len() / 100,
        "{} entries of {} bytes",
        outbox.len(),
        data.len()
    );
    let count = outbox.len();

    // Spilling and adopting must round-trip.
    let spilled = adopt(data).spill(&[], u64::MAX, now);
    assert_eq!(adopt(&spilled.bytes).spill(&[], u64::MAX, now), spilled);
    assert_eq!(
        adopt(&outbox.spill(&spilled.bytes, u64::MAX, now).bytes).len(),
        2 * count
    );

    // Each write is tried when due, and kept until the store accepts it.
    let mut store = Taking {
        refuses: true,
        keys: Vec::new(),
    };
    let mut later = now.after(Duration::from_secs(30));
    outbox.flush(&mut store, later, &mut |_| {});
    let tried: std::collections::BTreeSet<_> = store.keys.drain(..).collect();
    assert_eq!(tried.is_empty(), count == 0);

    store.refuses = false;
    for _ in 0..4 {
        later = later.after(Duration::from_secs(2));
        outbox.flush(&mut store, later, &mut |_| {});
    }
    assert!(outbox.is_empty());
    assert!(store.keys.iter().all(|key| tried.contains(key)));
}

/// Input: a line with the index of the value to corrupt and an offset, then the bytes to write.
pub fn embedded_record(data: &[u8]) {
    let [head, bytes] = super::lines(data);
    let mut numbers = head.split(|byte| *byte == b' ').map(|number| {
        std::str::from_utf8(number)
            .ok()
            .and_then(|number| number.parse::<usize>().ok())
            .unwrap_or_default()
    });
    let (which, at) = (numbers.next().unwrap_or_default(), numbers.next());

    // The store gets one completed record.
    let now = Timestamp::from_millis(1_000);
    let response = {
        let mut encoder = ResponseEncoder::begin(201, [(&b"etag"[..], &b"1"[..])], None).unwrap();
        encoder.push(b"the body that was kept");
        encoder.finish()
    };
    let minute = Duration::from_secs(60);
    let (key, owner) = (StoreKey::from_bytes([3; 32]), Owner::from_bytes([4; 16]));
    let fingerprint = Fingerprint::from_bytes([5; 32]);
    let values = FakeCas::default();
    let config = SharedDataConfig {
        namespace: None,
        max_records: 16,
        max_bytes: 1 << 20,
        when_full: WhenFull::Reject,
    };
    let mut store = SharedDataStore::open(values.clone(), "n", &config, [0; 16]).unwrap();
    let claim_ref = ClaimRef {
        key,
        owner,
        fingerprint,
        attempt: 1,
    };
    let write = Write::Complete {
        response: Rc::from(response.as_slice()),
        record_ttl: minute,
    };
    assert_eq!(
        store.write(&claim_ref, &write, now),
        Ok(WriteReply::Applied)
    );

    // One of the values that hold it is replaced, or overwritten from the offset on.
    let mut names = values.names();
    names.sort();
    let name = &names[which % names.len()];
    let before = values.get(name).unwrap();
    let mut value = before.clone();
    match at {
        None => value = bytes.to_vec(),
        Some(at) => value[at % (before.len() + 1)..]
            .iter_mut()
            .zip(bytes)
            .for_each(|(to, from)| *to = *from),
    }
    values.overwrite(name, &value);
    let is_index = value != before && !before.windows(8).any(|window| window == b"the body");

    // A retry never gets another body, and only damage outside the body's value may free the key.
    let terms = ClaimTerms {
        owner: Owner::from_bytes([8; 16]),
        fingerprint,
        lock_ttl: minute,
        record_ttl: minute,
        on_abandoned: OnAbandoned::Retain,
    };
    match store.claim(
        &Claim {
            key,
            terms,
            provenance: Default::default(),
            mark: None,
        },
        now,
    ) {
        Ok(ClaimReply::Completed { response: read, .. }) => {
            let read = StoredResponse::decode(&read).expect("a response");
            assert!(
                read.body
                    .is_none_or(|body| body == b"the body that was kept")
            );
        }
        Ok(ClaimReply::OtherCredential(_)) => panic!("the claim has no mark"),
        Ok(ClaimReply::Claimed { .. }) => assert!(is_index, "a spoilt body freed its key"),
        Ok(
            ClaimReply::InFlight { .. } | ClaimReply::Abandoned { .. } | ClaimReply::Failed { .. },
        )
        | Err(_) => {}
    }
}
