//! Opens the embedded table and the spilled outbox that `record_memory.rs` wrote with each release.
//!
//! A VM spills its outbox into Envoy's shared data for its successor. There are 36 records. The
//! number of each, modulo 6, says how its request has ended: 0 completed, 1 completed as a
//! tombstone, 2 and 3 failed, 4 released, and 5 is still in flight.

use std::rc::Rc;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::{OnAbandoned, SharedDataConfig, WhenFull};
use idempotency::record::codec::StoredResponse;
use idempotency::record::{ClaimTerms, Owner, Reason};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::StoreKey;
use idempotency::store::embedded::{OpenError, SharedDataStore};
use idempotency::store::outbox::Outbox;
use idempotency::store::{Claim, ClaimReply, Store};
use testkit::fake_cas::FakeCas;

use crate::build::VERSIONS;
use crate::fixture::{fixture, report_of, unhex};

/// The part of `VERSIONS` from 0.6.0 on.
const SINCE_0_6_0: std::ops::RangeFrom<usize> = 5..;

/// Ten seconds after the recording.
const NOW: Timestamp = Timestamp::from_millis(1_010_000);
/// The records that were written to the table alone.
const IN_TABLE: std::ops::Range<u8> = 0..24;
/// The records that are in flight in the table, and whose ends wait in the outbox.
const IN_OUTBOX: std::ops::Range<u8> = 24..36;

/// The owner of a retry, who has claimed none of the records before.
const NEW_OWNER: u8 = 1;

type Table = SharedDataStore<FakeCas>;

/// Envoy's shared data as the release has left it.
async fn shared_data(version: &'static str) -> FakeCas {
    let values = fixture(version, "memory", async |_| {
        report_of(version, "record_memory.rs")
    })
    .await;
    let cas = FakeCas::default();
    for (name, value) in values.lines().map(|line| line.split_once('=').unwrap()) {
        cas.overwrite(name, &unhex(value));
    }
    cas
}

fn open(cas: &FakeCas, namespace: &str) -> Result<Table, OpenError> {
    let settings = SharedDataConfig {
        namespace: None,
        max_records: 256,
        max_bytes: 128 << 20,
        when_full: WhenFull::Reject,
    };
    SharedDataStore::open(cas.another_worker(), namespace, &settings, [9; 16])
}

/// Claims record `number` for `owner`. The release filled the key with the byte `number`, and the
/// fingerprint with `number + 100`.
fn claim(table: &mut Table, number: u8, owner: u8) -> ClaimReply {
    let terms = ClaimTerms {
        owner: Owner::from_bytes([owner; 16]),
        fingerprint: Fingerprint::from_bytes([number + 100; 32]),
        lock_ttl: Duration::from_secs(60),
        record_ttl: Duration::from_secs(86_400),
        on_abandoned: OnAbandoned::Takeover,
    };
    let claim = Claim {
        key: StoreKey::from_bytes([number; 32]),
        terms,
        provenance: Rc::default(),
        mark: None,
    };
    table.claim(&claim, NOW).unwrap()
}

/// Why a failed record has failed. Modulo 12, the failed ones are 2, 3, 8 and 9. 0.1.0 didn't store
/// the status, and the reason `Forgotten` exists since 0.6.0.
fn stored_reason(version: &str, number: u8) -> Reason {
    match number % 12 {
        2 | 8 if version == "0.1.0" => Reason::Status(0),
        2 | 8 => Reason::Status(502),
        9 if VERSIONS[SINCE_0_6_0].contains(&version) => Reason::Forgotten,
        _ => Reason::Timeout,
    }
}

/// Asserts that a retry finds the record as the header of this file describes it. A completed one
/// has the status 201 and, unless it is a tombstone, 10 × `number` bytes of the value `number`.
fn assert_whole(table: &mut Table, number: u8, version: &str) {
    let reply = claim(table, number, NEW_OWNER);
    let own = Fingerprint::from_bytes([number + 100; 32]);

    // A released key is claimed anew, so the reply has no earlier fingerprint.
    assert_eq!(
        reply.fingerprint(),
        (number % 6 != 4).then_some(own),
        "record {number}"
    );
    match (number % 6, &reply) {
        (kind @ (0 | 1), ClaimReply::Completed { response, .. }) => {
            let (response, body) = (
                StoredResponse::decode(response).unwrap(),
                vec![number; 10 * usize::from(number)],
            );
            assert_eq!(
                (response.status, response.body),
                (201, (kind == 0).then_some(&*body))
            );
            assert_eq!(response.headers, [(&b"location"[..], &b"/pay/7"[..])]);
        }
        (2 | 3, ClaimReply::Failed { reason, .. }) => {
            assert_eq!(*reason, stored_reason(version, number), "record {number}");
        }
        (4, ClaimReply::Claimed { attempt: 1 }) | (5, ClaimReply::InFlight { .. }) => {}
        _ => panic!("record {number}: {reply:?}"),
    }
}

/// Takes over the spilled outbox, five seconds after the recording, and writes it to the table.
fn adopt_outbox(cas: &FakeCas, table: &mut Table) {
    let mut outbox = Outbox::new(1 << 20);
    outbox.adopt(
        &cas.get("outbox").unwrap(),
        Timestamp::from_millis(1_005_000),
        &mut |_| {},
    );
    // Two of the twelve records of `IN_OUTBOX` are still in flight, and have nothing to write.
    assert_eq!(outbox.len(), 10);
    outbox.flush(table, NOW, &mut |_| {});
    assert!(outbox.is_empty());
}

#[tokio::test]
async fn the_table_and_the_outbox_of_0_2_0_open_whole() {
    open_whole("0.2.0").await;
}

#[tokio::test]
async fn the_table_and_the_outbox_of_0_3_0_open_whole_with_their_trailers() {
    open_whole_with_trailers("0.3.0").await;
}

#[tokio::test]
async fn the_table_and_the_outbox_of_0_4_0_open_whole_with_their_trailers() {
    open_whole_with_trailers("0.4.0").await;
}

#[tokio::test]
async fn the_table_and_the_outbox_of_0_5_0_open_whole_with_their_trailers() {
    open_whole_with_trailers("0.5.0").await;
}

#[tokio::test]
async fn the_table_and_the_outbox_of_0_6_0_open_whole_with_their_trailers() {
    open_whole_with_trailers("0.6.0").await;
}

#[tokio::test]
async fn the_table_and_the_outbox_of_0_7_0_open_whole_with_their_trailers() {
    open_whole_with_trailers("0.7.0").await;
}

#[tokio::test]
async fn the_table_and_the_outbox_of_0_8_0_open_whole_with_their_trailers() {
    open_whole_with_trailers("0.8.0").await;
}

#[tokio::test]
async fn the_table_and_the_outbox_of_0_9_0_open_whole_with_their_trailers() {
    open_whole_with_trailers("0.9.0").await;
}

#[tokio::test]
async fn the_table_and_the_outbox_of_0_10_0_open_whole_with_their_trailers() {
    open_whole_with_trailers("0.10.0").await;
}

#[tokio::test]
async fn the_table_and_the_outbox_of_0_11_0_open_whole_with_their_trailers() {
    open_whole_with_trailers("0.11.0").await;
}

#[tokio::test]
async fn the_table_and_the_outbox_of_0_12_0_open_whole_with_their_trailers() {
    open_whole_with_trailers("0.12.0").await;
}

async fn open_whole_with_trailers(version: &'static str) {
    let mut table = open_whole(version).await;
    // The release gave trailers to every second completed record that has a body.
    for number in [6, 18, 30] {
        let ClaimReply::Completed { response, .. } = claim(&mut table, number, NEW_OWNER) else {
            panic!("{number}")
        };
        assert_eq!(
            StoredResponse::decode(&response).unwrap().trailers,
            [(&b"x-sum"[..], &b"7"[..])]
        );
    }
}

async fn open_whole(version: &'static str) -> Table {
    let cas = shared_data(version).await;
    let mut table = open(&cas, "payments").unwrap();
    IN_TABLE.for_each(|number| assert_whole(&mut table, number, version));
    for number in IN_OUTBOX {
        assert!(
            matches!(
                claim(&mut table, number, NEW_OWNER),
                ClaimReply::InFlight { .. }
            ),
            "record {number}"
        );
    }
    adopt_outbox(&cas, &mut table);
    IN_OUTBOX.for_each(|number| assert_whole(&mut table, number, version));
    table
}

/// Today's build can't read that table. If it took it for an empty one, its requests would run
/// again.
#[tokio::test]
async fn the_table_of_0_1_0_is_refused_and_its_outbox_opens_whole() {
    let cas = shared_data("0.1.0").await;
    assert!(matches!(
        open(&cas, "payments"),
        Err(OpenError::Unreadable { .. })
    ));

    // A new namespace has an empty table. A write from the outbox needs a claim of the same owner,
    // so the test makes those claims. The release's owner of each record is `!number`.
    let mut table = open(&cas, "new").unwrap();
    for number in IN_OUTBOX {
        assert_eq!(
            claim(&mut table, number, !number),
            ClaimReply::Claimed { attempt: 1 }
        );
    }
    adopt_outbox(&cas, &mut table);
    IN_OUTBOX.for_each(|number| assert_whole(&mut table, number, "0.1.0"));
}
