//! The store contract, through the compiled filter: the same list of cases as natively, and real
//! races.
//!
//! The contract is the suite of cases that every store must pass. Here the store is the embedded
//! table, in an Envoy with four workers. A test build of the module acts as a driver: it takes one
//! operation as JSON, with the table's limits and the time, and returns the store's reply.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use idempotency::request::key::StoreKey;
use idempotency::store::redis::Operation;
use idempotency::store::{Claim, ClaimRef, ClaimReply, StoreError, Write, WriteReply};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use simulation::contract::suite;
use tokio::runtime::Handle;

use testkit::*;

/// The filter as a store driver: one operation for each POST.
async fn driver() -> Envoy {
    Envoy::builder()
        .workers(4)
        .wasm(Wasm::TestHooks)
        .plugin(json!({"test_role": "store_driver"}))
        .start()
        .await
}

/// A blocking connection to the driver, because the suite is synchronous.
struct Wire {
    client: Client,
    runtime: Handle,
}

impl Wire {
    fn connect(addr: SocketAddr) -> Self {
        let runtime = Handle::current();
        let client = runtime.block_on(Client::connect(addr, Protocol::Http1));
        Self { client, runtime }
    }

    fn call<T: DeserializeOwned>(&mut self, operation: &Value) -> T {
        let answer = self
            .runtime
            .block_on(self.client.send(&Request::post("/").json(operation)))
            .expect("the driver answers");
        assert_eq!(answer.status, 200, "{answer:?}");
        serde_json::from_slice(&answer.body).expect("a reply")
    }
}

/// Rotates operations over connections to reach different workers.
struct Driven {
    wires: Vec<Wire>,
    now_ms: u64,
}

impl Driven {
    fn call<T: DeserializeOwned>(&mut self, kind: &str, arguments: Value) -> T {
        let operation = json!({"max_records": 1_000, "max_bytes": 64 << 20, "now_ms": self.now_ms, kind: arguments});
        self.wires.rotate_left(1);
        self.wires[0].call(&operation)
    }
}

impl suite::Subject for Driven {
    fn claim(&mut self, claim: &Claim) -> Result<ClaimReply, StoreError> {
        self.call("claim", json!(claim))
    }

    fn write(&mut self, hold: &ClaimRef, write: &Write) -> Result<WriteReply, StoreError> {
        self.call("write", json!([hold, write]))
    }

    fn advance(&mut self, by: Duration) {
        self.now_ms += u64::try_from(by.as_millis()).unwrap();
    }
}

/// Callers of each key, on a connection each.
const CALLERS: usize = 8;
const KEYS: usize = 500;

/// Sends `operation(key, caller)` for every key and caller, all callers of a key at the same time,
/// two keys at once; the replies by key, then by caller.
fn fire<T>(addr: SocketAddr, operation: impl Fn(usize, usize) -> Operation + Sync) -> Vec<Vec<T>>
where
    T: DeserializeOwned + Clone + Send,
{
    let gate = std::sync::Barrier::new(2 * CALLERS);
    let (gate, operation) = (&gate, &operation);
    // There are two lanes of callers: one for the even keys, and one for the odd. This returns the
    // work of one caller's thread.
    let lane = |lane: usize, caller: usize| {
        let mut wire = Wire::connect(addr);
        move || {
            let calls = (lane..KEYS).step_by(2).map(|key| {
                let (kind, arguments) = match operation(key, caller) {
                    Operation::Claim(claim) => ("claim", json!(claim)),
                    Operation::Write(hold, write) => ("write", json!([hold, write])),
                    other @ (Operation::Probe(..) | Operation::Mark(..) | Operation::LookUp(..)) => panic!("{other:?}"),
                };
                // A small table, so that claims of different keys meet in its buckets too.
                let operation =
                    json!({"max_records": KEYS, "max_bytes": 8 << 20, "now_ms": 1_000_000, kind: arguments});
                gate.wait();
                // A failing thread must still reach the gate, or the others would hang.
                std::panic::catch_unwind(AssertUnwindSafe(|| {
                    wire.call::<Result<T, StoreError>>(&operation).unwrap()
                }))
            });
            calls.collect::<Vec<std::thread::Result<T>>>()
        }
    };

    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..2 * CALLERS)
            .map(|number| scope.spawn(lane(number / CALLERS, number % CALLERS)))
            .collect();
        let replies = threads
            .into_iter()
            .map(|thread| thread.join().expect("a caller"));
        let replies: Vec<Vec<T>> = replies
            .map(|calls| {
                calls
                    .into_iter()
                    .map(|reply| reply.expect("an answer"))
                    .collect()
            })
            .collect();

        // The replies are by thread, and are regrouped by key.
        let of_key = |key: usize| {
            let lane = key % 2 * CALLERS;
            replies[lane..lane + CALLERS]
                .iter()
                .map(|replies| replies[key / 2].clone())
                .collect()
        };
        (0..KEYS).map(of_key).collect()
    })
}

/// The one caller of each key that got `claimed`; all others must have found it in flight.
fn winners(replies: &[Vec<ClaimReply>]) -> Vec<usize> {
    let winner = |replies: &Vec<ClaimReply>| {
        let mut won =
            (0..CALLERS).filter(|caller| matches!(replies[*caller], ClaimReply::Claimed { .. }));
        let winner = won.next().unwrap_or_else(|| panic!("nobody: {replies:?}"));
        assert_eq!(won.next(), None, "{replies:?}");
        let lost = replies
            .iter()
            .filter(|reply| matches!(reply, ClaimReply::InFlight { .. }))
            .count();
        assert_eq!(lost, CALLERS - 1, "{replies:?}");
        winner
    };
    replies.iter().map(winner).collect()
}

/// A caller's claim on a key. Each caller is another owner in each round.
fn claim_of(key: usize, round: usize, caller: usize) -> ClaimRef {
    ClaimRef {
        // Random bytes spread the keys over the table as evenly as real keys are.
        key: StoreKey::from_bytes(Rng::new(key as u64).bytes(32).try_into().unwrap()),
        ..record::claim_ref(0, u8::try_from(round * CALLERS + caller).unwrap())
    }
}

/// All callers claim each key three times: when it is new, once released, and once completed.
fn race_in_three_rounds(addr: SocketAddr) {
    // In round 1, all callers claim each key.
    let first_winners = winners(&fire(addr, |key, caller| {
        record::claim(&claim_of(key, 1, caller))
    }));
    let different: std::collections::BTreeSet<_> = first_winners.iter().collect();
    assert!(different.len() >= 2, "no race at all: {first_winners:?}");

    // All callers release, but only the winner's release applies.
    let released = fire::<WriteReply>(addr, |key, caller| {
        Operation::Write(claim_of(key, 1, caller), Write::Release)
    });
    for (replies, winner) in released.iter().zip(&first_winners) {
        assert_eq!(replies[*winner], WriteReply::Applied, "{replies:?}");
    }

    // In round 2, each released key has one winner again.
    let second_winners = winners(&fire(addr, |key, caller| {
        record::claim(&claim_of(key, 2, caller))
    }));

    // The winners of both rounds complete at the same time: the first round's are stale.
    let response = record::response(b"done");
    let completed = fire::<WriteReply>(addr, |key, caller| {
        let (round, winner) = if caller % 2 == 0 {
            (1, first_winners[key])
        } else {
            (2, second_winners[key])
        };
        record::complete(&claim_of(key, round, winner), &response)
    });
    for replies in completed {
        assert_eq!(
            replies,
            [WriteReply::Stale, WriteReply::Applied].repeat(CALLERS / 2)
        );
    }

    // In round 3, every claim finds the response.
    let found = fire(addr, |key, caller| record::claim(&claim_of(key, 3, caller)));
    for reply in found.iter().flatten() {
        assert!(matches!(reply, ClaimReply::Completed { response: kept, .. } if *kept == response));
    }
}

/// `HOST=native` skips these tests. With the native module:
///
/// - The embedded store is a table of its own, which takes new limits at once.
mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_store_contract_holds_through_the_compiled_filter_on_every_worker() {
        let envoy = driver().await;
        let addr = envoy.addr();
        tokio::task::spawn_blocking(move || {
            // Twice on one table: a case relies on nothing that is in the store already.
            let mut subject = Driven {
                wires: (0..12).map(|_| Wire::connect(addr)).collect(),
                now_ms: 1_000_000,
            };
            suite::run_all(&mut subject);
            suite::run_all(&mut subject);
        })
        .await
        .unwrap();

        assert!(envoy.workers_that_served().await >= 2);
        assert_eq!(envoy.stat("http.main.downstream_rq_5xx").await, 0);
    }

    /// Envoy's shared data can't delete a name, so a released key must be won again in its old
    /// place. See `shared_data.cc` in proxy-wasm/proxy-wasm-cpp-host.
    #[tokio::test(flavor = "multi_thread")]
    async fn exactly_one_racing_claim_wins() {
        let envoy = driver().await;
        let addr = envoy.addr();
        tokio::task::spawn_blocking(move || race_in_three_rounds(addr))
            .await
            .unwrap();

        assert!(envoy.workers_that_served().await >= 2);
        assert_eq!(envoy.stat("http.main.downstream_rq_5xx").await, 0);
    }
}
