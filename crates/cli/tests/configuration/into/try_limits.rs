//! What `--into` does to a route with per-try timeouts, on a real Envoy.
//!
//! A try that timed out may have run, so `--into` removes those timeouts and the unsafe retries for
//! covered requests.

use serde_json::{Value, json};
use testkit::envoy::config::endpoints;
use testkit::merge::parse_yaml;
use testkit::{Envoy, FakeService, PATIENCE, Port, Reply, Request, new_payment};

use super::protected::{DETACHED_RULE, Protected, first_host, send, shop};

/// A shop whose one route inherits two retries, and this value for both limits of a try.
fn limited_shop(limit: &str) -> Value {
    let mut source = parse_yaml(&shop("logging.yaml"));

    let host = first_host(&mut source, 0);
    host["retry_policy"] = json!({
        "retry_on": "5xx,connect-failure",
        "num_retries": 2,
        "per_try_timeout": limit,
        "per_try_idle_timeout": limit,
    });
    host["routes"] = json!([{"match": {"prefix": "/"}, "route": {"cluster": "shop"}}]);
    source
}

fn protect(source: &Value) -> Protected {
    Protected::new(DETACHED_RULE, &source.to_string(), &[])
}

#[tokio::test(flavor = "multi_thread")]
async fn each_payment_runs_once_while_one_of_two_hosts_is_down() {
    let service = FakeService::start().await;
    let down = Port::new();
    let mut source = limited_shop("10s");
    source["static_resources"]["clusters"][0]["load_assignment"]["endpoints"] =
        endpoints(&[down.addr(), service.addr()]);
    let shipped = Envoy::shipped(protect(&source).bootstrap);
    let envoy = shipped.native(false).workers(1).start().await;

    let mut outcomes = Vec::new();
    for _ in 0..20 {
        let (key, payment) = new_payment("/payments");
        let response = send(&envoy, &payment).await;
        outcomes.push((response.status, service.executions_of(&key)));
    }

    // Each payment has succeeded and run once, although Envoy has tried the host that is down.
    assert_eq!(outcomes, [(200, 1); 20]);
    assert!(envoy.stat("cluster.shop.upstream_cx_connect_fail").await > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_outlasts_both_limits_and_runs_once() {
    let service = FakeService::start().await;
    let barrier = service.hold("/");
    let envoy = protect(&limited_shop("0.2s")).start(&service).await;
    let (key, payment) = new_payment("/payments");

    // While the service holds the payment, a GET is sent. No rule covers it, so it keeps the limits
    // and gets 504. By then the payment has waited longer than the limits, and may finish.
    let outlast = async {
        barrier.wait_arrived(1, PATIENCE).await;
        assert_eq!(send(&envoy, &Request::get("/")).await.status, 504);
        barrier.open();
    };
    let (response, ()) = tokio::join!(send(&envoy, &payment), outlast);

    assert_eq!((response.status, service.executions_of(&key)), (200, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn uncovered_posts_lose_their_retries_with_a_warning_unless_they_have_a_route() {
    let service = FakeService::start().await;
    service.respond("/", Reply::status(500));
    let mut source = limited_shop("10s");
    first_host(&mut source, 0)["routes"] = json!([
        {"match": {"prefix": "/search"}, "route": {"cluster": "shop"}},
        {"match": {"prefix": "/"}, "route": {"cluster": "shop"}},
    ]);

    let protected = protect(&source);
    let warning = "warning: envoy.yaml: line 1: the route's POST requests that no rule covers";
    protected.assert_says(warning);
    let envoy = protected.start(&service).await;

    // Only the search keeps its two retries. `/carts` shares its route with the payments.
    for (path, runs) in [
        ("/search", 3),
        ("/carts", 1),
        ("/payments", 1),
        ("/Payments", 1),
    ] {
        let (key, request) = new_payment(path);
        let response = send(&envoy, &request).await;

        assert_eq!(
            (response.status, service.executions_of(&key)),
            (500, runs),
            "{path}"
        );
    }
}
