//! What `run` says when a request shows that the set-up has a flaw.

use testkit::cli::{Running, url};
use testkit::envoy::binary;
use testkit::scratch::Scratch;
use testkit::{
    End, FakeService, RawReply, RawService, Redis, Reply, Request, eventually, new_payment,
};

/// How often `text` is in the output.
fn times_printed(running: &Running, text: &str) -> usize {
    running.output().matches(text).count()
}

/// Waits until all requests so far have their lines.
async fn wait_for_lines(running: &Running) {
    running.ask(&Request::post("/last")).await;
    running.wait_output("/last").await;
}

/// A request, and what `run` must report about its scope.
struct ScopeCase {
    path: &'static str,
    authorization: &'static str,
    /// A part of the advice, or nothing if the case expects none.
    advice: &'static str,
    /// The metric `scope_unstable` after this case and all earlier ones.
    unstable_so_far: u32,
}

/// Sends a payment and its retry, and checks the advice and the metric.
async fn assert_scope_case(running: &Running, service: &FakeService, case: ScopeCase) {
    let ScopeCase {
        path,
        authorization,
        advice,
        unstable_so_far,
    } = case;
    // A random key would get a mark, which makes the advice on credentials needless.
    let key = format!("order-{unstable_so_far}-{}", path.len());
    let request = Request::post(path)
        .key(&key)
        .header("cookie", "session=s3cret")
        .header("authorization", authorization)
        .header("traceparent", "1");

    let first = running.ask(&request).await;
    assert!(
        running.ask(&request).await.replays(&first) && service.executions_of(&key) == 1,
        "{first:?}"
    );

    running.wait_output(advice).await;
    let metrics = running.probe("/metrics").await.text();
    let line = metrics
        .lines()
        .find(|line| line.starts_with("idempotency_scope_unstable"));
    assert!(
        line.is_some_and(|line| line.ends_with(&format!(" {unstable_so_far}"))),
        "{path}: {line:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scope_that_changes_with_each_request_gets_a_warning_and_a_metric() {
    const RULES: &str = "\
rules:
- { name: form, match: { path: { prefix: /form } }, scope: [{ cookie: session }] }
- { name: traced, match: { path: { prefix: /traced } }, scope: [{ header: traceparent }] }
- { name: api, scope: [{ authorization: true }] }
";
    let (service, scratch) = (FakeService::start().await, Scratch::new());

    // The scope's cookie gets its own value again at one path, and a new value at the other.
    service.respond(
        "/form/steady",
        Reply::ok("").header("set-cookie", "session=s3cret; Max-Age=60"),
    );
    service.respond(
        "/form/laravel",
        Reply::ok("").header("set-cookie", "session=other-s3cret"),
    );

    let options = [
        "--config",
        &scratch.put("rules.yaml", RULES),
        "--admin-listen",
        "0",
        "--json",
    ];
    let running = Running::start(&url(&service), &options).await;

    #[rustfmt::skip]
    let cases = [
        // The cookie stays the same, so the only advice is that a replay lacks `Set-Cookie`.
        ScopeCase { path: "/form/steady", authorization: "", advice: "which its replay will lack", unstable_so_far: 0 },
        ScopeCase { path: "/api", authorization: "Bearer s3cret", advice: "", unstable_so_far: 0 },
        ScopeCase { path: "/form/laravel", authorization: "", advice: "gives the scope's cookie a new value", unstable_so_far: 1 },
        ScopeCase { path: "/api", authorization: "AWS4-HMAC-SHA256 Credential=a, Signature=s3cret", advice: "sign each request anew", unstable_so_far: 2 },
        ScopeCase { path: "/traced", authorization: "", advice: "new in each token or request", unstable_so_far: 3 },
    ];
    for case in cases {
        assert_scope_case(&running, &service, case).await;
    }

    // Two responses have set a cookie, but that advice comes once. No credential is printed.
    wait_for_lines(&running).await;
    assert_eq!(
        (
            times_printed(&running, "which its replay will lack"),
            times_printed(&running, "s3cret")
        ),
        (1, 0)
    );
}

/// The two checks, both about what a browser sees, share one `run`.
#[tokio::test(flavor = "multi_thread")]
async fn cors_advice_is_logged_once_and_the_server_header_comes_from_the_service() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    service.respond("/pay", Reply::ok("").header("server", "gunicorn"));
    let running = Running::init(scratch.path(), &url(&service), &[]).await;

    assert_server_header_is_the_services(&running, &service).await;
    assert_cors_advice_comes_once(&running).await;
}

/// An uncovered request, a payment and its replay all have the service's `server` header.
async fn assert_server_header_is_the_services(running: &Running, service: &FakeService) {
    let (key, payment) = new_payment("/pay");
    for request in [&Request::get("/pay"), &payment, &payment] {
        assert_eq!(
            running.ask(request).await.header("server"),
            Some("gunicorn"),
            "{request:?}"
        );
    }
    assert_eq!(service.executions_of(&key), 1);
}

/// A page of another origin can't read a refusal without CORS headers, so `run` advises on `cors`.
async fn assert_cors_advice_comes_once(running: &Running) {
    // Neither a page of the same origin nor a navigation gets the advice.
    let from = |page: &str| {
        Request::post("/pay")
            .authority("api.test")
            .header("origin", page)
    };
    running.ask(&from("https://api.test")).await;
    running
        .ask(&from("https://shop.test").header("sec-fetch-mode", "navigate"))
        .await;
    wait_for_lines(running).await;
    assert_eq!(times_printed(running, "cors: { origins"), 0);

    // These lack a key, so they are refused.
    for _ in 0..2 {
        assert_eq!(running.ask(&from("https://shop.test")).await.status, 400);
    }
    // Seven lines: the earlier payment and its replay, the two requests without advice, the one of
    // `wait_for_lines`, and these two.
    eventually("each request has its line", async || {
        running.events("request").len() == 7
    })
    .await;
    running.wait_output("cors: { origins").await;
    assert_eq!(times_printed(running, "cors: { origins"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_envoy_refuses_is_named_with_its_cause() {
    let reply = RawReply::new(
        "HTTP/1.1 204 No Content\r\nContent-Length: 2\r\n\r\n{}",
        End::Close,
    );
    let (service, scratch) = (RawService::start(reply).await, Scratch::new());
    let running = Running::init(scratch.path(), &service.addr().to_string(), &[]).await;

    let (key, payment) = new_payment("/pay");
    assert_eq!(running.ask(&payment).await.status, 502);
    running
        .wait_output("refused the service's response for /pay as invalid HTTP")
        .await;
    assert_eq!(
        (
            running.ask(&payment).await.status,
            service.executions_of(&key)
        ),
        (424, 1)
    );

    // Envoy's own reason appears for a further request.
    assert_eq!(running.ask(&new_payment("/pay").1).await.status, 502);
    running
        .wait_output("content length not allowed in 1xx or 204")
        .await;
    assert!(!running.output().contains(&key));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_dies_in_its_response_is_not_blamed_for_invalid_http() {
    let reply = RawReply::new(
        "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n{",
        End::Close,
    );
    let (service, scratch) = (RawService::start(reply).await, Scratch::new());
    let running = Running::init(scratch.path(), &service.addr().to_string(), &[]).await;
    let (key, payment) = new_payment("/pay");

    assert!(running.ask(&payment).await.status >= 500);
    running
        .wait_output("ended in the middle of its response for /pay")
        .await;

    assert!(!running.ask(&payment).await.ran());
    assert_eq!(service.executions_of(&key), 1);
    assert_eq!(times_printed(&running, "invalid HTTP"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_untrusted_proxy_is_logged_once() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    // By default `run` trusts loopback, the only address of a test. So this wrapper of Envoy
    // replaces loopback with another network in the generated configuration.
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = --version ] || sed -i 's/127\\.0\\.0\\.0/192.0.2.0/' \"$TMPDIR\"/*/*.json\nexec '{}' \"$@\"\n",
        binary().display()
    );
    let envoy = scratch.put_program("envoy", &script);

    let running = Running::start_with(&url(&service), &["--scope", "shared"], |command| {
        command.env("ENVOY_PATH", envoy);
    })
    .await;

    // `run` marks a request from an untrusted proxy with this header. A client that sends the
    // header itself must not cause the advice.
    running
        .ask(
            &new_payment("/pay")
                .1
                .header("x-idempotency-forwarded-mark", ""),
        )
        .await;
    wait_for_lines(&running).await;
    assert_eq!(times_printed(&running, "--trusted-proxy"), 0);

    // Two requests come through a proxy, and only one line names the option.
    for _ in 0..2 {
        let (key, payment) = new_payment("/behind");
        assert!(
            running
                .ask(&payment.header("x-forwarded-proto", "https"))
                .await
                .ran()
        );
        let seen = service.requests().pop().unwrap();
        assert_eq!(
            (
                seen.header("x-forwarded-proto"),
                service.executions_of(&key)
            ),
            (Some("http"), 1)
        );
        assert_eq!(seen.header("x-idempotency-forwarded-mark"), None);
    }

    eventually("each request has its line", async || {
        times_printed(&running, "/behind") == 2
    })
    .await;
    running.wait_output("--trusted-proxy").await;
    assert_eq!(times_printed(&running, "--trusted-proxy"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn release_statuses_without_the_defaults_or_with_503_get_a_warning() {
    let service = FakeService::start().await;

    for (status, warning) in [
        (409, "release_statuses: [401, 407, 409, 421, 425, 429, 501]"),
        (503, "[slow-release]"),
    ] {
        let file = format!(
            "run: {{ upstream: '{}', listen: 0 }}\nrules: [{{ name: pay, scope: shared, release_statuses: [{status}] }}]\n",
            url(&service)
        );
        let scratch = Scratch::with_files(&[("idempotency.yaml", &file)]);

        let running = Running::start_in(scratch.path()).await;
        running.wait_output(warning).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hash_records_above_1_mib_get_a_warning() {
    let service = FakeService::start().await;
    let redis = Redis::start().await;
    let file = format!(
        "run: {{ upstream: '{}', listen: 0, redis: '{}' }}\n\
         store: {{ redis: {{ format: hash }} }}\n\
         rules: [{{ name: pay, scope: shared, max_response_body_bytes: 2MiB }}]\n",
        url(&service),
        redis.addr()
    );
    let scratch = Scratch::with_files(&[("idempotency.yaml", &file)]);

    let running = Running::start_in(scratch.path()).await;
    running.wait_output("set format: compact").await;
}
