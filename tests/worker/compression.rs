//! Compressed responses: the compact format writes them, and every worker reads them.

use std::rc::Rc;

use idempotency::config::{OnAbandoned, SharedDataConfig, WhenFull, load};
use idempotency::metrics::{Counter, Gauge};
use idempotency::record::codec::{ResponseEncoder, StoredResponse};
use idempotency::record::compression::{COMPRESSED_VERSION, compress};
use idempotency::record::{ClaimRef, ClaimTerms, Owner, RecordState};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::StoreKey;
use idempotency::store::embedded::SharedDataStore;
use idempotency::store::outbox::Outbox;
use idempotency::store::redis::Answer;
use idempotency::store::{Claim, ClaimReply, Store as _, Write, WriteReply};
use serde_json::{Value, json};
use simulation::Rng;
use simulation::fake_cas::FakeCas;
use simulation::proxy::{Memory, Message, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::detached::{Executions, KINDS};
use crate::redis::on_redis;
use crate::{SECOND, configuration};

const LOCATION: (&str, &str) = ("location", "/orders/7");
const TRAILER: (&str, &str) = ("x-sum", "1");

/// A response body that compresses well.
fn order() -> String {
    (0..100)
        .map(|item| format!(r#"{{"item": {item}, "currency": "EUR", "state": "paid"}}"#))
        .collect()
}

/// The top-level settings: a Redis with 1 MiB for responses, in this format.
fn settings(format: &str, is_sealed: bool) -> Value {
    let mut top =
        json!({"store": {"redis": {"cluster": "redis", "format": format, "max_bytes": 1 << 20}}});
    if is_sealed {
        top["protect"] = json!({"keys": [{"id": "1", "env": "KEY_1"}], "seal_with": "1", "hash_key_env": "KEY_hash"});
    }
    top
}

fn worker(format: &str, is_sealed: bool) -> Proxy {
    Proxy::with_remote_store(
        &Memory::default(),
        &configuration(&settings(format, is_sealed), &json!({})),
    )
}

/// Sends the request with the key `k`, which must not run.
#[track_caller]
fn retry(proxy: &mut Proxy, store: &mut ReferenceStore) -> Message {
    let before = proxy.executions.len();
    let id = proxy.claim_from(store, "b");
    proxy.pass(SECOND);
    assert_eq!(proxy.executions.len(), before);
    proxy.received[&id].clone()
}

/// Runs a request with this key to its end. The service answers 201 with `body`.
fn execute(proxy: &mut Proxy, store: &mut ReferenceStore, key: &str, body: &str) {
    let id = proxy.post(key, "b");
    proxy.serve_from(store);
    proxy.respond_with(id, 201, &[LOCATION], body);
    proxy.serve_from(store);
}

/// The stored response of the store's first record.
fn response_in(store: &mut ReferenceStore) -> &mut Vec<u8> {
    let record = store.0.values_mut().next().unwrap();
    let RecordState::Completed { response } = &mut record.state else {
        panic!("the record is not completed")
    };
    response
}

/// A worker with `format` stores a response, and only `compact` shrinks it to less than half. A
/// worker of each format then replays it.
fn assert_both_formats_replay(format: &str, is_sealed: bool, has_trailers: bool) {
    let case = format!("{format}, sealed: {is_sealed}, trailers: {has_trailers}");
    let (mut writer, mut store) = (worker(format, is_sealed), ReferenceStore::default());

    let id = writer.claim_from(&mut store, "b");
    if has_trailers {
        writer.respond_with_trailers(id, 201, &[LOCATION], order(), &[TRAILER]);
    } else {
        writer.respond_with(id, 201, &[LOCATION], order());
    }
    writer.serve_from(&mut store);
    assert_eq!(writer.executions.len(), 1);

    let stored = response_in(&mut store);
    assert_eq!(
        stored.len() < order().len() / 2,
        format == "compact",
        "{case}"
    );
    if is_sealed {
        let sealed = StoredResponse::decode(stored).unwrap();
        assert_eq!(
            (sealed.status, sealed.seal.is_some()),
            (201, true),
            "{case}"
        );
    }

    for reader in ["compact", "hash"] {
        let replay = retry(&mut worker(reader, is_sealed), &mut store);
        assert_eq!(
            (replay.status, replay.line(LOCATION.0)),
            (201, Some(LOCATION.1)),
            "{case}"
        );
        assert_eq!(
            replay.trailer(TRAILER.0),
            has_trailers.then_some(TRAILER.1),
            "{case}"
        );
        assert_eq!(replay.body, order().as_bytes(), "{case}");
    }
}

#[test]
fn either_format_replays_what_either_format_stored() {
    for (format, is_sealed) in [
        ("compact", false),
        ("compact", true),
        ("hash", false),
        ("hash", true),
    ] {
        for has_trailers in [false, true] {
            assert_both_formats_replay(format, is_sealed, has_trailers);
        }
    }
}

#[test]
fn a_compressed_redirect_is_replayed() {
    for is_sealed in [false, true] {
        let (mut proxy, mut store) = (worker("compact", is_sealed), ReferenceStore::default());

        // The client follows the redirect with the same key, and each path gets a record.
        for (path, status) in [("/pay", 307), ("/pay/", 201)] {
            let id = proxy.send(&Request::post("k", "b").with(":path", path));
            proxy.serve_from(&mut store);
            proxy.respond_with(id, status, &[("location", "/pay/")], order());
            proxy.serve_from(&mut store);
        }

        let compressed = store.0.values().filter(|record| {
            matches!(&record.state, RecordState::Completed { response } if response.len() < order().len() / 2)
        });
        assert_eq!(compressed.count(), 2);

        let id = proxy.post("k", "b");
        proxy.serve_from(&mut store);
        assert_eq!(proxy.outcome(id), format!("replayed 307 {}", order()));
        assert_eq!(
            (proxy.received[&id].line("location"), proxy.executions.len()),
            (Some("/pay/"), 2)
        );
    }
}

#[test]
fn a_response_that_is_shorter_than_its_tombstone_stays_completed_if_it_never_reaches_redis() {
    let (mut proxy, mut redis) = on_redis(json!({"format": "compact"}), json!({}));
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");

    // Every write of more than 30 bytes times out. The long `location` compresses well, but a
    // tombstone is never compressed.
    redis.longest = 30;
    proxy.respond_with(
        proxy.executions[0],
        201,
        &[("location", &"/a".repeat(500))],
        "paid",
    );
    redis.pass(&mut proxy, 90 * SECOND);

    assert_eq!(
        (
            redis.retry(&mut proxy, "b").as_str(),
            proxy.executions.len()
        ),
        ("409 response-not-kept", 1)
    );
}

#[test]
fn a_response_that_cannot_be_inflated_is_refused_even_where_store_errors_are_allowed() {
    let damages: [fn(&mut Vec<u8>); 7] = [
        // The response is cut in its header, lacks its last byte, or has a byte too many.
        |stored| stored.truncate(5),
        |stored| stored.truncate(stored.len() - 1),
        |stored| stored.push(0),
        // Byte 1 has the flags, and the status begins at byte 2.
        |stored| stored[1] = 1,
        |stored| stored[2] ^= 1,
        // Bytes 4 to 7 have the length.
        |stored| stored[4] ^= 1,
        |stored| stored[4..8].fill(0xff),
    ];

    for (number, damage) in damages.iter().enumerate() {
        let mut whole = configuration(&settings("compact", false), &json!({}));
        whole["on_store_error"] = json!("allow");
        let (mut proxy, mut store) = (
            Proxy::with_remote_store(&Memory::default(), &whole),
            ReferenceStore::default(),
        );

        execute(&mut proxy, &mut store, "k", &order());
        assert_eq!(response_in(&mut store)[0], COMPRESSED_VERSION);
        damage(response_in(&mut store));

        assert_eq!(
            (retry(&mut proxy, &mut store).status, proxy.executions.len()),
            (503, 1),
            "{number}"
        );
    }
}

#[test]
fn max_bytes_counts_what_is_stored() {
    for (format, has_room) in [("compact", true), ("hash", false)] {
        let (mut proxy, mut store) = (worker(format, false), ReferenceStore::default());

        // Twenty responses of 60,000 bytes fit 1 MiB only if they are compressed.
        (0..20).for_each(|key| {
            execute(
                &mut proxy,
                &mut store,
                &key.to_string(),
                &"x".repeat(60_000),
            )
        });

        assert_eq!(
            (
                proxy.count(Counter::Tombstones) == 0,
                proxy.executions.len()
            ),
            (has_room, 20),
            "{format}"
        );
    }
}

/// A detached execution reserves memory for one response, here 210,000 bytes. The body of 200,000
/// and its compressed copy don't fit together, so the filter keeps the copy and inflates it again.
#[test]
fn the_first_client_of_a_detached_execution_gets_the_inflated_body() {
    // Half of the body compresses to almost nothing, and half not at all.
    let body = [vec![b'x'; 100_000], Rng::new(1).bytes(100_000)].concat();
    for (kind, is_sealed) in KINDS.into_iter().zip([false, true]) {
        let whole = kind.configuration(
            &settings("compact", is_sealed),
            &json!({"max_response_body_bytes": 210_000}),
        );
        let (mut proxy, mut store) = (
            Proxy::with_remote_store(&Memory::default(), &whole),
            ReferenceStore::default(),
        );

        let first = proxy.claim_from(&mut store, "b");
        proxy.finish_execution("201", &body);
        proxy.serve_from(&mut store);

        // The store has little more than the half that doesn't compress.
        assert!(response_in(&mut store).len() < 110_000);
        assert!(proxy.received[&first].body == body && retry(&mut proxy, &mut store).body == body);
        assert_eq!((proxy.runs(), proxy.gauge(Gauge::DetachedBytes)), (1, 0));
    }
}

#[test]
fn a_spilled_write_is_replayed_by_the_next_worker() {
    let (mut old, mut store) = (worker("compact", false), ReferenceStore::default());
    let id = old.claim_from(&mut store, "b");
    old.respond_with(id, 201, &[LOCATION], order());

    // The write doesn't reach Redis before its worker ends.
    let write = old.next_request().unwrap();
    old.answer(write.ticket, Answer::NotSent);
    old.end();
    assert_eq!(
        (old.count(Counter::OutboxSpilled), old.executions.len()),
        (1, 1)
    );

    let mut new = old.another();
    new.pass(SECOND);
    new.serve_from(&mut store);
    assert_eq!(retry(&mut new, &mut store).body, order().as_bytes());
}

/// A claim whose key, owner and fingerprint repeat `byte`.
pub fn claim_ref(byte: u8) -> ClaimRef {
    ClaimRef {
        key: StoreKey::from_bytes([byte; 32]),
        owner: Owner::from_bytes([byte; 16]),
        fingerprint: Fingerprint::from_bytes([byte; 32]),
        attempt: 1,
    }
}

/// Returns a response with this body, and its compressed write.
pub fn completion(body: &[u8]) -> (Vec<u8>, Write) {
    let mut encoder = ResponseEncoder::begin(201, [(&b"location"[..], &b"/7"[..])], None).unwrap();
    encoder.push(body);
    let response = encoder.finish();
    let compressed = compress(response.clone());
    assert!(compressed.len() < response.len());
    (
        response,
        Write::Complete {
            response: Rc::from(compressed),
            record_ttl: 60 * SECOND,
        },
    )
}

#[test]
fn an_embedded_store_takes_a_compressed_write() {
    let config = SharedDataConfig {
        namespace: None,
        max_records: 16,
        max_bytes: 1 << 20,
        when_full: WhenFull::Reject,
    };
    let mut store = SharedDataStore::open(FakeCas::default(), "n", &config, [0; 16]).unwrap();
    let (response, write) = completion(order().as_bytes());
    let now = Memory::default().now();

    assert_eq!(
        store.write(&claim_ref(1), &write, now),
        Ok(WriteReply::Applied)
    );

    // Another owner's claim gets the response inflated.
    let ClaimRef {
        key, fingerprint, ..
    } = claim_ref(1);
    let terms = ClaimTerms {
        owner: claim_ref(2).owner,
        fingerprint,
        lock_ttl: SECOND,
        record_ttl: SECOND,
        on_abandoned: OnAbandoned::Retain,
    };

    let reply = store.claim(
        &Claim {
            key,
            terms,
            provenance: Rc::default(),
            mark: None,
        },
        now,
    );
    assert_eq!(
        reply,
        Ok(ClaimReply::Completed {
            fingerprint,
            response
        })
    );
}

#[test]
fn a_full_spill_inflates_only_its_first_responses_for_their_tombstones() {
    const MAX_INFLATED_RESPONSES: usize = 64;

    let config = load(configuration(&json!({}), &json!({})).to_string().as_bytes()).unwrap();
    let (_, write) = completion(&[vec![b'x'; 20_000], Rng::new(1).bytes(20_000)].concat());
    let mut of_old_worker = Outbox::new(64 << 20);
    let mut of_next_worker = Outbox::new(64 << 20);
    let now = Memory::default().now();

    // A hundred results wait, of which none fits a spill of 10,000 bytes.
    for byte in 0..100 {
        of_old_worker.push(
            claim_ref(byte),
            write.clone(),
            &config.rules[0],
            now,
            &mut |_| {},
        );
    }

    let spill = of_old_worker.spill(&[], 10_000, now);
    of_next_worker.adopt(&spill.bytes, now, &mut |_| {});
    // Only a response that was inflated leaves its one header in its tombstone.
    let mut by_header_count = [0; 2];
    while let Some((_, _, Write::Complete { response, .. })) = of_next_worker.take_due(now) {
        let tombstone = StoredResponse::decode(&response).unwrap();
        assert_eq!((tombstone.status, tombstone.body), (201, None));
        by_header_count[tombstone.headers.len()] += 1;
    }
    assert_eq!(
        by_header_count,
        [100 - MAX_INFLATED_RESPONSES, MAX_INFLATED_RESPONSES]
    );
}

/// A record that is taken over may be a hash. Earlier versions of the filter read hashes, but can't
/// inflate a response.
#[test]
fn the_response_of_a_takeover_is_not_compressed() {
    let rule = json!({"on_abandoned": "takeover"});
    let whole = configuration(&settings("compact", false), &rule);
    let mut crashed = Proxy::with_remote_store(&Memory::default(), &whole);
    let mut store = ReferenceStore::default();
    crashed.claim_from(&mut store, "b");

    // Two leases later, a worker that has seen no outage of the store takes over.
    let mut next = crashed.another();
    next.memory.pass(120 * SECOND);
    next.memory.know_store();
    next.worker.on_tick();
    execute(&mut next, &mut store, "k", &order());

    assert_eq!(
        (next.count(Counter::Takeovers), next.executions.len()),
        (1, 1)
    );
    assert_eq!(
        StoredResponse::decode(response_in(&mut store))
            .unwrap()
            .body,
        Some(order().as_bytes())
    );
}

/// The identity is the owner and the fingerprint. Every command has them as hexadecimal digits.
#[test]
fn only_a_compact_writer_sends_its_identity_as_bytes() {
    for (format, is_sent) in [("compact", true), ("hash", false)] {
        let (mut proxy, mut redis) = on_redis(json!({"format": format}), json!({}));
        assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");
        proxy.respond(proxy.executions[0], 201, "kept");

        let (_, commands) = redis.take(&mut proxy).unwrap();
        // In the completion, they are words 6 and 7. A compact writer repeats them as its last
        // word.
        let words = crate::redis::words_of_each(&commands).pop().unwrap();
        let digits = idempotency::request::key::hex(words.last().unwrap());
        assert_eq!(
            digits.as_bytes() == [words[6], words[7]].concat(),
            is_sent,
            "{format}"
        );
    }
}
