//! Which forwarding headers reach the service.
//!
//! `run` believes those of a trusted proxy. The tests' clients are on loopback, which is trusted
//! unless `--trusted-proxy` is `none`.

use testkit::cli::{Running, url};
use testkit::scratch::Scratch;
use testkit::{Origin, Request, Seen, new_payment, unique_key};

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

/// What the service sees of a request on each way to it. The client also tries to steer Envoy.
async fn seen_on_each_way(origin: &Origin, running: &Running, sent: &[(&str, &str)]) -> Vec<Seen> {
    let steering = [
        ("x-envoy-retry-on", "5xx"),
        ("x-envoy-upstream-stream-duration-ms", "1"),
        ("x-envoy-internal", "true"),
        ("x-envoy-external-address", "10.0.0.1"),
        ("x-idempotency-forwarded-for", "10.0.0.1"),
        ("x-idempotency-forwarded-proto", "forged"),
    ];

    let mut all = Vec::new();
    for path in ["/uncovered", "/inline", "/detached", "/direct"] {
        let (key, request) = new_payment(path);
        let request = sent
            .iter()
            .chain(&steering)
            .fold(request, |to, (name, value)| to.header(name, value));
        assert!(
            running.ask(&request).await.ran() && origin.executions_of(&key) == 1,
            "{path}"
        );

        let seen = origin.requests().pop().unwrap();
        // All of those are removed, and Envoy sets `x-envoy-external-address` to its real peer.
        for (name, _) in steering {
            assert_eq!(
                seen.header(name),
                name.ends_with("address").then_some("127.0.0.1"),
                "{path} {name}"
            );
        }
        all.push(seen);
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn loopback_is_believed_and_appended_and_no_key_or_fingerprint_depends_on_that() {
    let (origin, scratch) = (Origin::start().await, Scratch::new());
    let arguments = [
        "--config",
        &scratch.put("rules.yaml", RULES),
        "--trusted-proxy",
        "10.1.2.3/8,2001:db8::1",
    ];
    let running = Running::start(&url(&origin), &arguments).await;

    // The peer is appended to `x-forwarded-for`, and the other headers arrive unchanged.
    for seen in seen_on_each_way(&origin, &running, &SENT).await {
        assert_eq!(
            seen.header_lines("x-forwarded-for"),
            [b"203.0.113.7, 10.0.0.1,127.0.0.1"]
        );
        for (name, value) in &SENT[1..] {
            assert_eq!(
                seen.header_lines(name),
                [value.as_bytes()],
                "{} {name}",
                seen.path
            );
        }
    }

    // Without a proxy in front, the service learns of Envoy's own peer.
    for seen in seen_on_each_way(&origin, &running, &[]).await {
        assert_eq!(
            [
                seen.header("x-forwarded-for"),
                seen.header("x-forwarded-proto")
            ],
            [Some("127.0.0.1"), Some("http")]
        );
    }

    // The retry comes through a proxy, and still gets the replay.
    let key = unique_key();
    let plain = Request::post("/peer").authority("shop.test:443").key(&key);
    let first = running.ask(&plain).await;
    let forwarded = SENT
        .iter()
        .fold(plain, |to, (name, value)| to.header(name, value));
    assert!(running.ask(&forwarded).await.replays(&first) && origin.executions_of(&key) == 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_is_not_trusted_says_nothing_about_its_client() {
    let (origin, scratch) = (Origin::start().await, Scratch::new());
    let running = Running::start(
        &url(&origin),
        &[
            "--config",
            &scratch.put("rules.yaml", RULES),
            "--trusted-proxy",
            "none",
        ],
    )
    .await;

    for seen in seen_on_each_way(
        &origin,
        &running,
        &[&SENT[..], &[("x_forwarded_for", "10.0.0.1")]].concat(),
    )
    .await
    {
        assert_eq!(
            [
                seen.header("x-forwarded-for"),
                seen.header("x-forwarded-proto")
            ],
            [Some("127.0.0.1"), Some("http")]
        );

        assert!(
            seen.header("x-request-id")
                .is_some_and(|id| id != "request-7")
        );
        // Envoy has replaced the three headers above. The other four are removed, and so is the
        // spelling with underscores.
        for name in SENT[2..6]
            .iter()
            .map(|(name, _)| *name)
            .chain(["x_forwarded_for"])
        {
            assert_eq!(seen.header(name), None, "{} {name}", seen.path);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scope_that_would_be_the_address_of_a_proxy_gets_a_warning() {
    let origin = Origin::start().await;
    let running = Running::start(&url(&origin), &["--scope", "header:X-Forwarded-For"]).await;
    running
        .wait_output("all clients behind one proxy are one caller")
        .await;
}
