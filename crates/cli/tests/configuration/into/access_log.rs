//! After `--into`, a payment has its line in the user's access log.
//!
//! A detached payment passes two listeners, and should still get one line. `DETACHED_RULE` covers
//! POST below `/payments`. In `logging.yaml`, `/payments/inline` falls back to inline, and
//! `/payments/unreachable` has a cluster of its own. A line is `LABEL STATUS FLAGS HOST`, and the
//! tests see it without the label. The flags are UF for a failed connection, UC for a reset, and DC
//! for a client that has left.

use testkit::manifests::edit;
use testkit::scratch::Scratch;
use testkit::{
    Barrier, Behaviour, Envoy, FakeService, PATIENCE, Port, Protocol, Reply, Request, ask,
    new_payment, unique_key,
};

use super::protected::{
    DETACHED_RULE, Protected, detached_requests, logged_lines, retry, send, send_and_leave, shop,
};

/// The warning of `--into` if it can't merge the two lines.
const TWO_LINES: &str = "a detached request has two lines in this log";

fn protect(source: &str) -> Protected {
    Protected::new(DETACHED_RULE, source, &[])
}

/// Returns a new key, and a payment that has this key as its label too.
fn labelled_payment(path: &str) -> (String, Request) {
    let (key, payment) = new_payment(path);
    let payment = payment.header("x-label", &key);

    (key, payment)
}

/// Sends a request over HTTP/2 under a new label, and returns its lines in alphabetical order.
async fn lines_of(envoy: &Envoy, request: &Request) -> Vec<String> {
    let label = unique_key();
    let request = request.clone().without("x-label").header("x-label", &label);
    ask(envoy, Protocol::Http2, &request).await;

    logged_lines(envoy, &label).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_has_one_line_with_its_host_and_flags() {
    let service = FakeService::start().await;
    service.respond("/payments/created", Reply::echo(201));
    service.respond("/payments/failing", Reply::status(500));
    service.respond("/payments/reset", Reply::hang_up());

    let closed = Port::new();
    let mut protected = protect(&shop("logging.yaml"));
    assert!(!protected.messages.contains(TWO_LINES));
    protected.redirect("unreachable", closed.addr());
    let envoy = protected.start(&service).await;

    for (path, outcome, host, runs) in [
        ("/payments/created", "201 -", service.addr(), 1),
        ("/payments/failing", "500 -", service.addr(), 1),
        ("/payments/unreachable", "503 UF", closed.addr(), 0),
        ("/payments/reset", "503 UC", service.addr(), 1),
    ] {
        let (key, payment) = new_payment(path);

        let lines = lines_of(&envoy, &payment).await;
        assert_eq!(lines, [format!("{outcome} {host}")], "{path}");
        assert_eq!(service.executions_of(&key), runs, "{path}");
    }

    // All four payments were detached, and so passed two listeners.
    assert_eq!(detached_requests(&envoy).await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_is_not_detached_keeps_its_line() {
    let service = FakeService::start().await;
    let envoy = protect(&shop("logging.yaml")).start(&service).await;

    assert_a_replay_and_a_refusal_have_no_host(&envoy, &service).await;
    assert_forwarded_requests_have_the_services_host(&envoy, &service).await;

    // The only detached request was the payment whose replay was checked.
    assert_eq!(detached_requests(&envoy).await, 1);
}

async fn assert_a_replay_and_a_refusal_have_no_host(envoy: &Envoy, service: &FakeService) {
    let (key, payment) = new_payment("/payments");
    assert!(send(envoy, &payment).await.ran());

    // The filter answers a replay and a refusal itself, so they have no host.
    assert_eq!(lines_of(envoy, &payment).await, ["200 - -"]);
    assert_eq!(lines_of(envoy, &payment.body("other")).await, ["422 - -"]);
    assert_eq!(service.executions_of(&key), 1);
}

/// Sends a GET, which no rule covers, and two payments that run inline.
async fn assert_forwarded_requests_have_the_services_host(envoy: &Envoy, service: &FakeService) {
    let forwarded = [format!("200 - {}", service.addr())];

    let read = Request::get("/payments");
    assert_eq!(lines_of(envoy, &read).await, forwarded);

    let (key, on_inline_route) = new_payment("/payments/inline");
    assert_eq!(lines_of(envoy, &on_inline_route).await, forwarded);
    assert_eq!(service.executions_of(&key), 1);

    // The filter can't send trailers itself, so such a request runs inline.
    let (key, payment) = new_payment("/payments");
    let with_trailer = payment.trailer("x-sum", "1");
    assert_eq!(lines_of(envoy, &with_trailer).await, forwarded);
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_result_has_a_line_after_its_client_has_left() {
    let service = FakeService::start().await;
    let envoy = protect(&shop("logging.yaml")).start(&service).await;

    let (key, payment) = labelled_payment("/payments");
    send_and_leave(&envoy, &service, &payment).await;

    // One line is for the client that left without a status, and one for the service's answer.
    let result = format!("201 - {}", service.addr());
    assert_eq!(logged_lines(&envoy, &key).await, ["0 DC -", &result]);
    assert!(retry(&envoy, &payment).await.is_replay());
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_result_has_a_line_after_respond_timeout() {
    let service = FakeService::start().await;
    let barrier = Barrier::new();
    service.on(
        "/payments",
        Behaviour::Barrier(barrier.clone(), Reply::echo(201)),
    );

    let rules = format!("{DETACHED_RULE}  respond_timeout: 200ms\n");
    let protected = Protected::new(&rules, &shop("logging.yaml"), &[]);
    let envoy = protected.start(&service).await;

    let (key, payment) = labelled_payment("/payments");
    assert_eq!(send(&envoy, &payment).await.status, 504);
    barrier.wait_arrived(1, PATIENCE).await;
    barrier.open();

    let result = format!("201 - {}", service.addr());
    assert_eq!(logged_lines(&envoy, &key).await, [&result, "504 - -"]);
    assert!(retry(&envoy, &payment).await.is_replay());
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_has_a_line_if_the_execution_listener_is_unreachable() {
    let service = FakeService::start().await;
    let closed = Port::new();
    let mut protected = protect(&shop("logging.yaml"));
    protected.redirect("idempotency-execute", closed.addr());
    let envoy = protected.start(&service).await;

    let (key, payment) = labelled_payment("/payments");
    let status = send(&envoy, &payment).await.status;

    assert!(status >= 500, "{status}");
    assert_eq!(logged_lines(&envoy, &key).await, [format!("{status} - -")]);
    assert_eq!(service.executions_of(&key), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_format_that_needs_the_clients_connection_keeps_both_lines() {
    let source = edit(&shop("logging.yaml"), "%RESPONSE_FLAGS%", "%PROTOCOL%");
    let protected = protect(&source);
    protected.assert_says(TWO_LINES);
    protected.assert_says("this log needs %PROTOCOL%");

    let service = FakeService::start().await;
    let envoy = protected.start(&service).await;
    let (key, payment) = new_payment("/payments");

    let execution = format!("200 HTTP/1.1 {}", service.addr());
    assert_eq!(
        lines_of(&envoy, &payment).await,
        [&execution, "200 HTTP/2 -"]
    );
    assert_eq!(service.executions_of(&key), 1);
    assert_eq!(detached_requests(&envoy).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_native_module_keeps_both_lines() {
    let scratch = Scratch::new();

    // The route `/payments/inline` adds a header with `%PROTOCOL%`. With the native module, that
    // would make the whole rule inline, so the header gets a fixed value.
    let source = edit(&shop("logging.yaml"), "%PROTOCOL%", "any");
    let protected = Protected::native(&scratch, DETACHED_RULE, &source);
    protected.assert_says(TWO_LINES);

    let service = FakeService::start().await;
    let envoy = protected.start(&service).await;
    let (key, payment) = new_payment("/payments");

    let execution = format!("200 - {}", service.addr());
    assert_eq!(lines_of(&envoy, &payment).await, ["200 - -", &execution]);
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_users_filter_applies_on_both_listeners() {
    const LOGGER: &str = "- name: envoy.access_loggers.stdout";
    // This filter logs only statuses from 400 on. `logged_lines` waits for the line of a request
    // that it sends to `/`, so the service answers that with 404.
    const ONLY_ERRORS: &str = "
            filter:
              status_code_filter:
                comparison: { op: GE, value: { default_value: 400, runtime_key: logged_status } }";

    let service = FakeService::start().await;
    service.respond("/", Reply::status(404));
    service.respond("/payments", Reply::echo(201));
    service.respond("/payments/failing", Reply::status(500));

    let source = edit(
        &shop("logging.yaml"),
        LOGGER,
        &format!("{LOGGER}{ONLY_ERRORS}"),
    );
    let envoy = protect(&source).start(&service).await;

    let (key, payment) = new_payment("/payments");
    for attempt in ["first", "replay"] {
        assert_eq!(lines_of(&envoy, &payment).await, [""; 0], "{attempt}");
    }
    assert_eq!(service.executions_of(&key), 1);

    let (key, failing) = new_payment("/payments/failing");
    let failure = format!("500 - {}", service.addr());
    assert_eq!(lines_of(&envoy, &failing).await, [failure]);
    assert_eq!(lines_of(&envoy, &failing).await, ["424 - -"]);
    assert_eq!(service.executions_of(&key), 1);
}
