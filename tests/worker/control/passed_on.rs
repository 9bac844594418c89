//! A service calls another protected service, and passes on a refusal from that service's filter,
//! the inner filter.
//!
//! Such a refusal proves that nothing ran only if it refers to the same request that the outer
//! filter forwarded.

use idempotency::http::header_names::PAUSED_HEADER;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Message, Proxy, Request};

use super::{CONTROL, Setup, redis};
use crate::detached::{ATTEMPTS, DETAILS, Kind};
use crate::redis::Redis;
use crate::{SECOND, configuration};

/// What a retry gets after a failure.
const FAILED: &str = "424 failed";

/// A refusal as the inner filter has sent it.
struct Refusal {
    status: u16,
    headers: Vec<(String, String)>,
}

impl Refusal {
    /// The inner filter refuses `request` with 503, because its store is down.
    fn for_unavailable_store(request: &Request) -> Self {
        let settings = configuration(&json!({"store": redis()}), &json!({}));
        let mut inner = Proxy::new(&Memory::default(), &settings);
        let mut store = Redis::default();
        store.is_down = true;

        let id = inner.send(request);
        store.pass(&mut inner, SECOND * 10);
        assert_eq!(inner.outcome(id), "503 store-unavailable");

        Self::from_response(&inner.received[&id])
    }

    /// The inner filter answers `request` with Envoy's 503, which has these code `details`.
    fn for_unsent(request: &Request, rule: &Value, details: &str) -> Self {
        let settings = Kind::Listener.configuration(&json!({}), rule);
        let mut inner = Proxy::new(&Memory::default(), &settings);

        let id = inner.send(request);
        let headers = [
            (":status", "503"),
            (DETAILS, details),
            (ATTEMPTS, "0"),
            (PAUSED_HEADER, "true"),
        ];
        inner.answer_callout(&headers, "it");
        inner.pass(SECOND);
        assert_eq!(inner.outcome(id), "503 it");

        Self::from_response(&inner.received[&id])
    }

    /// The inner filter runs `request` inline, in Envoy's maintenance mode.
    fn for_inline_maintenance(request: &Request) -> Self {
        let mut inner = crate::proxy();

        let id = inner.send(request);
        inner.respond_as(id, ("maintenance_mode", None), 503);
        Self::from_response(&inner.received[&id])
    }

    /// Each kind of 503 for a service that is paused or stays down.
    fn for_each_outage(request: &Request) -> [(&'static str, Self); 4] {
        let waits = json!({"wait_for_service": "500ms"});
        let unsent = |rule: &Value, details: &str| Self::for_unsent(request, rule, details);

        [
            ("paused payments", unsent(&json!({}), "direct_response")),
            ("maintenance mode", unsent(&json!({}), "maintenance_mode")),
            ("a failed wait", unsent(&waits, "no_healthy_upstream")),
            ("inline", Self::for_inline_maintenance(request)),
        ]
    }

    fn from_response(response: &Message) -> Self {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let headers = response
            .lines
            .iter()
            .map(|(name, value)| (text(name), text(value)))
            .filter(|(name, _)| name.starts_with("x-idempotency-"))
            .collect();

        Self {
            status: response.status,
            headers,
        }
    }

    fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    fn without_header(mut self, unwanted: &str) -> Self {
        self.headers.retain(|(name, _)| name != unwanted);
        self
    }

    fn headers(&self) -> Vec<(&str, &str)> {
        self.headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect()
    }

    /// Makes this the response to the outer filter's request, and asserts what a retry gets.
    #[track_caller]
    fn assert_retry(&self, rule: &Value, expected: &str, case: &str) {
        for mut setup in Setup::each(rule) {
            let id = setup.post();
            setup.respond(id, self.status, &self.headers(), "it");
            setup.assert_retry(expected, case);
        }
    }
}

/// The request that a `Setup` sends.
fn payment() -> Request {
    Request::post("k", "b")
}

/// A request of the service's own, with its caller's key.
fn own_call() -> Request {
    Request::post("k", "charge").with(":path", "/charges")
}

#[test]
fn a_refusal_of_another_request_with_the_same_key_is_a_failure_whatever_its_status() {
    for status in [401, 408, 409, 422, 429, 500, 503, 504] {
        Refusal::for_unavailable_store(&own_call())
            .with_status(status)
            .assert_retry(&json!({}), FAILED, &status.to_string());
    }
}

#[test]
fn a_refusal_belongs_to_another_request_if_any_part_differs() {
    let other_body = Request::post("k", "c");
    let forwarded_original_path = own_call().with("x-envoy-original-path", "/pay");

    for (difference, request) in [
        ("the body", other_body),
        ("the path", payment().with(":path", "/charges")),
        ("the query", payment().with(":path", "/pay?step=2")),
        ("the host", payment().with(":authority", "charges")),
        ("the key", Request::post("another", "b")),
        ("the body, behind a rewrite", forwarded_original_path),
    ] {
        Refusal::for_unavailable_store(&request).assert_retry(&json!({}), FAILED, difference);
    }
}

#[test]
fn a_refusal_of_this_very_request_releases_the_key() {
    let with_new_path = |request: Request| {
        request
            .with(":path", "/v2/pay")
            .with("x-envoy-original-path", "/pay")
    };
    let with_new_host = |request: Request| {
        request
            .with(":authority", "payments.internal")
            .with("x-envoy-original-host", "api.test")
    };

    for (rewritten, request) in [
        ("nothing", payment()),
        ("the path", with_new_path(payment())),
        ("the host", with_new_host(payment())),
        ("both", with_new_host(with_new_path(payment()))),
    ] {
        Refusal::for_unavailable_store(&request).assert_retry(&json!({}), "runs", rewritten);
    }
}

/// The service has forwarded `x-envoy-original-path` with a request to another path.
#[test]
fn an_earlier_path_proves_nothing_without_a_body_or_if_the_client_has_sent_it() {
    let with_earlier_path = |request: Request| request.with("x-envoy-original-path", "/pay");
    let without_body = Request::post("k", "");

    for (case, outer) in [
        ("no body", without_body),
        ("from the client", with_earlier_path(payment())),
    ] {
        let inner = outer.clone().without("x-envoy-original-path");
        let inner = with_earlier_path(inner.with(":path", "/charges"));
        let refusal = Refusal::for_unavailable_store(&inner);

        for mut setup in Setup::each(&json!({})) {
            let id = setup.send(&outer);
            setup.respond(id, refusal.status, &refusal.headers(), "it");

            let retry = setup.send(&outer);
            assert_eq!(setup.proxy.outcome(retry), FAILED, "{case}");
            assert_eq!(setup.runs(), 1, "{case}");
        }
    }
}

/// Filters up to 0.9.0 identify only the key. Some refusals don't even do that.
#[test]
fn a_refusal_that_identifies_no_request_is_a_failure() {
    let by_key =
        Refusal::for_unavailable_store(&payment()).without_header("x-idempotency-refused-request");
    by_key.assert_retry(&json!({}), FAILED, "only the key");

    let anonymous = by_key.without_header("x-idempotency-refused-key");
    anonymous.assert_retry(&json!({}), FAILED, "nothing");
}

#[test]
fn the_control_header_and_on_failure_decide_as_for_any_failure() {
    Refusal::for_unavailable_store(&own_call())
        .with_header(CONTROL, "outcome=release")
        .assert_retry(&json!({}), "runs", "the control header");

    Refusal::for_unavailable_store(&own_call()).assert_retry(
        &json!({"on_failure": "release"}),
        "runs",
        "on_failure",
    );
}

#[test]
fn the_503_of_a_pause_is_a_failure_if_it_is_about_another_request() {
    for request in [own_call(), Request::post("another", "b")] {
        for (case, refusal) in Refusal::for_each_outage(&request) {
            refusal.assert_retry(&json!({}), FAILED, case);
        }
    }
}

#[test]
fn the_503_of_a_pause_releases_the_key_of_this_very_request() {
    for (case, refusal) in Refusal::for_each_outage(&payment()) {
        refusal.assert_retry(&json!({}), "runs", case);
    }
}

#[test]
fn the_checksums_of_a_failed_wait_outweigh_envoys_text_about_retries() {
    const RETRIED: &str = "upstream connect error or disconnect/reset before headers. \
        retried and the latest reset reason: remote connection failure";
    let waits = json!({"wait_for_service": "500ms"});
    let refusal = Refusal::for_unsent(&payment(), &waits, "no_healthy_upstream")
        .with_header("server", "envoy");

    for mut setup in Setup::each(&json!({})) {
        let id = setup.post();
        setup.respond(id, 503, &refusal.headers(), RETRIED);
        setup.assert_retry("runs", "retried");
    }
}

/// Filters up to 0.10.0 send no checksums.
#[test]
fn the_503_of_a_pause_releases_the_key_without_checksums() {
    for (case, refusal) in Refusal::for_each_outage(&own_call()) {
        refusal
            .without_header("x-idempotency-refused-request")
            .assert_retry(&json!({}), "runs", case);
    }
}
