//! Random operations must get the same replies from the embedded table and the reference store, on
//! any worker.

use idempotency::clock::Timestamp;
use idempotency::config::{OnAbandoned, WhenFull};
use idempotency::record::Reason;
use idempotency::request::fingerprint::Fingerprint;
use idempotency::store::Write;
use proptest::prelude::*;
use simulation::contract::operation::{LEASE, LIFE, Operation, claim, complete, response, write};
use simulation::fake_cas::FakeCas;
use simulation::reference::ReferenceStore;

use crate::{config, open};

/// An operation on one of 12 keys, by one of 4 owners. Claims have one of two fingerprints.
fn any_operation() -> impl Strategy<Value = Operation> {
    let (key, owner) = (0u64..12, 0u64..4);
    let reason = proptest::sample::select(Reason::ALL.to_vec());
    prop_oneof![
        4 => (key.clone(), owner.clone(), 1u8..3, any::<bool>()).prop_map(|(key, owner, fingerprint, takeover)| {
            let Operation::Claim(mut claim) = claim(key, owner) else { unreachable!() };
            claim.terms.fingerprint = Fingerprint::from_bytes([fingerprint; 32]);
            claim.terms.on_abandoned = if takeover { OnAbandoned::Takeover } else { OnAbandoned::Retain };
            Operation::Claim(claim)
        }),
        3 => (key.clone(), owner.clone(), 0usize..400).prop_map(|(key, owner, length)| {
            complete(key, owner, &response(owner, length))
        }),
        1 => (key.clone(), owner.clone()).prop_map(|(key, owner)| {
            write(key, owner, Write::Renew { lock_ttl: LEASE, record_ttl: LIFE })
        }),
        1 => (key.clone(), owner.clone(), reason).prop_map(|(key, owner, reason)| {
            write(key, owner, Write::Fail { reason, failed_ttl: LIFE, error: None })
        }),
        1 => (key, owner).prop_map(|(key, owner)| write(key, owner, Write::Release)),
    ]
}

/// A worker, the milliseconds that pass first, and what it does.
fn any_turn() -> impl Strategy<Value = (usize, u64, Operation)> {
    // Most pauses are within a lease of 60 s, some outlast it, and a few outlast every record.
    let millis =
        prop_oneof![6 => 0u64..20_000, 2 => 0u64..100_000, 1 => Just(LIFE.as_millis() as u64)];
    (0usize..3, millis, any_operation())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(300) })]
    #[test]
    fn the_table_replies_as_the_reference_does(
        turns in proptest::collection::vec(any_turn(), 1..150),
        // Each size holds all 12 keys, because the reference store is never full.
        max_records in proptest::sample::select(vec![12u32, 64, 100]),
    ) {
        let cas = FakeCas::default();
        let config = config(max_records, 1 << 20, WhenFull::Reject);
        let mut workers = [(); 3].map(|()| open(&cas, &config));
        let mut reference = ReferenceStore::default();
        let mut now = 1_000_000;
        for (worker, millis, operation) in turns {
            now += millis;
            let now = Timestamp::from_millis(now);
            let expected = operation.run(&mut reference, now);
            let found = operation.run(&mut workers[worker], now);
            prop_assert_eq!(found, expected, "{:?}", operation);
        }
        prop_assert!(cas.peak_bytes() <= config.max_bytes);
    }
}
