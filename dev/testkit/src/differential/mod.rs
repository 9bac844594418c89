//! Sends the same requests to a bootstrap before and after `--into`, and compares all that they do.
//!
//! Each case in [`case::FOLDER`] has a listener of its own, and so has each of some random
//! combinations. `MEANING_SEED=7` draws other combinations, and `MEANING_CASES=lua` takes only the
//! cases with that text in their name.

pub mod case;
mod client;
mod comparison;
mod facts;
mod forgery;
pub mod scenario;
mod services;
mod shared_fixture;
mod spans;
mod transport;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use serde_json::Value;

use self::case::catalogue;
use self::client::{Client, Exchange};
use self::comparison::Trial;
use self::facts::Records;
use self::scenario::scenarios;
use self::shared_fixture::SharedFixture;
use crate::envoy::binary_version;
use crate::{Envoy, Protocol, Request, Seen, eventually, send_once, unique_key};

const DEFAULT_SEED: u64 = 1;
const CONCURRENT_REQUESTS: usize = 8;
/// If the host were drawn twice, so many requests would hardly all get the same one both times.
const MIN_DRAWS: usize = 10;
const MAX_DRAWS: usize = 200;
/// A span that is missing after this time shows as a difference.
const SPAN_PATIENCE: Duration = Duration::from_secs(20);

/// Runs all cases, with `module` in the protected Envoy.
pub async fn assert_same_meaning(module: &Path) {
    let seed = std::env::var("MEANING_SEED").map_or(DEFAULT_SEED, |seed| seed.parse().unwrap());
    let wanted = std::env::var("MEANING_CASES").unwrap_or_default();
    println!("MEANING_SEED={seed}");

    let version = binary_version();
    let (mut cases, too_new): (Vec<_>, Vec<_>) = catalogue()
        .into_iter()
        .partition(|case| case.since_envoy <= version);
    for case in too_new {
        println!("this Envoy lacks the settings of `{}`", case.name);
    }

    cases.retain(|case| case.name.contains(&wanted));
    assert!(!cases.is_empty(), "no case has `{wanted}` in its name");

    let scenarios = scenarios(&cases, seed);
    let fixture = SharedFixture::start(&scenarios).await;
    let bootstrap = fixture.bootstrap(&scenarios);
    let mut trials = Vec::new();
    for scenario in &scenarios {
        trials.extend(scenario.probes().map(|probe| Trial {
            scenario,
            probe,
            before: Vec::new(),
            after: Vec::new(),
            unused_names: Vec::new(),
        }));
    }

    run_before(&fixture, bootstrap.clone(), &mut trials).await;
    let protected = fixture.protect(&bootstrap, &scenarios, module);
    run_after(&fixture, protected, &mut trials).await;

    let records = Records::read(&fixture);
    let failures: Vec<String> = trials
        .iter()
        .filter_map(|trial| trial.failure(&records))
        .collect();
    assert!(
        failures.is_empty(),
        "{}\n{} of {} requests differ with MEANING_SEED={seed}",
        failures.join("\n"),
        failures.len(),
        trials.len()
    );

    assert_no_payment_is_mirrored(&fixture, &trials);
}

async fn run_before(fixture: &SharedFixture, bootstrap: Value, trials: &mut [Trial<'_>]) {
    let envoy = Envoy::shipped(bootstrap).native(false).start().await;

    stream::iter(trials.iter_mut())
        .for_each_concurrent(CONCURRENT_REQUESTS, async |trial| {
            let client = Client::new(fixture, trial.scenario, trial.probe);
            trial.before = sample(fixture, &client, trial.scenario.draws_host()).await;
        })
        .await;

    wait_for_records(fixture, &envoy, trials).await;
}

async fn run_after(fixture: &SharedFixture, bootstrap: Value, trials: &mut [Trial<'_>]) {
    let listeners = bootstrap["static_resources"]["listeners"]
        .as_array()
        .unwrap();
    for trial in trials.iter_mut() {
        let listener = listeners
            .iter()
            .find(|listener| listener["name"] == trial.scenario.name);
        trial.unused_names = forgery::unused_names(listener.unwrap(), trial.probe);
    }

    let envoy = Envoy::shipped(bootstrap).native(false).start().await;

    stream::iter(trials.iter_mut())
        .for_each_concurrent(CONCURRENT_REQUESTS, async |trial| {
            let client = Client::new(fixture, trial.scenario, trial.probe);
            trial.after = sample(fixture, &client, trial.scenario.draws_host()).await;
            trial.after.extend(client.send_forgeries().await);

            if trial.probe.is_covered() {
                client.retry(&trial.after[0]).await;
            }
        })
        .await;

    wait_for_records(fixture, &envoy, trials).await;
}

/// Sends the request once. Where Envoy draws the host, it goes on until both hosts have run it.
async fn sample(fixture: &SharedFixture, client: &Client<'_>, draws_host: bool) -> Vec<Exchange> {
    let mut exchanges = vec![client.send().await];
    if !draws_host || fixture.services.host_of(&exchanges[0].key).is_none() {
        return exchanges;
    }

    let mut hosts = BTreeSet::new();
    while exchanges.len() < MIN_DRAWS || hosts.len() < 2 {
        assert!(exchanges.len() < MAX_DRAWS, "only {hosts:?} got requests");

        let exchange = client.send().await;
        hosts.extend(fixture.services.host_of(&exchange.key));
        exchanges.push(exchange);
    }

    exchanges
}

/// Waits until Envoy has written the lines and reported the spans of all requests so far.
async fn wait_for_records(fixture: &SharedFixture, envoy: &Envoy, trials: &[Trial<'_>]) {
    // Envoy has one worker, so the lines of this request are the last ones.
    let marker = unique_key();
    let last_request = Request::get(&format!("/{marker}"));
    send_once(envoy.addr(), Protocol::Http1, &last_request)
        .await
        .unwrap();
    for log in ["access.log", "listeners.log"] {
        eventually("the last line", async || fixture.log(log).contains(&marker)).await;
    }

    let mut traced: Vec<&Exchange> = trials
        .iter()
        .filter(|trial| trial.scenario.is_traced() && trial.probe.is_sampled)
        .flat_map(|trial| trial.before.iter().chain(&trial.after))
        .collect();
    let deadline = Instant::now() + SPAN_PATIENCE;
    eventually("the spans", async || {
        let records = Records::read(fixture);
        traced.retain(|exchange| !records.has_spans_of(exchange));
        traced.is_empty() || Instant::now() > deadline
    })
    .await;
}

/// A mirror would run a payment a second time, so `--into` takes it from the covered requests.
fn assert_no_payment_is_mirrored(fixture: &SharedFixture, trials: &[Trial<'_>]) {
    let mirrored = fixture.services.mirror.requests();
    let keys: BTreeSet<&[u8]> = mirrored.iter().filter_map(Seen::key).collect();

    for trial in trials.iter().filter(|trial| trial.probe.is_covered()) {
        for exchange in &trial.after {
            let is_mirrored = keys.contains(exchange.key.as_bytes());
            assert!(!is_mirrored, "{}", trial.scenario.title());
        }
    }
}
