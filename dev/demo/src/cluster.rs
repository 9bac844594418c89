//! `make run-cluster`: two Envoys on a Redis Cluster of six nodes. A primary is killed, and its
//! replica takes its place.

use std::time::{Duration, Instant};

use testkit::redis_cluster::SHARDS;
use testkit::{PATIENCE, RedisCluster, Request, Response, eventually};

use crate::story::{Story, pay};

const PAYMENTS: usize = 30;

pub async fn tell(story: &mut Story, cluster: &mut RedisCluster) {
    story.page.chapter(&format!(
        "{PAYMENTS} payments through Envoy A: their records are on all shards"
    ));
    let orders: Vec<Request> = (1..=PAYMENTS).map(order).collect();
    let mut firsts = Vec::new();
    for order in &orders {
        firsts.push(story.envoys[0].ask(order).await);
    }
    show(story, 0, &orders[0], &firsts[0]);
    let all_ran = firsts
        .iter()
        .all(|first| first.status == 201 && !first.is_replay());
    check(story, PAYMENTS, all_ran, "expected 201 for every payment");

    let records = cluster.keys().await;
    let is_spread = records[..SHARDS].iter().all(|records| *records > 0)
        && records[..SHARDS].iter().sum::<usize>() == PAYMENTS;
    let difference = (!is_spread).then(|| "expected some records on every primary".to_owned());
    let summary = format!("records on the primaries: {:?}", &records[..SHARDS]);
    story.page.verdict(&summary, difference.as_slice());

    story.page.chapter("Ten of them again, through Envoy B");
    replay(story, &orders[..10], &firsts[..10], PAYMENTS).await;

    eventually("the replica has every record", async || {
        let records = cluster.keys().await;
        records[SHARDS] == records[0]
    })
    .await;
    kill_a_primary(story, cluster).await;

    story
        .page
        .chapter("The replica has everything that the killed primary had acknowledged");
    replay(story, &orders[10..], &firsts[10..], 2 * PAYMENTS).await;
}

async fn kill_a_primary(story: &mut Story, cluster: &mut RedisCluster) {
    story.page.chapter(
        "A primary is killed: its keys are refused until its replica takes over, all others are served",
    );
    cluster.nodes[0].kill();
    let killed = Instant::now();

    let mut refused = Vec::new();
    for (nth, order) in (101..=100 + PAYMENTS).map(order).enumerate() {
        let response = story.envoys[nth % 2].ask(&order).await;
        if response.status != 201 {
            refused.push((nth % 2, order, response));
        }
    }
    if let Some((via, order, response)) = refused.first() {
        show(story, *via, order, response);
    }

    let ran = PAYMENTS - refused.len();
    story
        .page
        .event(&format!("{ran} × 201, {} × 503", refused.len()));
    let unavailable = (503, Some("store-unavailable".to_owned()));
    let as_expected =
        ran > 0 && ran < PAYMENTS && refused.iter().all(|(.., it)| it.kind() == unavailable);
    check(
        story,
        PAYMENTS + ran,
        as_expected,
        "expected 201 for some payments and 503 for the others",
    );

    // Each refused payment is retried until the replica has taken over.
    for (via, order, _) in &refused {
        while story.envoys[*via].ask(order).await.status != 201 {
            assert!(killed.elapsed() < PATIENCE, "a refused payment never ran");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let seconds = killed.elapsed().as_secs_f32();
    story.page.event(&format!(
        "all of them have run, the last one {seconds:.1} s after the kill"
    ));
    check(story, 2 * PAYMENTS, true, "");
}

fn order(number: usize) -> Request {
    pay("/payments", &format!("order-{number}"), 100)
}

/// Envoy B replays what the service answered through Envoy A.
async fn replay(story: &mut Story, orders: &[Request], firsts: &[Response], runs: usize) {
    let mut is_same = true;
    for (nth, (order, first)) in orders.iter().zip(firsts).enumerate() {
        let response = story.envoys[1].ask(order).await;
        is_same &= response.is_replay() && response.body == first.body;
        if nth == 0 {
            show(story, 1, order, &response);
        }
    }
    story.page.event(&format!("{} in all", orders.len()));
    check(
        story,
        runs,
        is_same,
        "expected a replay of the first response for each",
    );
}

/// Prints a request through the Envoy number `via`, and its response.
fn show(story: &Story, via: usize, order: &Request, response: &Response) {
    story.show_request(via, order);
    story.page.response("", response);
}

/// Checks `holds`, and how often the service ran.
fn check(story: &mut Story, runs: usize, holds: bool, otherwise: &str) {
    let found = story.service.total_runs();
    let mut differences = Vec::new();
    if !holds {
        differences.push(otherwise.to_owned());
    }
    if found != runs {
        differences.push(format!("expected {runs} executions in all"));
    }
    story
        .page
        .verdict(&format!("service runs: {found} in all"), &differences);
}
