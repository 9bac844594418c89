//! If a request may have taken effect, its response is marked with `Idempotent-Outcome: unknown`,
//! whatever its status is.

use idempotency::worker::host::StreamId;
use serde_json::json;
use simulation::proxy::{Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::detached::{ATTEMPTS, DETAILS, Executions as _, KINDS, Kind, SERVICE_TIME};
use crate::{LAST_PIECE, MORE_FOLLOWS, proxy, with_rule};

const RESET: &str = "upstream_reset_before_response_started{connection_termination}";
const NO_CONNECTION: &str = "upstream_reset_before_response_started{remote_connection_failure}";
/// The body with which an Envoy reports a request that it has lost.
const RESET_TEXT: &str = "upstream connect error or disconnect/reset before headers. reset reason: connection termination";

fn is_marked(proxy: &Proxy, id: StreamId) -> bool {
    proxy.received[&id].line("idempotent-outcome") == Some("unknown")
}

fn detached(kind: Kind) -> Proxy {
    let configuration = kind.configuration(&json!({}), &json!({}));
    Proxy::new(&Memory::default(), &configuration)
}

#[test]
fn envoys_own_reply_is_marked_unless_nothing_was_sent() {
    for (details, attempts, status, is_unknown) in [
        (RESET, 1, 503, true),
        ("stream_idle_timeout", 1, 408, true),
        ("lua_response", 1, 403, true),
        // The first of two attempts may have reached the service.
        (NO_CONNECTION, 2, 503, true),
        (NO_CONNECTION, 1, 503, false),
        ("no_healthy_upstream", 1, 503, false),
    ] {
        for on_unknown in ["retain", "release"] {
            let mut proxy = with_rule(json!({"on_unknown": on_unknown}));
            let first = proxy.post("k", "b");
            proxy.respond_as(first, (details, Some(attempts)), status);
            assert_eq!(proxy.received[&first].status, status);
            assert_eq!(is_marked(&proxy, first), is_unknown, "{details}");

            proxy.retry("b");
            let is_retained = is_unknown && on_unknown == "retain";
            assert_eq!(proxy.executions.len(), if is_retained { 1 } else { 2 });
        }
    }
}

#[test]
fn the_services_response_is_marked_if_it_blocks_the_key() {
    let control = json!({"control": {"header": "x-control"}});
    // `stated` is the value of the service's control header.
    for (rule, status, stated, retry) in [
        (json!({}), 500, "", "424 failed"),
        (json!({"release_statuses": [429]}), 503, "", "424 failed"),
        (control.clone(), 409, "outcome=fail", "424 failed"),
        (control, 500, "outcome=release", "forwarded"),
        (json!({"on_failure": "release"}), 500, "", "forwarded"),
        (json!({}), 503, "", "forwarded"),
        (json!({}), 409, "", "replayed 409 text"),
        (json!({}), 201, "", "replayed 201 text"),
    ] {
        let mut proxy = with_rule(rule);
        let first = proxy.post("k", "b");
        proxy.respond_with(first, status, &[("x-control", stated)], "text");

        assert_eq!(proxy.retry("b"), retry);
        assert_eq!(is_marked(&proxy, first), retry == "424 failed", "{status}");
    }
}

#[test]
fn the_503_of_a_retried_request_is_marked() {
    let mut proxy = proxy();
    let first = proxy.post("k", "b");
    proxy.begin_response(first, ("via_upstream", Some(2)), 503, &[], MORE_FOLLOWS);
    proxy.response_body(first, "busy", LAST_PIECE);

    assert!(is_marked(&proxy, first));
    assert_eq!(proxy.retry("b"), "424 failed");
}

#[test]
#[rustfmt::skip]
fn a_sidecars_own_503_is_marked_and_one_that_it_passes_on_is_not() {
    let server = ("server", "envoy");
    let time = (SERVICE_TIME, "3");
    // A sidecar is a second Envoy in front of the service. In a response that it makes itself, the
    // header `server` comes before `SERVICE_TIME`. In one that it passes on, `server` comes after.
    for (head, body, retry) in [
        ([server, ("content-type", "text/plain"), time], RESET_TEXT, "424 failed"),
        ([server, ("content-type", "text/html"), time], RESET_TEXT, "424 failed"),
        ([time, server, ("content-type", "text/html")], "busy", "forwarded"),
    ] {
        let mut proxy = proxy();
        let first = proxy.post("k", "b");
        proxy.respond_with(first, 503, &head, body);

        assert_eq!(proxy.retry("b"), retry);
        assert_eq!(is_marked(&proxy, first), retry == "424 failed", "{head:?}");
    }
}

#[test]
fn a_detached_response_is_marked_if_it_blocks_the_key() {
    for kind in KINDS {
        for (status, body, is_unknown, runs) in [
            ("500", "no", true, 1),
            ("503", RESET_TEXT, true, 1),
            ("503", "busy", false, 2),
        ] {
            let mut proxy = detached(kind);
            let first = proxy.post("k", "b");
            proxy.finish_execution(status, body);

            proxy.retry("b");
            assert_eq!(proxy.runs(), runs);
            assert_eq!(is_marked(&proxy, first), is_unknown, "{kind:?} {body}");
        }
    }
}

#[test]
fn the_execution_listeners_503_for_a_reset_is_marked() {
    let mut proxy = detached(Kind::Listener);
    let first = proxy.post("k", "b");
    let head = [(":status", "503"), (DETAILS, RESET), (ATTEMPTS, "1")];
    proxy.answer_callout(&head, RESET_TEXT);

    assert_eq!(proxy.received[&first].status, 503);
    assert!(is_marked(&proxy, first));
    assert_eq!(proxy.retry("b"), "424 failed");
    assert_eq!(proxy.runs(), 1);
}

#[test]
fn the_rules_cors_lets_a_browser_read_the_mark() {
    let origin = "https://shop.example";
    let rule = json!({"cors": {"origins": [origin]}});
    let configuration = Kind::Listener.configuration(&json!({}), &rule);
    let mut proxy = Proxy::new(&Memory::default(), &configuration);
    let first = proxy.send(&Request::post("k", "b").with("origin", origin));
    proxy.finish_execution("503", RESET_TEXT);

    let exposed = proxy.received[&first].line("access-control-expose-headers");
    assert!(exposed.unwrap().contains("idempotent-outcome"));
}

#[test]
fn envoys_timeout_during_a_detached_execution_is_marked() {
    let mut proxy = detached(Kind::Listener);
    let first = proxy.post("k", "b");
    proxy.respond_as(first, ("stream_idle_timeout", None), 408);
    assert!(is_marked(&proxy, first));

    proxy.finish_execution("201", "paid");
    assert_eq!(proxy.retry("b"), "replayed 201 paid");
    assert_eq!(proxy.runs(), 1);
}

#[test]
fn envoys_timeout_while_a_detached_result_is_written_is_marked() {
    let configuration = Kind::Listener.configuration(&json!({}), &json!({}));
    let mut proxy = Proxy::with_remote_store(&Memory::default(), &configuration);
    let first = proxy.claim_from(&mut ReferenceStore::default(), "b");
    // The store never answers this write.
    proxy.finish_execution("201", "paid");

    proxy.respond_as(first, ("stream_idle_timeout", None), 408);
    assert!(is_marked(&proxy, first));
}

#[test]
fn shadow_mode_marks_nothing() {
    let mut proxy = with_rule(json!({"mode": "shadow"}));
    let first = proxy.post("k", "b");
    proxy.respond_as(first, (RESET, Some(1)), 503);
    assert!(!is_marked(&proxy, first));
}
