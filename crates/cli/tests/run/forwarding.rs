//! Which forwarding headers reach the service.
//!
//! `run` accepts them from a trusted proxy. The tests' clients are on loopback, which is trusted
//! unless `--trusted-proxy` is `none`.

use testkit::cli::{Running, url};
use testkit::scratch::Scratch;
use testkit::{FakeService, Request, Seen, new_payment, unique_key};

/// What a proxy in front of `run` sends.
const SENT: [(&str, &str); 7] = [
    ("x-forwarded-for", "203.0.113.7, 10.0.0.1"),
    ("x-forwarded-proto", "https"),
    ("x-forwarded-host", "shop.test"),
    ("x-forwarded-client-cert", "Hash=1"),
    ("forwarded", "for=203.0.113.7"),
    ("x-real-ip", "203.0.113.7"),
    ("x-request-id", "request-7"),
];
const RULES: &str = "\
defaults: { scope: [{ header: x-account-id }] }
rules:
- { name: inline, match: { path: { prefix: /inline } } }
- { name: detached, match: { path: { prefix: /detached } }, execution: detached }
- { name: direct, match: { path: { prefix: /direct } }, execution: detached_direct }
- { name: peer, match: { path: { prefix: /peer } }, scope: [{ header: x-envoy-external-address }] }
";

/// Headers by which a client could steer Envoy or the filter. No value of them may reach the
/// service.
const STEERING: [(&str, &str); 6] = [
    ("x-envoy-retry-on", "5xx"),
    ("x-envoy-upstream-stream-duration-ms", "1"),
    ("x-envoy-internal", "true"),
    ("x-envoy-external-address", "10.0.0.1"),
    ("x-idempotency-forwarded-for", "10.0.0.1"),
    ("x-idempotency-forwarded-proto", "forged"),
];

fn with_headers(mut request: Request, headers: &[(&str, &str)]) -> Request {
    for (name, value) in headers {
        request = request.header(name, value);
    }
    request
}

/// Sends a payment with `sent` and `STEERING` on each way to the service: uncovered, and with each
/// kind of execution. Returns the four requests as the service saw them.
async fn seen_on_each_way(
    service: &FakeService,
    running: &Running,
    sent: &[(&str, &str)],
) -> Vec<Seen> {
    let mut all = Vec::new();
    for path in ["/uncovered", "/inline", "/detached", "/direct"] {
        let (key, request) = new_payment(path);
        let request = with_headers(with_headers(request, sent), &STEERING);
        assert!(
            running.ask(&request).await.ran() && service.executions_of(&key) == 1,
            "{path}"
        );

        let seen = service.requests().pop().unwrap();
        assert_steering_is_removed(&seen);
        all.push(seen);
    }
    all
}

/// Envoy sets `x-envoy-external-address` to its real peer, and removes the rest of `STEERING`.
fn assert_steering_is_removed(seen: &Seen) {
    for (name, _) in STEERING {
        let expected = (name == "x-envoy-external-address").then_some("127.0.0.1");
        assert_eq!(seen.header(name), expected, "{} {name}", seen.path);
    }
}

/// The service is told that the client is Envoy's own peer: loopback, over plain HTTP.
fn assert_client_is_the_peer(seen: &Seen) {
    assert_eq!(seen.header("x-forwarded-for"), Some("127.0.0.1"));
    assert_eq!(seen.header("x-forwarded-proto"), Some("http"));
}

/// The checks share one `run`. Its `--trusted-proxy` lists other addresses, and loopback stays
/// trusted.
#[tokio::test(flavor = "multi_thread")]
async fn forwarding_headers_from_loopback_are_trusted_and_affect_no_key_or_fingerprint() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let arguments = [
        "--config",
        &scratch.put("rules.yaml", RULES),
        "--trusted-proxy",
        "10.1.2.3/8,2001:db8::1",
    ];
    let running = Running::start(&url(&service), &arguments).await;

    assert_headers_of_a_proxy_arrive(&service, &running).await;
    assert_without_a_proxy_the_peer_is_the_client(&service, &running).await;
    assert_a_retry_through_a_proxy_is_replayed(&service, &running).await;
}

/// The peer is appended to `x-forwarded-for`, and the other headers arrive unchanged.
async fn assert_headers_of_a_proxy_arrive(service: &FakeService, running: &Running) {
    let [_forwarded_for, unchanged @ ..] = SENT;
    for seen in seen_on_each_way(service, running, &SENT).await {
        assert_eq!(
            seen.header_lines("x-forwarded-for"),
            [b"203.0.113.7, 10.0.0.1,127.0.0.1"]
        );
        for (name, value) in unchanged {
            assert_eq!(
                seen.header_lines(name),
                [value.as_bytes()],
                "{} {name}",
                seen.path
            );
        }
    }
}

async fn assert_without_a_proxy_the_peer_is_the_client(service: &FakeService, running: &Running) {
    for seen in seen_on_each_way(service, running, &[]).await {
        assert_client_is_the_peer(&seen);
    }
}

/// The scope of the rule `peer` is the address of Envoy's peer, which `SENT` must not change.
async fn assert_a_retry_through_a_proxy_is_replayed(service: &FakeService, running: &Running) {
    let key = unique_key();
    let plain = Request::post("/peer").authority("shop.test:443").key(&key);
    let first = running.ask(&plain).await;

    let forwarded = with_headers(plain, &SENT);
    assert!(running.ask(&forwarded).await.replays(&first) && service.executions_of(&key) == 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarding_headers_from_an_untrusted_peer_are_ignored() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let running = Running::start(
        &url(&service),
        &[
            "--config",
            &scratch.put("rules.yaml", RULES),
            "--trusted-proxy",
            "none",
        ],
    )
    .await;

    let sent = [&SENT[..], &[("x_forwarded_for", "10.0.0.1")]].concat();
    for seen in seen_on_each_way(&service, &running, &sent).await {
        // Envoy replaces `x-forwarded-for`, `x-forwarded-proto` and `x-request-id`.
        assert_client_is_the_peer(&seen);
        assert!(
            seen.header("x-request-id")
                .is_some_and(|id| id != "request-7")
        );

        // It removes the other headers.
        for name in [
            "x-forwarded-host",
            "x-forwarded-client-cert",
            "forwarded",
            "x-real-ip",
            "x_forwarded_for",
        ] {
            assert_eq!(seen.header(name), None, "{} {name}", seen.path);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scope_that_would_be_the_address_of_a_proxy_gets_a_warning() {
    let service = FakeService::start().await;
    let running = Running::start(&url(&service), &["--scope", "header:X-Forwarded-For"]).await;
    running
        .wait_output("all clients behind one proxy are one caller")
        .await;
}
