//! `protect`: stored responses are sealed (encrypted), fingerprints are keyed, and the encryption
//! keys can change without a second execution.

use idempotency::metrics::Counter;
use idempotency::record::RecordState;
use idempotency::store::Write;
use idempotency::store::redis::Operation;
use serde_json::{Value, json};
use simulation::fake_cas::FakeCas;
use simulation::proxy::{Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::{SECOND, configuration};

const SECRET: &[u8] = b"card 4111 1111 1111 1111";
const LOCATION: &str = "/payments/secret-7";

/// The section `protect` with the encryption keys of these IDs. The simulated Envoy has a secret in
/// each of the variables. Without `seal_with`, a worker reads sealed records and writes plain ones.
fn protect(keys: &[&str], seal_with: Option<&str>) -> Value {
    let keys: Vec<_> = keys
        .iter()
        .map(|id| json!({"id": id, "env": format!("KEY_{id}")}))
        .collect();
    let mut protect = json!({"keys": keys, "hash_key_env": "KEY_hash"});
    if let Some(id) = seal_with {
        protect["seal_with"] = json!(id);
    }
    json!({"protect": protect})
}

fn sealing() -> Value {
    configuration(&protect(&["1"], Some("1")), &json!({}))
}

trait Payments {
    /// Runs a payment whose response has [`SECRET`] and [`LOCATION`].
    fn pay(&mut self, key: &str);
    /// Asserts that the payment's retry gets both back.
    fn assert_replayed(&mut self, key: &str);
}

impl Payments for Proxy {
    fn pay(&mut self, key: &str) {
        let id = self.post(key, "amount=1");
        assert_eq!(self.outcome(id), "forwarded", "{key}");
        self.respond_with(id, 201, &[("location", LOCATION)], SECRET);
    }

    fn assert_replayed(&mut self, key: &str) {
        let retry = self.post(key, "amount=1");
        let response = &self.received[&retry];
        assert_eq!(
            (response.status, response.line("location")),
            (201, Some(LOCATION)),
            "{key}"
        );
        assert_eq!(response.body, SECRET);
        assert_eq!(response.line("idempotent-replayed"), Some("true"));
    }
}

/// Whether `bytes` contain the response's body or its location.
fn shows(bytes: &[u8]) -> bool {
    [SECRET, LOCATION.as_bytes()]
        .iter()
        .any(|secret| bytes.windows(secret.len()).any(|part| part == *secret))
}

fn shared_data_shows(cas: &FakeCas) -> bool {
    cas.names()
        .iter()
        .any(|name| shows(&cas.get(name).unwrap()))
}

#[test]
fn shared_data_has_no_byte_of_a_response_and_a_retry_gets_all_of_it() {
    for (configuration, is_shown) in [
        (sealing(), false),
        (configuration(&json!({}), &json!({})), true),
    ] {
        let mut proxy = Proxy::new(&Memory::default(), &configuration);
        proxy.pay("k");
        assert_eq!(shared_data_shows(proxy.shared_data()), is_shown);
        proxy.assert_replayed("k");
        assert_eq!(
            (proxy.retry("amount=2").as_str(), proxy.executions.len()),
            ("422 mismatch", 1)
        );
    }
}

/// Failed writes wait in the outbox, and spill to shared data when the worker stops.
#[test]
fn neither_the_outbox_nor_its_spill_has_a_byte_of_a_response() {
    let mut old = Proxy::with_remote_store(&Memory::default(), &sealing());
    let mut store = ReferenceStore::default();

    let id = old.post("k", "amount=1");
    old.answer_from(&mut store);
    old.respond_with(id, 201, &[("location", LOCATION)], SECRET);
    let request = old.next_request().unwrap();
    let Operation::Write(_, Write::Complete { response, .. }) = &request.operation else {
        panic!("{request:?}")
    };
    assert!(response.len() > SECRET.len() && !shows(response));

    // The write fails and the worker ends, which moves the write into shared data.
    old.answer(request.ticket, idempotency::store::redis::Answer::NotSent);
    old.end();
    assert_eq!(old.count(Counter::OutboxSpilled), 1);
    assert!(
        old.shared_data().bytes() > SECRET.len() as u64 && !shared_data_shows(old.shared_data())
    );

    // The successor finishes the write.
    let mut new = old.another();
    new.pass(SECOND);
    new.answer_from(&mut store);
    let retry = new.post("k", "amount=1");
    new.answer_from(&mut store);
    assert_eq!(new.received[&retry].body, SECRET);
}

#[test]
fn a_record_that_was_moved_to_another_key_is_not_replayed_and_nothing_runs_again() {
    let mut proxy = Proxy::with_remote_store(&Memory::default(), &sealing());
    let mut store = ReferenceStore::default();
    let send = |proxy: &mut Proxy, store: &mut ReferenceStore, account: &str| {
        let id = proxy.send(&Request::post("k", "amount=1").with("x-account-id", account));
        proxy.answer_from(store);
        id
    };

    for account in ["alice", "mallory"] {
        let id = send(&mut proxy, &mut store, account);
        proxy.respond(id, 201, account);
        proxy.answer_from(&mut store);
    }

    // Someone with access to the store swaps the two responses.
    let [one, other] = store.0.values_mut().collect::<Vec<_>>().try_into().unwrap();
    std::mem::swap(&mut one.state, &mut other.state);
    assert!(matches!(one.state, RecordState::Completed { .. }));

    for account in ["alice", "mallory"] {
        let retry = send(&mut proxy, &mut store, account);
        assert_eq!(proxy.outcome(retry), "409 response-not-kept");
    }
    assert_eq!(
        (proxy.count(Counter::Unreadable), proxy.executions.len()),
        (2, 2)
    );
    assert_eq!(proxy.host().warnings.len(), 1);
}

/// Follows the documented steps of a key change, with one worker for each step and one store for
/// all.
#[test]
fn keys_are_introduced_changed_and_dropped_and_no_request_runs_twice() {
    let memory = Memory::default();
    let steps = [
        json!({}),
        // Key 1 is first made known, and then used.
        protect(&["1"], None),
        protect(&["1"], Some("1")),
        // Key 2 replaces it in the same two steps.
        protect(&["1", "2"], Some("1")),
        protect(&["1", "2"], Some("2")),
        // Sealing is turned off, while the old records stay readable.
        protect(&["1", "2"], None),
    ];
    let workers = steps.map(|step| configuration(&step, &json!({})));
    let mut workers = workers.map(|configuration| Proxy::new(&memory, &configuration));

    let mut keys: Vec<String> = Vec::new();
    // A step's worker and its predecessor take turns, as in a rolling update.
    for new in 1..workers.len() {
        let old = new - 1;
        for (turn, worker) in [old, new, old, new].into_iter().enumerate() {
            let key = format!("{new}-{turn}");
            workers[worker].pay(&key);
            keys.push(key);
            for key in &keys {
                workers[new].assert_replayed(key);
            }
            // A rolling update requires the previous step to read this step's records.
            workers[old].assert_replayed(keys.last().unwrap());
        }
    }

    // The payment `3-0` was sealed with key 1. A worker that has only key 2 cannot replay it, and
    // does not run it again.
    let mut last = Proxy::new(
        &memory,
        &configuration(&protect(&["2"], Some("2")), &json!({})),
    );
    let retry = last.post("3-0", "amount=1");
    assert_eq!(
        (last.outcome(retry).as_str(), last.executions.len()),
        ("409 response-not-kept", 0)
    );
    assert_eq!(last.count(Counter::Unreadable), 1);
}

/// A takeover works after `protect` is turned on. After it is turned off, the worker lacks the key
/// of the stored fingerprint, so the retry gets 422.
#[test]
fn what_was_abandoned_before_a_change_is_taken_over_after_it() {
    let memory = Memory::default();
    let rule = json!({"on_abandoned": "takeover"});
    let plain = configuration(&json!({}), &rule);
    let sealed = configuration(&protect(&["1"], Some("1")), &rule);
    for (key, before, after, expected) in [
        ("turned-on", &plain, &sealed, "forwarded"),
        ("turned-off", &sealed, &plain, "422 mismatch"),
    ] {
        let mut crashed = Proxy::new(&memory, before);
        crashed.post(key, "amount=1");
        // The worker crashes, and its lease of 60 s ends.
        drop(crashed);
        memory.pass(SECOND * 61);

        let mut successor = Proxy::new(&memory, after);
        let retry = successor.post(key, "amount=1");
        assert_eq!(successor.outcome(retry), expected);
    }
}

#[test]
fn no_changed_bit_of_a_sealed_response_is_replayed() {
    let (mut proxy, mut store) = (
        Proxy::with_remote_store(&Memory::default(), &sealing()),
        ReferenceStore::default(),
    );
    let id = proxy.claim_from(&mut store, "amount=1");
    proxy.respond_with(id, 201, &[("location", LOCATION)], SECRET);
    proxy.answer_from(&mut store);

    let RecordState::Completed { response: sealed } =
        store.0.values().next().unwrap().state.clone()
    else {
        panic!("the response is stored")
    };

    for (at, bit) in (0..sealed.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let mut changed = sealed.to_vec();
        changed[at] ^= 1 << bit;
        store.0.values_mut().next().unwrap().state = RecordState::Completed { response: changed };
        let retry = proxy.claim_from(&mut store, "amount=1");
        // The first byte is the version, and a later version may be able to read the record.
        let expected = if at == 0 {
            "503 store-unavailable"
        } else {
            "409 response-not-kept"
        };
        assert_eq!(proxy.outcome(retry), expected, "bit {bit} of byte {at}");
    }

    assert_eq!(proxy.executions.len(), 1);
}
