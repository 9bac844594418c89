//! The service can decide about its own record by a response header, inline and detached.
//!
//! The *control header* completes, fails or releases the record, whatever the status, or omits the
//! response. The header of `not_processed` only releases it.
//!
//! `origin` is the service, and counts how often each key has reached it.

use serde_json::json;

use testkit::*;

use crate::execution::detached::{detached_plugin, with_direct_rule};

const CONTROL: &str = "x-idempotency-control";
const SHOULD_RETRY: &str = "stripe-should-retry";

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

#[tokio::test(flavor = "multi_thread")]
async fn the_service_decides_about_its_record_and_the_client_neither_sees_nor_sets_that() {
    let origin = Origin::start().await;
    origin.on("/", obliging_service());
    let mut plugin = with_direct_rule(detached_plugin(json!({
        "control": {"header": CONTROL},
        "not_processed": {"header": SHOULD_RETRY, "value": "true"},
        "missing_key": "pass",
    })));

    // The same rule three times, chosen by the host: inline, direct, and through the execution
    // listener.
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
    let builder = Envoy::builder().plugin(plugin).origin_addr(origin.addr());
    let envoy = with_execution(builder, &default_routes()).start().await;

    for host in [
        "inline.example.com",
        "listener.example.com",
        "direct.example.com",
    ] {
        // Each row has the service's status and headers, the status of the retry, and how often the
        // service runs. `@` stands for the control header.
        for (status, answer, retry, runs) in [
            (500, "@: outcome=release", 500, 2),
            (500, "@: ttl=600|@: outcome=complete", 500, 1),
            (200, "@: outcome=fail", 424, 1),
            // A success is not released unless the rule allows it: the service is overruled.
            (200, "@: outcome=release", 200, 1),
            (201, "@: response=omit", 409, 1),
            // One malformed line voids the other.
            (500, "@: outcome=release|@: ttl=soon", 424, 1),
            (500, "x-other: 1", 424, 1),
            (409, "stripe-should-retry: true", 409, 2),
        ] {
            let (key, what) = (unique_key(), format!("{host} {status} {answer}"));
            // The client sends a control header of its own, which must have no effect.
            let request = Request::post("/payments")
                .authority(host)
                .header("x-status", status.to_string())
                .header("x-answer", answer.replace('@', CONTROL))
                .header(CONTROL, "outcome=release")
                .body("amount=1");
            let keyless = ask(&envoy, Protocol::Http1, &request).await;
            let request = request.key(&key);
            let first = ask(&envoy, Protocol::Http1, &request).await;
            let again = ask(&envoy, Protocol::Http2, &request).await;
            assert_eq!(
                [keyless.status, first.status, again.status],
                [status, status, retry],
                "{what}"
            );
            assert_eq!(origin.executions_of(&key), runs, "{what}");
            assert_eq!(
                first.header(SHOULD_RETRY).is_some(),
                answer.starts_with(SHOULD_RETRY),
                "{what}"
            );
            for response in [keyless, first, again] {
                assert_eq!(response.header(CONTROL), None, "{what}");
            }
        }
    }

    assert_eq!(origin.executions(|seen| seen.header(CONTROL).is_some()), 0);

    for (metric, count) in [
        // Two rows release their key twice, on each of three hosts.
        ("released.header", 12),
        // One row each, on three hosts.
        ("control.malformed", 3),
        ("control.overruled", 3),
        // The rows have ten runs, on two detached hosts.
        ("detached", 20),
        ("unexpected_events", 0),
        ("host_errors", 0),
    ] {
        assert_eq!(envoy.metric(metric).await, count, "{metric}");
    }
    envoy.settled().await;
}
