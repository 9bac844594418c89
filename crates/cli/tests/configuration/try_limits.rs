//! A time limit for each try blocks a key in a hand-written route, and `validate` says so.
//!
//! After such a limit, the payment may have run, so its retry gets 424. `envoy/embedded.yaml` has
//! one retry, on the safe [`CONDITIONS`]. Each case is a file with all its findings, as
//! `SEVERITY/CODE TEXT`.

use testkit::files::read;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::{Envoy, FakeService, Protocol, ask, move_cluster, new_payment};

use super::Cases;

const IDLE_LIMIT: &str = "warning/route-retries per_try_idle_timeout gives up on an attempt";
const WHOLE_LIMIT: &str = "warning/route-retries per_try_timeout gives up on an attempt";
const CONDITIONS: &str = "retry_on: connect-failure,refused-stream,reset-before-request";

/// Adds a line to the retry policy of a shipped file.
fn with_limit(file: &str, limit: &str) -> String {
    let policy = format!("{limit}\n                    num_retries: 1");

    edit(file, "num_retries: 1", &policy)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_limit_blocks_the_key_of_a_slow_payment_and_gets_a_warning() {
    let file = with_limit(&read("envoy/embedded.yaml"), "per_try_idle_timeout: 1s");
    let service = FakeService::start().await;
    let barrier = service.hold("/payments");
    let mut bootstrap = parse_yaml(&file);
    move_cluster(&mut bootstrap, "payments", service.addr());
    let envoy = Envoy::shipped(bootstrap).start().await;

    let (key, payment) = new_payment("/payments");
    let first = ask(&envoy, Protocol::Http1, &payment).await;
    let retry = ask(&envoy, Protocol::Http1, &payment).await;
    barrier.open();

    assert_eq!(
        (first.status, retry.status, service.executions_of(&key)),
        (504, 424, 1)
    );

    let mut cases = Cases::default();
    cases.add(file, &[IDLE_LIMIT]);
    cases.check();
}

#[test]
fn each_limit_gets_its_warning_wherever_the_conditions_come_from() {
    let file = read("envoy/embedded.yaml");
    let idle = with_limit(&file, "per_try_idle_timeout: 1s");
    let mut cases = Cases::default();

    cases.add(
        with_limit(&idle, "per_try_timeout: 1s"),
        &[WHOLE_LIMIT, IDLE_LIMIT],
    );

    // The policy has only the limit, and a header names the condition.
    let asking =
        "request_headers_to_add: [{ header: { key: x-envoy-retry-on, value: connect-failure } }]";
    let by_header = edit(
        &edit(&file, CONDITIONS, "per_try_timeout: 1s"),
        "route:\n",
        &format!("{asking}\n                route:\n"),
    );
    cases.add(by_header, &[WHOLE_LIMIT]);

    cases.check();
}
