//! Files without the retry guard on a real Envoy, including a file that needs the guard.
//!
//! `--into` leaves the guard out where the routes alone can prevent a second try. `DETACHED_RULE`
//! has `execute_timeout: 2m`. In the output, listener 0 is the user's, and 1 the execution
//! listener. A line of the access log is `STATUS FLAGS HOST`.

use serde_json::{Value, json};
use testkit::envoy::config::endpoints;
use testkit::merge::parse_yaml;
use testkit::{Envoy, FakeService, Port, Reply, exit, new_payment};

use super::insert;
use super::protected::{DETACHED_RULE, Protected, first_host, logged_lines, send, shop};

/// A shop with an access log, whose one route inherits retries.
fn retrying_shop() -> Value {
    let mut source = parse_yaml(&shop("logging.yaml"));

    let host = first_host(&mut source, 0);
    host["retry_policy"] = json!({"retry_on": "5xx", "num_retries": 2});
    host["routes"] = json!([{"match": {"prefix": "/"}, "route": {"cluster": "shop"}}]);
    source
}

fn protect(source: &Value) -> Protected {
    Protected::new(DETACHED_RULE, &source.to_string(), &[])
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_names_the_host_that_crashed_and_each_host_gets_its_share() {
    let crashing = FakeService::start().await;
    crashing.respond("/payments", Reply::hang_up());
    let healthy = FakeService::start().await;

    let mut source = retrying_shop();
    source["static_resources"]["clusters"][0]["load_assignment"]["endpoints"] =
        endpoints(&[crashing.addr(), healthy.addr()]);
    let envoy = Envoy::shipped(protect(&source).bootstrap)
        .native(false)
        .start()
        .await;

    for _ in 0..10 {
        let (key, request) = new_payment("/payments");
        send(&envoy, &request.header("x-label", "paid")).await;
        assert_eq!(
            crashing.executions_of(&key) + healthy.executions_of(&key),
            1
        );
    }

    // The hosts take turns, so five of the ten payments meet the reset, whose flag is UC.
    let mut failures = logged_lines(&envoy, "paid").await;
    failures.retain(|line| line.starts_with("503 UC"));
    assert_eq!(failures, vec![format!("503 UC {}", crashing.addr()); 5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_blocks_the_key_only_if_the_request_was_sent() {
    let service = FakeService::start().await;
    let barrier = service.hold("/payments");
    let closed = Port::new();

    // Envoy keeps trying to connect until the execution's two seconds are over.
    let mut source = parse_yaml(&shop("logging.yaml"));
    first_host(&mut source, 0)["retry_policy"] = json!({"retry_on": "5xx", "num_retries": 1000});
    let rules = DETACHED_RULE.replace("2m", "2s");
    let mut protected = Protected::new(&rules, &source.to_string(), &[]);
    protected.redirect("unreachable", closed.addr());
    let envoy = protected.start(&service).await;

    // A payment that was never sent is released, so its retry times out in the same way.
    assert_first_times_out(
        &envoy,
        &service,
        Timeout {
            path: "/payments/unreachable",
            retry_status: 504,
            runs: 0,
        },
    )
    .await;
    assert_first_times_out(
        &envoy,
        &service,
        Timeout {
            path: "/payments",
            retry_status: 424,
            runs: 1,
        },
    )
    .await;
    barrier.open();
}

/// A payment that times out, and what is expected after its retry.
struct Timeout {
    path: &'static str,
    retry_status: u16,
    runs: usize,
}

async fn assert_first_times_out(envoy: &Envoy, service: &FakeService, case: Timeout) {
    let (key, request) = new_payment(case.path);
    let first = send(envoy, &request).await;
    let retry = send(envoy, &request).await;

    assert_eq!(
        (first.status, retry.status, service.executions_of(&key)),
        (504, case.retry_status, case.runs)
    );
    assert_eq!(first.header("x-idempotency-execution-attempts"), None);
}

/// Makes a listener's routes add the header that asks for retries, and remove the one that limits
/// them. The names have capitals, which Envoy ignores.
fn ask_for_retries(bootstrap: &mut Value, listener: usize) {
    let host = first_host(bootstrap, listener);

    host["request_headers_to_add"] =
        json!([{"header": {"key": "X-Envoy-Retry-On", "value": "5xx"}}]);
    host["request_headers_to_remove"] = json!(["X-Envoy-Max-Retries"]);
}

/// How often the service has run a payment that it answers with 500.
#[derive(Debug, PartialEq)]
struct Runs {
    detached: usize,
    inline: usize,
}

const ONCE_EACH: Runs = Runs {
    detached: 1,
    inline: 1,
};

/// Starts Envoy, and sends one failing payment that runs detached, and one that runs inline.
async fn runs_of_failures(protected: Protected) -> Runs {
    let service = FakeService::start().await;
    service.respond("/", Reply::status(500));
    let envoy = protected.start(&service).await;

    let (detached_key, detached) = new_payment("/payments");
    send(&envoy, &detached).await;

    // With this spelling of its path, a payment falls back to inline.
    let (inline_key, inline) = new_payment("/static/../payments");
    send(&envoy, &inline).await;

    Runs {
        detached: service.executions_of(&detached_key),
        inline: service.executions_of(&inline_key),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_that_is_wrongly_left_out_charges_again_and_is_reported() {
    let mut source = retrying_shop();

    // Retry headers that are added after `--into` find no guard, so the first try and both retries
    // run.
    let mut edited_later = protect(&source);
    edited_later.validate().expect(0, "");
    for listener in [0, 1] {
        ask_for_retries(&mut edited_later.bootstrap, listener);
    }
    edited_later
        .validate()
        .expect(exit::FINDINGS, "the router has no retry guard");
    assert_eq!(
        runs_of_failures(edited_later).await,
        Runs {
            detached: 3,
            inline: 3
        }
    );

    // If the source has them, `--into` adds the guard.
    ask_for_retries(&mut source, 0);
    assert_eq!(runs_of_failures(protect(&source)).await, ONCE_EACH);
}

/// `--into` can't know what a variable will be, so it must assume the worst.
#[tokio::test(flavor = "multi_thread")]
async fn a_template_whose_variable_asks_for_retries_runs_a_payment_once() {
    const POLICY: &str = r#"{"retry_on": "5xx", "num_retries": 2}"#;
    let asking = json!([{"header": {"key": "${NAME}", "value": "5xx"}}]);

    for (field, value) in [
        ("retry_policy", json!("${POLICY}")),
        ("request_headers_to_add", asking),
    ] {
        let mut source = retrying_shop();
        first_host(&mut source, 0)[field] = value;
        let template = insert(DETACHED_RULE, &source.to_string(), &[]).expect(0, "");

        let filled_in = template
            .out
            .replace(r#""${POLICY}""#, POLICY)
            .replace("${NAME}", "x-envoy-retry-on");
        let protected = Protected {
            bootstrap: parse_yaml(&filled_in),
            messages: template.err,
        };

        let messages = protected.messages.clone();
        assert_eq!(runs_of_failures(protected).await, ONCE_EACH, "{field}");
        assert!(messages.contains("[unread-value]"), "{messages}");
    }
}
