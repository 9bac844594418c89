//! The service can decide about its own record by a response header, inline and detached.
//!
//! The control header completes, fails or releases the record, whatever the status, or keeps the
//! response out of it. The rule's setting `not_processed` names a second header, which can only
//! release the key.

use serde_json::{Value, json};

use testkit::*;

use crate::execution::detached::{detached_plugin, with_direct_rule};

const CONTROL: &str = "x-idempotency-control";
const SHOULD_RETRY: &str = "stripe-should-retry";
/// The host chooses how a request is executed: inline, detached through the execution listener, or
/// detached with a direct call to the service.
const HOSTS: [&str; 3] = [
    "inline.example.com",
    "listener.example.com",
    "direct.example.com",
];

/// A response of the service, and what follows from it.
struct Case {
    status: u16,
    /// The response's header lines, separated by `|`. `@` stands for the control header's name.
    headers: &'static str,
    retry_status: u16,
    /// How often the service runs for the first request and its retry together.
    runs: usize,
}

#[rustfmt::skip]
const CASES: [Case; 8] = [
    Case { status: 500, headers: "@: outcome=release", retry_status: 500, runs: 2 },
    Case { status: 500, headers: "@: ttl=600|@: outcome=complete", retry_status: 500, runs: 1 },
    Case { status: 200, headers: "@: outcome=fail", retry_status: 424, runs: 1 },
    // This rule doesn't allow the release of a success, so the filter overrules the service.
    Case { status: 200, headers: "@: outcome=release", retry_status: 200, runs: 1 },
    // The record has no response to replay.
    Case { status: 201, headers: "@: response=omit", retry_status: 409, runs: 1 },
    // `ttl=soon` is malformed, so the filter ignores both lines.
    Case { status: 500, headers: "@: outcome=release|@: ttl=soon", retry_status: 424, runs: 1 },
    // Without a control header, a 500 leaves a failed record.
    Case { status: 500, headers: "x-other: 1", retry_status: 424, runs: 1 },
    Case { status: 409, headers: "stripe-should-retry: true", retry_status: 409, runs: 2 },
];

/// Answers with the status in the request's `x-status`, and with the headers in its `x-answer`,
/// separated by `|`. It echoes a control header, if one gets through.
fn obliging_service() -> Behaviour {
    Behaviour::func(|seen, _| async move {
        let mut reply = Reply::echo(seen.header("x-status").unwrap().parse().unwrap());
        for line in seen.header("x-answer").unwrap().split('|') {
            let (name, value) = line.split_once(": ").unwrap();
            reply = reply.header(name, value);
        }
        seen.header_lines(CONTROL)
            .into_iter()
            .fold(reply, |reply, line| reply.header(CONTROL, line))
    })
}

/// Has the same rule for each of `HOSTS`. They differ only in how they execute a request.
fn plugin_for_each_host() -> Value {
    let mut plugin = with_direct_rule(detached_plugin(json!({
        "control": {"header": CONTROL},
        "not_processed": {"header": SHOULD_RETRY, "value": "true"},
        "missing_key": "pass",
    })));

    // The inline rule is a copy of the second rule, without `execution` and `execute_timeout`.
    let mut inline = plugin["rules"][1].clone();
    inline
        .as_object_mut()
        .unwrap()
        .retain(|name, _| !name.starts_with("execut"));
    deep_merge(
        &mut inline,
        &json!({"name": "inline", "match": {"hosts": ["inline.example.com"]}}),
    );
    plugin["rules"].as_array_mut().unwrap().insert(0, inline);
    plugin
}

/// Sends a request without a key, then with a key, and then its retry. Each has a control header of
/// the client's own, which must have no effect.
async fn assert_case(envoy: &Envoy, service: &FakeService, host: &str, case: Case) {
    let Case {
        status,
        headers,
        retry_status,
        runs,
    } = case;
    let (key, what) = (unique_key(), format!("{host} {status} {headers}"));
    let without_key = Request::post("/payments")
        .authority(host)
        .header("x-status", status.to_string())
        .header("x-answer", headers.replace('@', CONTROL))
        .header(CONTROL, "outcome=release")
        .body("amount=1");
    let with_key = without_key.clone().key(&key);

    let keyless = ask(envoy, Protocol::Http1, &without_key).await;
    let first = ask(envoy, Protocol::Http1, &with_key).await;
    let retry = ask(envoy, Protocol::Http2, &with_key).await;

    assert_eq!(
        [keyless.status, first.status, retry.status],
        [status, status, retry_status],
        "{what}"
    );
    assert_eq!(service.executions_of(&key), runs, "{what}");

    // The client sees the header of `not_processed`, but never the control header.
    assert_eq!(
        first.header(SHOULD_RETRY).is_some(),
        headers.starts_with(SHOULD_RETRY),
        "{what}"
    );
    for response in [keyless, first, retry] {
        assert_eq!(response.header(CONTROL), None, "{what}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_control_header_decides_the_record_and_clients_neither_see_nor_set_the_header() {
    let service = FakeService::start().await;
    service.on("/", obliging_service());
    let builder = Envoy::builder()
        .plugin(plugin_for_each_host())
        .service_addr(service.addr());
    let envoy = with_execution(builder, &default_routes()).start().await;

    for host in HOSTS {
        for case in CASES {
            assert_case(&envoy, &service, host, case).await;
        }
    }

    // The client's own control header has never reached the service.
    assert_eq!(service.executions(|seen| seen.header(CONTROL).is_some()), 0);

    for (metric, count) in [
        // The two cases with `runs: 2` release their key after each run, on three hosts.
        ("released.header", 12),
        // One case is malformed and one is overruled, on three hosts.
        ("control.malformed", 3),
        ("control.overruled", 3),
        // The cases' `runs` add up to ten, and two of the hosts are detached.
        ("detached", 20),
        ("unexpected_events", 0),
        ("host_errors", 0),
    ] {
        assert_eq!(envoy.metric(metric).await, count, "{metric}");
    }
    envoy.settled().await;
}
