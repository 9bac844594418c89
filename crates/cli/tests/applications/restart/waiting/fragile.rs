//! Node services that a probe could harm, and that are started again after each crash.

use std::process::Command;

use serde_json::json;
use testkit::files::{project, read};
use testkit::scratch::Scratch;
use testkit::{Port, Process, all_at_once, eventually, unique_key};

use super::waiting;
use crate::restart::front::{Front, guides_file, payment};

const ORDERS: usize = 5;

/// What the service has gone through until each order was paid.
#[derive(Debug, PartialEq, Eq)]
struct Harm {
    crashes: usize,
    runs: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_throws_without_origin_survives_its_probes() {
    let port = Port::new();
    let front = Front::run_with(port.addr(), &waiting()).await;

    let harm = pay_across_a_start(&front, &port, "needs-origin", ORDERS).await;

    assert_eq!((harm.crashes, harm.runs), (0, ORDERS));
    let answered_probes = front.stat("cluster.payments.upstream_rq_204").await;
    assert!(answered_probes > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_throws_at_any_probe_gets_a_payment_in_its_place() {
    let port = Port::new();
    // On a busy machine, the crashes are slow, so it takes four of them.
    let front = Front::run_with(port.addr(), &json!({"wait_for_service": "20s"})).await;

    let harm = pay_across_a_start(&front, &port, "always-throws", 1).await;

    assert!((1..=4).contains(&harm.crashes), "{harm:?}");
    assert_eq!(harm.runs, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_for_any_method_runs_only_for_the_posts_of_its_route() {
    let port = Port::new();
    let mut source = guides_file(&[port.addr()]);
    let manager = testkit::shipped::manager(&mut source, 0);
    manager["route_config"]["virtual_hosts"][0]["routes"][0]["match"]["headers"] =
        json!([{"name": ":method", "string_match": {"exact": "POST"}}]);
    let front = Front::own_envoy_with(&source, &waiting()).await;

    let harm = pay_across_a_start(&front, &port, "takes-any-method", ORDERS).await;

    assert_eq!((harm.crashes, harm.runs), (0, ORDERS));
}

/// Places orders, starts the service once they wait, and asserts that each gets 201.
async fn pay_across_a_start(front: &Front, port: &Port, flaw: &str, orders: usize) -> Harm {
    let folder = Scratch::with_files(&[("ledger", "")]);
    let ledger = folder.path().join("ledger");
    let start = || {
        let mut node = Command::new("node");
        node.arg(project(
            "crates/cli/tests/applications/apps/fragile_shop.cjs",
        ))
        .arg(port.number().to_string())
        .arg(&ledger)
        .arg(flaw);
        Process::start(node, folder.path().join("log"))
    };

    let mut crashes = 0;
    let supervise = async {
        eventually("the orders wait", async || {
            front.metric("waiting_for_service").await == orders
        })
        .await;

        loop {
            start().exit_code().await;
            crashes += 1;
        }
    };
    let payments: Vec<_> = (0..orders).map(|_| payment(&unique_key())).collect();
    let responses = tokio::select! {
        responses = all_at_once(payments.iter().map(|payment| front.ask(payment))) => responses,
        never = supervise => never,
    };

    for response in responses {
        assert_eq!(response.status, 201, "{crashes} crashes: {response:?}");
    }
    Harm {
        crashes,
        runs: read(&ledger).lines().count(),
    }
}
