//! Opening the embedded table: what a namespace holds, and what happens if that can't be read.
//!
//! A namespace names one table in Envoy's shared data. The table's geometry is the number and size
//! of its buckets. It follows from `max_records`, and is stored as `idem:NAMESPACE:geometry`. The
//! index is the memory that the table needs for everything except responses.

use idempotency::config::WhenFull;
use idempotency::store::Store as _;
use idempotency::store::embedded::{Geometry, OpenError, SharedDataStore};
use idempotency::store::{ClaimReply, StoreError};
use simulation::Rng;
use simulation::contract::operation::{Operation, Reply, at, claim, complete, response};
use simulation::fake_cas::FakeCas;

use crate::{SEED, config};

const MEBIBYTE: u64 = 1 << 20;

fn open(
    cas: &FakeCas,
    namespace: &str,
    max_records: u32,
) -> Result<SharedDataStore<FakeCas>, OpenError> {
    SharedDataStore::open(
        cas.clone(),
        namespace,
        &config(max_records, 4 * MEBIBYTE, WhenFull::Reject),
        SEED,
    )
}

#[test]
fn another_geometry_under_a_known_namespace_is_refused_with_the_ways_out() {
    let cas = FakeCas::default();
    open(&cas, "orders", 1_000).unwrap();

    let error = open(&cas, "orders", 4_000);
    let message = error.unwrap_err().to_string();
    let (held, wanted) = (Geometry::for_records(1_000), Geometry::for_records(4_000));
    for part in [
        "orders",
        "1000",
        "4000",
        &held.to_string(),
        &wanted.to_string(),
        "restart Envoy",
        "`namespace`",
    ] {
        assert!(message.contains(part), "{part:?} is not in: {message}");
    }

    // As the message suggests, another namespace can have the new geometry.
    open(&cas, "orders-2", 4_000).unwrap();
}

#[test]
fn two_workers_that_open_at_once_agree() {
    // The other worker opens the table before this one's read, or between that and its write.
    for step in 0..2 {
        let cas = FakeCas::default();
        let other = cas.another_worker();
        cas.after_steps(step, move || drop(open(&other, "n", 10).unwrap()));
        open(&cas, "n", 10).unwrap();
        // There is one geometry, and nothing else.
        assert_eq!(cas.keys(), 1);
    }
}

#[test]
fn namespaces_do_not_touch() {
    let cas = FakeCas::default();
    let long = "n".repeat(300);
    let namespaces = ["", "a", "a:b", "a%3Ab", "a:", "é", &long, &long[1..]];

    // Key 1 is new in each namespace, however alike their names are.
    for (owner, namespace) in (0..).zip(namespaces) {
        let mut store = open(&cas, namespace, 10).unwrap();
        let reply = claim(1, owner).run(&mut store, at(0));
        assert_eq!(
            reply,
            Reply::Claim(Ok(ClaimReply::Claimed { attempt: 1 })),
            "{namespace}"
        );
    }

    // Each has its geometry and one bucket.
    assert_eq!(cas.keys(), 2 * namespaces.len());
}

#[test]
fn a_geometry_that_cannot_be_read_is_never_started_over() {
    for foreign in [&b""[..], b"x", b"IDMG", &[0; 24], &[0xff; 24]] {
        let cas = FakeCas::default();
        cas.overwrite("idem:n:geometry", foreign);

        let error = open(&cas, "n", 10);
        assert_eq!(
            error.unwrap_err(),
            OpenError::Unreadable {
                namespace: "n".to_owned()
            }
        );
        assert_eq!(
            (cas.keys(), cas.get("idem:n:geometry").as_deref()),
            (1, Some(foreign))
        );
    }
}

#[test]
fn an_index_beyond_max_bytes_is_refused_with_both_numbers() {
    let index = Geometry::for_records(1_000).index_bytes();
    let open_with_max_bytes = |max_bytes| {
        SharedDataStore::open(
            FakeCas::default(),
            "n",
            &config(1_000, max_bytes, WhenFull::Reject),
            SEED,
        )
        .map(|_| ())
    };

    // An index that takes all of `max_bytes` is refused, and one byte more is enough.
    let message = open_with_max_bytes(index).unwrap_err().to_string();
    assert!(message.contains(&format!("max_bytes {index}")), "{message}");
    assert!(message.contains("max_records 1000"), "{message}");
    assert_eq!(open_with_max_bytes(index + 1), Ok(()));
}

/// The name of the one bucket of a small table.
fn only_bucket(cas: &FakeCas) -> String {
    cas.names()
        .into_iter()
        .find(|name| name.contains(":b"))
        .unwrap()
}

/// Values that are no bucket: foreign ones, `sound` with a bit changed in one of its first 8 bytes,
/// `sound` cut off at each length, and random bytes.
fn damaged_versions(sound: &[u8]) -> Vec<Vec<u8>> {
    let mut damaged = vec![
        Vec::new(),
        vec![0],
        b"IDM".to_vec(),
        vec![0; sound.len()],
        sound[1..].to_vec(),
    ];
    damaged.extend((0..8).map(|at| {
        let mut other = sound.to_vec();
        other[at] ^= 0x40;
        other
    }));
    for length in 0..sound.len() {
        damaged.push(sound[..length].to_vec());
    }
    let mut random = Rng::new(7);
    damaged.extend((0..300).map(|length| random.bytes(length)));
    damaged
}

/// If the store treated a damaged bucket as empty, the keys in it would run a second time.
#[test]
fn a_bucket_that_cannot_be_read_refuses_and_is_left_alone() {
    let cas = FakeCas::default();
    let mut store = SharedDataStore::open(
        cas.clone(),
        "n",
        &config(4, MEBIBYTE, WhenFull::EvictCompleted),
        SEED,
    )
    .unwrap();

    claim(1, 1).run(&mut store, at(0));
    let name = only_bucket(&cas);

    let sound = cas.get(&name).unwrap();

    // The table has one bucket, so the known key 1 and the new key 2 are both refused.
    for value in damaged_versions(&sound) {
        cas.overwrite(&name, &value);
        for key in [1, 2] {
            let Operation::Claim(operation) = claim(key, 2) else {
                unreachable!()
            };
            assert_eq!(
                store.claim(&operation, at(1)),
                Err(StoreError::Unreadable),
                "{value:?}"
            );
            let reply = complete(key, 1, &response(1, 10)).run(&mut store, at(1));
            assert_eq!(reply, Reply::Write(Err(StoreError::Unreadable)));
        }
        assert_eq!(cas.get(&name), Some(value));
    }

    // With its bytes restored, the bucket still has the first claim.
    cas.overwrite(&name, &sound);
    let reply = claim(1, 2).run(&mut store, at(1));
    assert!(
        matches!(reply, Reply::Claim(Ok(ClaimReply::InFlight { .. }))),
        "{reply:?}"
    );
}

#[test]
fn a_fingerprint_of_another_version_refuses_its_key_only() {
    const BUCKET_HEADER_BYTES: usize = 20;
    /// The place of the fingerprint's version in an entry.
    const VERSION_AT: usize = 3;

    let cas = FakeCas::default();
    let mut store = open(&cas, "n", 4).unwrap();

    // Key 1 is the bucket's first entry, and its fingerprint gets another version.
    claim(1, 1).run(&mut store, at(0));
    let name = only_bucket(&cas);
    let mut value = cas.get(&name).unwrap();
    value[BUCKET_HEADER_BYTES + VERSION_AT] ^= 0x80;
    cas.overwrite(&name, &value);

    assert_eq!(
        claim(1, 2).run(&mut store, at(1)),
        Reply::Claim(Err(StoreError::Unreadable))
    );
    assert_eq!(
        claim(2, 2).run(&mut store, at(1)),
        Reply::Claim(Ok(ClaimReply::Claimed { attempt: 1 }))
    );
    // At 9,999 s, the record of key 1 has expired, so its fingerprint no longer matters.
    assert_eq!(
        claim(1, 2).run(&mut store, at(9_999)),
        Reply::Claim(Ok(ClaimReply::Claimed { attempt: 1 }))
    );
}
