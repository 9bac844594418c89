//! How an execution ended, and what becomes of its claim.
//!
//! In Envoy's response code details, `via_upstream` means that the service made the response. By
//! default, an unknown outcome or a 500 fails the key, and 429 and 503 release it.

use idempotency::metrics::{Counter, Gauge};
use serde_json::json;
use simulation::proxy::{Call, Request};

use crate::{MORE_FOLLOWS, proxy, with_rule};

/// Other projects discuss the replay of a failure in KeeperHub/keeperhub#1840 and
/// ietf-wg-httpapi/idempotency#46.
#[test]
fn a_failing_status_is_retained_or_released_as_the_rule_says() {
    for (on_failure, outcome, counter) in [
        ("retain", "424 failed", Counter::RetainedStatus),
        ("release", "forwarded", Counter::ReleasedFailure),
    ] {
        let mut proxy = with_rule(json!({"on_failure": on_failure}));
        proxy.execute(500, "no");
        assert_eq!(
            (proxy.retry("b").as_str(), proxy.count(counter)),
            (outcome, 1)
        );
    }
}

/// The service's own 409 or 422 is replayed too, although the filter refuses with those statuses.
/// See ietf-wg-httpapi/idempotency#42.
#[test]
fn an_answer_is_replayed_whatever_its_status() {
    for status in [200, 206, 226, 300, 303, 400, 404, 409, 418, 422, 451] {
        let mut proxy = proxy();
        proxy.execute(status, "it");
        assert_eq!(proxy.retry("b"), format!("replayed {status} it"));
    }
}

#[test]
fn a_corrected_request_never_gets_the_answer_to_the_wrong_one() {
    for (rule, outcome) in [
        (json!({}), "422 mismatch"),
        (json!({"release_statuses": [400, 429, 503]}), "forwarded"),
    ] {
        let mut proxy = with_rule(rule);
        proxy.execute(400, "bad amount");
        assert_eq!(proxy.retry("corrected"), outcome);
    }
}

/// The retry has another `If-Match`, which by default is not part of the fingerprint.
/// See RFC 9110 section 13.
#[test]
fn a_changed_precondition_is_what_the_rule_says() {
    for (rule, outcome) in [
        (json!({}), "replayed 412 no"),
        (
            json!({"fingerprint": {"headers": ["if-match"]}}),
            "422 mismatch",
        ),
        (json!({"release_statuses": [412, 429, 503]}), "forwarded"),
    ] {
        let mut proxy = with_rule(rule);
        let update = |version| Request::post("k", "b").with("if-match", version);
        let first = proxy.send(&update("1"));
        proxy.respond(first, 412, "no");
        let retry = proxy.send(&update("2"));
        assert_eq!(proxy.outcome(retry), outcome);
    }
}

/// These statuses say that the service has not processed the request, so they release the key.
#[test]
fn a_not_processed_status_gives_the_claim_back() {
    for status in [401, 407, 408, 421, 425, 429, 501, 503] {
        let mut proxy = proxy();
        proxy.execute(status, "later");
        let again = proxy.execute(200, "ok");
        // A released key starts anew, so there is no attempt header.
        assert_eq!(
            proxy.forwarded[&again].line("x-idempotency-attempt"),
            None,
            "{status}"
        );
        assert_eq!(
            (
                proxy.retry("b").as_str(),
                proxy.count(Counter::ReleasedStatus)
            ),
            ("replayed 200 ok", 1)
        );
    }
}

#[test]
fn an_unknown_outcome_is_retained_or_released_as_the_rule_says() {
    // Envoy makes the 503 after a timeout or a reset, or a Lua filter replaces the response.
    for (code_details, counter) in [
        ("response_timeout", Counter::RetainedTimeout),
        (
            "upstream_reset_before_response_started{connection_termination}",
            Counter::RetainedReset,
        ),
        ("lua_response", Counter::RetainedReplaced),
    ] {
        for (on_unknown, outcome, retained) in
            [("retain", "424 failed", 1), ("release", "forwarded", 0)]
        {
            let mut proxy = with_rule(json!({"on_unknown": on_unknown}));
            let id = proxy.post("k", "b");
            proxy.respond_as(id, (code_details, Some(1)), 503);
            assert_eq!(proxy.retry("b"), outcome, "{code_details}");
            assert_eq!(proxy.count(counter), retained, "{code_details}");
        }
    }
}

/// Envoy's route has tried twice. The 503 answers the second attempt, but the first may have run.
#[test]
fn a_503_after_an_earlier_attempt_is_unknown_unless_retries_are_trusted() {
    for (trust, outcome) in [(false, "424 failed"), (true, "forwarded")] {
        let mut proxy = with_rule(json!({"trust_route_retries": trust}));
        let id = proxy.post("k", "b");
        proxy.respond_as(id, ("via_upstream", Some(2)), 503);
        assert_eq!(proxy.retry("b"), outcome);
    }
}

/// `no_healthy_upstream` would prove that nothing was sent, and release the key. Here the filter
/// cannot read that report, so the outcome is unknown.
#[test]
fn what_the_proxy_does_not_say_of_a_response_proves_nothing() {
    let mut proxy = proxy();
    let id = proxy.post("k", "b");
    // Envoy fails each call with which the filter reads an attribute, such as that report.
    proxy.host().refused = vec![Call::Attribute];
    proxy.respond_as(id, ("no_healthy_upstream", None), 503);
    proxy.host().refused.clear();
    assert_eq!(proxy.retry("b"), "424 failed");
}

#[test]
fn a_client_that_leaves_after_forwarding_leaves_an_unknown_outcome() {
    // Envoy's response flags.
    const DOWNSTREAM_CONNECTION_TERMINATION: u64 = 1 << 14;
    const DOWNSTREAM_REMOTE_RESET: u64 = 1 << 28;

    for (code_details, flags) in [
        (
            "downstream_remote_disconnect",
            DOWNSTREAM_CONNECTION_TERMINATION,
        ),
        ("http2.remote_reset", DOWNSTREAM_REMOTE_RESET),
    ] {
        let mut proxy = proxy();
        let id = proxy.post("k", "b");
        assert_eq!(proxy.gauge(Gauge::InFlight), 1);

        proxy.cut(id, code_details, flags);
        assert_eq!(
            (proxy.retry("b").as_str(), proxy.executions.len()),
            ("424 failed", 1),
            "{code_details}"
        );
        assert_eq!(
            (
                proxy.count(Counter::RetainedClientGone),
                proxy.gauge(Gauge::InFlight)
            ),
            (1, 0),
            "{code_details}"
        );
    }
}

/// Envoy's details for a service that closes its connection within a response.
const RESET: &str = "upstream_reset_after_response_started{connection_termination}";
/// Envoy's response flag for the same.
const UPSTREAM_CONNECTION_TERMINATION: u64 = 0x40;

#[test]
fn a_response_that_is_cut_off_is_truncated_and_never_replayed() {
    // `on_failure` doesn't apply, because a response that is cut off is an unknown outcome.
    for (status, on_failure) in [(200, "retain"), (500, "release")] {
        let mut proxy = with_rule(json!({"on_failure": on_failure}));
        let id = proxy.post("k", "b");
        proxy.response_head(id, status, &[("content-length", "10")], MORE_FOLLOWS);
        proxy.response_body(id, "half", MORE_FOLLOWS);
        proxy.cut(id, RESET, UPSTREAM_CONNECTION_TERMINATION);
        assert_eq!(
            (
                proxy.retry("b").as_str(),
                proxy.count(Counter::RetainedTruncated)
            ),
            ("424 failed", 1),
            "{status}"
        );
    }
}

#[test]
fn once_a_not_processed_status_was_seen_a_cut_off_changes_nothing() {
    let mut proxy = proxy();
    let id = proxy.post("k", "b");
    proxy.response_head(id, 429, &[("content-length", "100")], MORE_FOLLOWS);
    proxy.disconnect(id);
    assert_eq!(proxy.retry("b"), "forwarded");
}

/// A sidecar Envoy in front of the service answers 503 with this text if the
/// connection breaks after it has sent the request, which may therefore have run.
const LOST_REQUEST_TEXT: &str = "upstream connect error or disconnect/reset before headers. reset reason: connection termination";

#[test]
fn a_503_that_a_sidecar_made_for_a_lost_request_is_unknown() {
    let mut whole = proxy();
    whole.execute(503, LOST_REQUEST_TEXT);
    assert_eq!(
        (
            whole.retry("b").as_str(),
            whole.count(Counter::RetainedIntermediary)
        ),
        ("424 failed", 1)
    );
}

#[test]
fn a_503_that_is_cut_off_is_unknown_if_a_sidecar_may_have_made_it() {
    // The response announces the 95 bytes of that text, and is cut off after `length` of them.
    for (server, length) in [("envoy", 0), ("envoy", 22), ("istio-envoy", 0)] {
        let mut proxy = proxy();
        let id = proxy.post("k", "b");
        let head = [
            ("server", server),
            ("content-type", "text/plain"),
            ("content-length", "95"),
        ];

        proxy.response_head(id, 503, &head, MORE_FOLLOWS);
        if length > 0 {
            proxy.response_body(id, &LOST_REQUEST_TEXT[..length], MORE_FOLLOWS);
        }
        proxy.cut(id, RESET, UPSTREAM_CONNECTION_TERMINATION);

        assert_eq!(
            (proxy.retry("b").as_str(), proxy.executions.len()),
            ("424 failed", 1),
            "{server} {length}"
        );
    }
}

/// A compressed text can't be compared, so it may be that of an Envoy that lost the request.
#[test]
fn a_503_in_an_encoding_is_unknown_where_an_envoy_may_have_made_it() {
    for (status, server, kind, encoding, outcome) in [
        (503, "envoy", "text/plain", "gzip", "424 failed"),
        (408, "istio-envoy", "text/plain", "br", "424 failed"),
        (503, "envoy", "text/plain", "identity", "forwarded"),
        (503, "envoy", "application/json", "gzip", "forwarded"),
        (503, "nginx", "text/plain", "gzip", "forwarded"),
        (429, "envoy", "text/plain", "gzip", "forwarded"),
        (200, "envoy", "text/plain", "gzip", "replayed 200 packed"),
    ] {
        let mut proxy = proxy();
        let id = proxy.post("k", "b");
        let head = [
            ("server", server),
            ("content-type", kind),
            ("content-encoding", encoding),
        ];
        proxy.respond_with(id, status, &head, "packed");
        assert_eq!(
            proxy.retry("b"),
            outcome,
            "{status} {server} {kind} {encoding}"
        );
    }
}

/// A client that follows a redirect keeps its key.
/// See RFC 9110 section 15.4.8.
#[test]
fn a_307_or_308_leaves_the_key_to_the_redirected_request() {
    for status in [307, 308] {
        // The service or Envoy's route may send the redirect.
        for made in [("via_upstream", Some(1)), ("direct_response", None)] {
            let mut proxy = proxy();
            let first = proxy.post("k", "b");
            proxy.respond_as(first, made, status);

            let redirected = Request::post("k", "b").with(":path", "/pay/");
            let second = proxy.send(&redirected);
            proxy.respond(second, 201, "paid");
            assert_eq!(
                (proxy.received[&first].status, proxy.executions.len()),
                (status, 2),
                "{made:?}"
            );

            let retry = proxy.send(&redirected);
            assert_eq!(
                (proxy.outcome(retry).as_str(), proxy.executions.len()),
                ("replayed 201 paid", 2)
            );
        }
    }
}

/// A 307 normally releases the key. In these two cases it is stored and replayed.
#[test]
fn a_307_is_an_answer_where_the_rule_lists_it_or_an_earlier_pass_has_run() {
    let mut listed = with_rule(json!({"replay_statuses": ["2xx", 307]}));
    listed.execute(307, "there");
    assert_eq!(listed.retry("b"), "replayed 307 there");

    // Envoy has followed a redirect itself, so the service has already run once.
    let mut proxy = proxy();
    let first = proxy.post("k", "b");
    let next = proxy.redirect(first);
    let second = proxy.send(&next);
    proxy.respond(second, 307, "there");
    assert_eq!(proxy.retry("b"), "replayed 307 there");
}

#[test]
fn a_status_that_the_service_gave_outlives_a_client_that_left() {
    // The client leaves after the head, or after four of the ten bytes.
    for length in [0, 4] {
        let mut proxy = proxy();
        let id = proxy.post("k", "b");

        proxy.response_head(
            id,
            201,
            &[("location", "/pay/1"), ("content-length", "10")],
            MORE_FOLLOWS,
        );
        if length > 0 {
            proxy.response_body(id, "half", MORE_FOLLOWS);
        }
        proxy.disconnect(id);

        let retry = proxy.post("k", "b");
        assert_eq!(
            (proxy.outcome(retry).as_str(), proxy.executions.len()),
            ("409 response-not-kept", 1)
        );
        assert_eq!(proxy.received[&retry].line("location"), Some("/pay/1"));
        assert_eq!(proxy.count(Counter::Tombstones), 1);
    }
}

#[test]
fn the_refusal_after_a_failing_status_names_that_status() {
    for (mut proxy, mut redis) in [
        // The embedded store ignores the Redis that comes with it.
        (proxy(), Default::default()),
        crate::redis::on_redis(json!({}), json!({})),
    ] {
        assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");
        proxy.respond(proxy.executions[0], 502, "");
        redis.serve(&mut proxy);

        let retry = proxy.post("k", "b");
        redis.serve(&mut proxy);
        let problem: serde_json::Value =
            serde_json::from_slice(&proxy.received[&retry].body).unwrap();
        assert_eq!(
            [&problem["status"], &problem["original_status"]],
            [424, 502]
        );
        assert_eq!(proxy.executions.len(), 1);
    }
}
