//! The filter's VM crashes: a key is blocked for one lease at most, and no other key is affected.
//!
//! The build with test hooks crashes on a request or response with the header `TRAP`. Each worker
//! has its own VM, which Envoy then loads anew. After the lease, a retry below `/takeover` runs
//! again, and one below `/retain` gets 424.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::failures::guarantees::{attempts, leases};

use testkit::*;

const LEASE: Duration = Duration::from_millis(1500);
/// A request that stays unanswered for this long after the others counts as hanging.
const SILENCE: Duration = Duration::from_secs(2);
const TRAP: (&str, &str) = ("x-test-fault", "trap");

async fn trapping_envoy() -> (Envoy, FakeService) {
    Envoy::builder()
        .workers(4)
        .wasm(Wasm::TestHooks)
        .plugin(leases("1500ms"))
        .with_service()
        .await
}

/// The reloads of the VM so far.
async fn reloads(envoy: &Envoy) -> u64 {
    let stats = envoy.stats("wasm.").await;
    stats
        .iter()
        .filter(|(name, _)| name.ends_with("vm_reload_success"))
        .map(|(_, count)| count)
        .sum()
}

/// How many injected traps Envoy has logged.
pub fn traps(envoy: &Envoy) -> usize {
    envoy.log_text().matches("test fault: trap").count()
}

/// Waits until all trapped VMs have reloaded, which Envoy does on a request after a back-off.
async fn all_alive(envoy: &Envoy) {
    eventually("every VM loaded anew", async || {
        // Eight new connections are likely to reach each of the four workers.
        let probes = vec![Request::get("/uncovered"); 8];
        let answers = burst(envoy.addr(), Protocol::Http1, probes).await;
        assert!(
            answers
                .iter()
                .all(|answer| matches!(answer, Ok(answer) if [200, 503].contains(&answer.status)))
        );
        reloads(envoy).await as usize == traps(envoy)
    })
    .await;
}

/// Retries on new connections until the filter or the upstream responds. Envoy returns its own 503
/// while a VM reloads.
async fn ask(envoy: &Envoy, proto: Protocol, request: &Request) -> Response {
    poll_until(PATIENCE, "an answer from a living VM", async || {
        let answer = send_once(envoy.addr(), proto, request).await.unwrap();
        (answer.status != 503).then_some(answer)
    })
    .await
}

#[derive(Clone, Copy, Debug)]
enum Crash {
    /// The claim is made, nothing was forwarded.
    BeforeForwarding,
    /// The upstream has run, nothing is stored.
    AtTheResponse,
}

/// Retries get 409 during the lease. Six refusals are enough, and two are required. The retries
/// stop after three quarters of the lease, so that none arrives after its end.
async fn assert_refused_within_the_lease(
    envoy: &Envoy,
    proto: Protocol,
    request: &Request,
    claimed: Instant,
    what: &str,
) {
    let mut refused = 0;
    while refused < 6 && claimed.elapsed() < LEASE * 3 / 4 {
        let answer = send_once(envoy.addr(), proto, request).await.unwrap();
        // Envoy answers by itself while the worker's VM is down.
        if answer.problem_type().is_none() {
            assert_eq!(answer.status, 503, "{what}: {answer:?}");
            continue;
        }
        assert_eq!(
            (answer.status, answer.problem_type().as_deref()),
            (409, Some("in-flight")),
            "{what}"
        );
        refused += 1;
    }
    assert!(
        refused >= 2,
        "{what}: only {refused} refusals within the lease"
    );
}

/// After the lease, a rule that retains the key refuses every retry.
fn assert_abandoned(answers: [Response; 2], what: &str) {
    for answer in answers {
        assert_eq!(
            answer.kind(),
            refusal(424, "abandoned"),
            "{what}: {answer:?}"
        );
        assert_eq!(answer.header("retry-after"), None, "{what}");
    }
}

/// Crashes between claim and completion, and checks the key's responses until it settles.
async fn crash_and_heal(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    crash: Crash,
    path: &str,
) {
    let what = format!("{proto:?} {crash:?} {path}");
    let key = unique_key();
    let request = Request::post(path).key(&key);
    // `ran` is how often the service has run when the VM traps.
    let (first, ran) = match crash {
        Crash::BeforeForwarding => (request.clone().header(TRAP.0, TRAP.1), 0),
        Crash::AtTheResponse => (request.clone(), 1),
    };

    all_alive(envoy).await;
    let before = traps(envoy);
    let claimed = Instant::now();
    let crashed = Client::connect(envoy.addr(), proto)
        .await
        .start(&first)
        .await
        .unwrap();
    eventually("the trap", async || traps(envoy) == before + 1).await;
    assert_eq!(service.executions_of(&key), ran, "{what}");

    // No worker executes the key during the lease.
    assert_refused_within_the_lease(envoy, proto, &request, claimed, &what).await;
    assert_eq!(service.executions_of(&key), ran, "{what}");

    // The refusals end with the lease, and not before. The upper bound allows for a busy machine.
    let healed = poll_until(PATIENCE, "the lease to run out", async || {
        let answer = ask(envoy, proto, &request).await;
        (answer.problem_type().as_deref() != Some("in-flight")).then_some(answer)
    })
    .await;
    assert!(
        claimed.elapsed() >= LEASE,
        "{what}: healed after {:?}",
        claimed.elapsed()
    );
    assert!(
        claimed.elapsed() < LEASE * 4,
        "{what}: healed after {:?}",
        claimed.elapsed()
    );

    // The crashed request gets no response, or a bare 503.
    let crashed = tokio::time::timeout(Duration::from_millis(50), crashed.finish()).await;
    assert!(
        !matches!(&crashed, Ok(Ok(answer)) if answer.status != 503),
        "{what}: {crashed:?}"
    );

    // The rule now decides: `/retain` refuses for good, and `/takeover` runs once more.
    let again = ask(envoy, proto, &request).await;
    if path.starts_with("/retain") {
        assert_abandoned([healed, again], &what);
        assert_eq!(service.executions_of(&key), ran, "{what}");
        return;
    }

    assert_eq!(
        (healed.status, healed.header("idempotent-replayed")),
        (200, None),
        "{what}: {healed:?}"
    );
    assert_eq!(service.executions_of(&key), ran + 1, "{what}");
    // The service is told that the takeover is attempt 2. A first attempt has no such header.
    let expected = vec![None; ran].into_iter().chain([Some("2".to_owned())]);
    assert_eq!(
        attempts(service, &key),
        expected.collect::<Vec<_>>(),
        "{what}"
    );
    assert!(again.replays(&healed), "{what}: {again:?}");
    assert_eq!(service.executions_of(&key), ran + 1, "{what}");
}

/// Open connections of the main listener by worker.
async fn connections_by_worker(envoy: &Envoy) -> BTreeMap<String, u64> {
    let stats = envoy.stats("listener.main.worker_").await;
    stats
        .into_iter()
        .filter(|(name, _)| name.ends_with(".downstream_cx_active"))
        .collect()
}

/// The response to each request, or `None` if it hangs or breaks. It waits until as many requests
/// as `survivors` have got 200, and then `SILENCE` for the others.
async fn answers_of(held: Vec<Pending>, survivors: usize) -> Vec<Option<Response>> {
    let answered = &AtomicUsize::new(0);
    let give_up = async || {
        eventually("the survivors' responses", async || {
            answered.load(Ordering::Relaxed) >= survivors
        })
        .await;
        tokio::time::sleep(SILENCE).await;
    };
    let answers = held.into_iter().map(async |pending| {
        let answer = tokio::select! {
            answer = pending.finish() => answer.ok()?,
            () = give_up() => return None,
        };
        answered.fetch_add(usize::from(answer.status == 200), Ordering::Relaxed);
        Some(answer)
    });
    all_at_once(answers).await
}

/// `HOST=native` skips these tests. With the native module:
///
/// - A bug costs one request, not one worker's VM; it is counted as `panics`.
mod wasm_only {
    use super::*;

    /// How many payments are running when a worker's VM traps.
    const HELD: usize = 12;

    /// Traps the VM of one worker, and returns that worker's key in `before`, which has the open
    /// connections of each worker. It also returns the connection of the fault, so that it stays
    /// open.
    async fn trap_a_worker(
        envoy: &Envoy,
        proto: Protocol,
        before: &BTreeMap<String, u64>,
    ) -> (String, Client) {
        // The worker that gains a connection is the one that will get the fault.
        let mut victim = Client::connect(envoy.addr(), proto).await;
        let after = poll_until(PATIENCE, "the connection's worker", async || {
            let after = connections_by_worker(envoy).await;
            (after.values().sum::<u64>() == before.values().sum::<u64>() + 1).then_some(after)
        })
        .await;
        let trapped = before
            .keys()
            .find(|name| before[*name] < after[*name])
            .expect("a worker");

        let traps_before = traps(envoy);
        let fault = Request::post("/retain/victim")
            .key(unique_key())
            .header(TRAP.0, TRAP.1);
        let answer = victim.send_within(&fault, Duration::from_secs(1)).await;
        assert!(
            !matches!(&answer, Ok(answer) if answer.status != 503),
            "{answer:?}"
        );
        eventually("the trap", async || traps(envoy) > traps_before).await;

        (trapped.clone(), victim)
    }

    /// After a crash, the key is blocked only until the lease ends, not until the record expires.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_crash_between_claim_and_completion_heals_after_the_lease() {
        let (envoy, service) = trapping_envoy().await;
        for path in ["/takeover", "/retain"] {
            let first_traps = |_: Seen, nth| async move {
                let reply = Reply::echo(200);
                if nth == 1 {
                    reply.header(TRAP.0, TRAP.1)
                } else {
                    reply
                }
            };
            service.on(&format!("{path}/response"), Behaviour::func(first_traps));
        }

        // One crash after the other: two at the same time could be in the same VM.
        for (proto, crash, path) in [
            (Protocol::Http1, Crash::AtTheResponse, "/takeover/response"),
            (Protocol::Http2, Crash::AtTheResponse, "/retain/response"),
            (
                Protocol::Http2,
                Crash::BeforeForwarding,
                "/takeover/request",
            ),
            (Protocol::Http1, Crash::BeforeForwarding, "/retain/request"),
        ] {
            crash_and_heal(&envoy, &service, proto, crash, path).await;
        }

        assert!(envoy.workers_that_served().await >= 2);
        all_alive(&envoy).await;
        // Four crashes: two keys were taken over, and the other two were refused twice each.
        assert_eq!((traps(&envoy), reloads(&envoy).await), (4, 4));
        assert_eq!(envoy.metric("takeovers").await, 2);
        assert!(envoy.metric("failed_replies").await >= 4);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_trap_on_one_worker_leaves_the_others_and_every_record_alone() {
        let (envoy, service) = trapping_envoy().await;
        for proto in Protocol::BOTH {
            all_alive(&envoy).await;
            // One payment is complete, and twelve are running on several workers.
            let path = format!("/takeover/{proto:?}");
            let barrier = service.hold(&path);
            let done = Request::post("/retain/done").key(unique_key()).body("done");
            let first = ask(&envoy, proto, &done).await;
            assert_eq!(first.status, 200);

            let keys: Vec<String> = (0..HELD).map(|_| unique_key()).collect();
            let mut held = Vec::new();
            for key in &keys {
                held.push(begin(&envoy, proto, &Request::post(&path).key(key)).await);
            }
            barrier.wait_arrived(HELD, PATIENCE).await;
            let before = connections_by_worker(&envoy).await;
            assert!(
                before.values().filter(|count| **count > 0).count() >= 2,
                "{before:?}"
            );
            assert_eq!(before.values().sum::<u64>(), HELD as u64);

            let (trapped, _connection) = trap_a_worker(&envoy, proto, &before).await;

            // Only the payments on the trapped worker are lost.
            barrier.open();
            let survivors = HELD - before[&trapped] as usize;
            let answers = answers_of(held, survivors).await;

            let mut finished = Vec::new();
            for (key, answer) in keys.iter().zip(answers) {
                match answer {
                    Some(answer) if answer.status == 200 => finished.push((key, answer)),
                    // With its VM gone, the request hangs or Envoy fails it.
                    Some(answer) => assert_eq!(answer.status, 503, "{answer:?}"),
                    None => {}
                }
            }
            assert_eq!(
                finished.len(),
                survivors,
                "{proto:?}: {before:?}, {trapped} trapped"
            );

            // Earlier records and those of other workers survive.
            for (key, answer) in finished {
                let replay = ask(&envoy, proto, &Request::post(&path).key(key)).await;
                assert!(replay.replays(&answer), "{replay:?}");
                assert_eq!(service.executions_of(key), 1);
            }
            let replay = ask(&envoy, proto, &done).await;
            assert!(replay.replays(&first), "{replay:?}");
            assert_eq!(
                service.executions_of(done.value("idempotency-key").unwrap()),
                1
            );
        }

        assert!(envoy.workers_that_served().await >= 2);
    }

    /// The body reader runs in a separate VM here. It reports each body to a queue that the filter
    /// owns. After a trap, Envoy delivers such a report to the new VM, under the ID that the
    /// queue's owner had in the old VM. In the new VM, a running payment has that ID, and must not
    /// be affected.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_upload_from_before_a_trap_does_no_harm_to_the_next_vm() {
        let filter = |name: &str| {
            let plugin = json!({"store": {"shared_data": {}}, "rules": [rule_for(name, json!({"lock_ttl": "4s"}))]});
            FilterSpec {
                vm_id: Some("filters".to_owned()),
                wasm: Wasm::TestHooks,
                // With this short back-off, the first request after the trap reloads both filters.
                // Its stream then gets the ID to which the old report is addressed.
                patch: json!({"reload_config": {"backoff": {"base_interval": "0.002s"}}}),
                ..FilterSpec::new(name, plugin)
            }
        };

        let [pay, upload] = ["pay", "upload"].map(filter);
        let is_apart = true;
        let filters = [
            pay.reader(is_apart),
            pay.behind_reader(),
            upload.behind_reader(),
        ]
        .map(|filter| filter.to_json());
        let builder = Envoy::builder()
            .workers(1)
            .without_filter()
            .filters_before(filters.to_vec());
        let (envoy, service) = builder.with_service().await;

        // An upload begins, and then a request traps the VM. Envoy handles the streams of one
        // connection in their order.
        let client = H2::connect(envoy.addr()).await.unwrap();
        let mut upload = client.open(&new_payment("/upload").1, true).await.unwrap();
        let _trapping = client
            .open(
                &Request::post("/pay").key("trap").header(TRAP.0, TRAP.1),
                false,
            )
            .await
            .unwrap();
        eventually("the trap", async || traps(&envoy) == 1).await;

        // The payment is the new VM's first request.
        let barrier = Barrier::new();
        service.on("/pay", Behaviour::first_waits(&barrier));
        let (key, request) = new_payment("/pay");
        let _running = begin(&envoy, Protocol::Http2, &request).await;
        barrier.wait_arrived(1, PATIENCE).await;

        // The upload from before the trap ends while the payment runs.
        upload.send_data(b"amount=1", true).await.unwrap();
        // A later stream's response shows that Envoy has handled the upload's end.
        client.send(&Request::get("/other")).await.unwrap();
        barrier.open();

        let retry = poll_until(PATIENCE, "the payment's end", async || {
            Some(ask(&envoy, Protocol::Http2, &request).await).filter(|answer| answer.status != 409)
        })
        .await;
        assert_eq!(
            (service.executions_of(&key), retry.is_replay()),
            (1, true),
            "{retry:?}"
        );
        assert!(!envoy.log_contains("panicked at"));
    }
}
