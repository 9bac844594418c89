//! Fills an embedded table and an outbox, and prints Envoy's shared data. Only the newest release
//! compiles this file.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use idempotency::cas::{Cas, CasError, Seen, Slot};
use idempotency::clock::Timestamp;
use idempotency::config::{OnAbandoned, StoreConfig, load};
use idempotency::fingerprint::Fingerprint;
use idempotency::key::{StoreKey, hex};
use idempotency::record::codec::ResponseEncoder;
use idempotency::record::{ClaimTerms, Owner, Reason};
use idempotency::store::embedded::SharedDataStore;
use idempotency::store::outbox::Outbox;
use idempotency::store::{Claim, ClaimRef, Store, Write};

const DAY: Duration = Duration::from_secs(86_400);
const NOW: Timestamp = Timestamp::from_millis(1_000_000);

struct Map<'a>(&'a RefCell<BTreeMap<String, Vec<u8>>>);

impl Cas for Map<'_> {
    fn load(&self, name: &str) -> Result<Slot, CasError> {
        Ok(match self.0.borrow().get(name) {
            None => Slot::Absent,
            Some(bytes) if bytes.is_empty() => Slot::Emptied { cas: 1 },
            Some(bytes) => Slot::Present {
                bytes: bytes.clone(),
                cas: 1,
            },
        })
    }

    fn swap(&self, name: &str, _: Seen, value: &[u8]) -> Result<(), CasError> {
        self.0.borrow_mut().insert(name.to_owned(), value.to_vec());
        Ok(())
    }
}

/// How record `number` ends; `None` if it stays in flight.
fn end(number: u8) -> Option<Write> {
    let headers = [(&b"location"[..], &b"/pay/7"[..])];
    let complete = |response: Vec<u8>| Write::Complete {
        response: response.into(),
        record_ttl: DAY,
    };
    let mut encoder = ResponseEncoder::begin(201, headers, None).unwrap();
    encoder.push(&vec![number; 10 * usize::from(number)]);

    let fail = |reason| Write::Fail {
        reason,
        failed_ttl: DAY,
        error: None,
    };

    Some(match number % 6 {
        0 if number % 12 == 6 => complete(
            encoder
                .finish_with_trailers([(&b"x-sum"[..], &b"7"[..])])
                .unwrap(),
        ),
        0 => complete(encoder.finish()),
        1 => complete(ResponseEncoder::tombstone(201, headers).unwrap()),
        2 => fail(Reason::Status(502)),
        3 if number % 12 == 9 => fail(Reason::Forgotten),
        3 => fail(Reason::Timeout),
        4 => Write::Release,
        _ => return None,
    })
}

/// Records 0 to 23 are in the table. Records 24 to 35 are in flight there, and their ends are in
/// the outbox.
pub fn report() -> String {
    let config = r#"{"store": {"shared_data": {"max_records": 256}}, "rules": [{"name": "a", "scope": "shared"}]}"#;
    let config = load(config.as_bytes()).unwrap();
    let StoreConfig::SharedData(settings) = &config.store else {
        panic!("another store")
    };

    let values = RefCell::default();
    let mut table = SharedDataStore::open(Map(&values), "payments", settings, [7; 16]).unwrap();
    let mut outbox = Outbox::new(1 << 20);

    for number in 0..36 {
        let (key, owner) = (
            StoreKey::from_bytes([number; 32]),
            Owner::from_bytes([!number; 16]),
        );
        let fingerprint = Fingerprint::from_bytes([number + 100; 32]);
        let (lock_ttl, on_abandoned) = (Duration::from_secs(60), OnAbandoned::Takeover);
        let claim = Claim {
            key,
            terms: ClaimTerms {
                owner,
                fingerprint,
                lock_ttl,
                record_ttl: DAY,
                on_abandoned,
            },
            provenance: Default::default(),
        };
        table.claim(&claim, NOW).unwrap();

        let claim = ClaimRef {
            key,
            owner,
            fingerprint,
            attempt: 1,
        };
        match end(number) {
            Some(write) if number < 24 => drop(table.write(&claim, &write, NOW).unwrap()),
            Some(write) => outbox.push(claim, write, &config.rules[0], NOW, &mut |_| {}),
            None => {}
        }
    }

    let spill = outbox.spill(&[], 1 << 20, NOW).bytes;
    values.borrow_mut().insert("outbox".to_owned(), spill);

    values
        .take()
        .iter()
        .map(|(name, value)| format!("{name}={}\n", hex(value)))
        .collect()
}
