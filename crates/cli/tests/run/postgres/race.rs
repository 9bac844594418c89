//! Two instances get each key at the same time, while their PostgreSQL crashes.

use std::cell::Cell;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use testkit::cli::{Running, url};
use testkit::{
    Client, FakeService, PATIENCE, Postgres, Protocol, Request, Response, all_at_once, new_payment,
    poll_until,
};

const KEYS: usize = 10_000;
const CRASHES: usize = 3;
/// Each pair has one client for each instance.
const CLIENT_PAIRS: usize = 64;

/// Retries until the answer is neither 503 nor 409.
/// Counts each 503 in `refusals`.
async fn decided(client: &mut Client, request: &Request, refusals: &Cell<usize>) -> Response {
    let (began, mut pause) = (Instant::now(), Duration::from_millis(50));
    loop {
        let answer = client.send(request).await.unwrap();
        if ![409, 503].contains(&answer.status) {
            return answer;
        }
        refusals.set(refusals.get() + usize::from(answer.status == 503));
        assert!(began.elapsed() < PATIENCE * 2, "{answer:?}");
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(Duration::from_secs(1));
    }
}

/// How often the service has run each key.
fn executions_by_key(service: &FakeService) -> HashMap<Vec<u8>, usize> {
    let mut runs = HashMap::<Vec<u8>, usize>::new();
    for seen in service.requests() {
        *runs.entry(seen.key().unwrap().to_vec()).or_default() += 1;
    }
    runs
}

#[tokio::test(flavor = "multi_thread")]
async fn two_instances_run_each_of_10_000_raced_keys_once_while_postgres_crashes() {
    let (service, mut postgres) = (FakeService::start().await, Postgres::start());
    let (upstream, store) = (url(&service), postgres.url());
    let arguments = ["--store", &store, "--scope", "shared"];
    let instances = all_at_once([(); 2].map(|()| Running::start(&upstream, &arguments))).await;

    let (begun, refusals) = (Cell::new(0), Cell::new(0));
    // One pair of clients sends each new key to both instances. One must run it, and the other
    // replay that.
    let race = async || {
        let mut one = Client::connect(instances[0].addr, Protocol::Http1).await;
        let mut other = Client::connect(instances[1].addr, Protocol::Http1).await;
        while begun.get() < KEYS {
            begun.set(begun.get() + 1);
            let (_, request) = new_payment("/pay");
            let (a, b) = tokio::join!(
                decided(&mut one, &request, &refusals),
                decided(&mut other, &request, &refusals)
            );
            assert!(
                a.ran() && b.replays(&a) || b.ran() && a.replays(&b),
                "{a:?} {b:?}"
            );
        }
    };

    // The crashes come after a quarter, a half and three quarters of the keys.
    let crashes = async {
        for crash in 1..=CRASHES {
            let is_due = async || (begun.get() >= KEYS * crash / (CRASHES + 1)).then_some(());
            poll_until(PATIENCE * 5, "the next crash is due", is_due).await;
            postgres = tokio::task::spawn_blocking(move || {
                postgres.restart();
                postgres
            })
            .await
            .unwrap();
        }
        postgres
    };
    let (_, _postgres) = tokio::join!(all_at_once((0..CLIENT_PAIRS).map(|_| race())), crashes);

    let runs = executions_by_key(&service);
    println!(
        "{} keys, {} executions, {} answers with 503",
        runs.len(),
        runs.values().sum::<usize>(),
        refusals.get()
    );
    assert_eq!((runs.len(), runs.values().max()), (KEYS, Some(&1)));
    assert!(
        refusals.get() >= CRASHES,
        "fewer answers with 503 than crashes"
    );
}
