//! `run --forward-key-as` gives the service the key under another header name. A proxy in Go would
//! resend a request that has `Idempotency-Key` or `X-Idempotency-Key`.

use testkit::cli::{Running, run, run_in, url};
use testkit::exit;
use testkit::grpc::new_call;
use testkit::scratch::Scratch;
use testkit::{FakeService, Protocol, Request, new_payment, send_once, unique_key};

const RULES: &str = "\
defaults: { scope: [{ header: x-account-id }], fingerprint: { authority: host } }
rules:
- { name: inline, match: { path: { prefix: /inline } }, grpc: protect }
- { name: detached, match: { path: { prefix: /detached } }, execution: detached, grpc: protect }
- { name: shadow, match: { path: { prefix: /shadow } }, mode: shadow }
- { name: own, match: { path: { prefix: /own } }, header: X-Order-Key, execution: detached }
- { name: hook, match: { path: { prefix: /hook } }, key: { from: [{ header: webhook-id }] } }
";
const NAME: &str = "x-operation-key";

/// The last request had the key under `NAME` and no other name, and no earlier request had it.
fn assert_renamed(service: &FakeService, key: &str) {
    let seen = service.requests().pop().unwrap();
    assert_eq!(seen.header_lines(NAME), [key.as_bytes()], "{}", seen.path);
    for name in [
        "idempotency-key",
        "x-idempotency-key",
        "x-order-key",
        "x_operation_key",
    ] {
        assert_eq!(seen.header(name), None, "{} {name}", seen.path);
    }
    assert_eq!(service.executions(|seen| seen.header(NAME) == Some(key)), 1);
}

/// Adds headers that a client could use to pass another key to the service.
fn with_forgeries(request: Request) -> Request {
    request
        .header("X-Operation-Key", "forged")
        .header("x_operation_key", "forged")
        .header("x-idempotency-key", "forged")
}

/// `run` starts once without the option. All checks share the second start, which has it.
#[tokio::test(flavor = "multi_thread")]
async fn the_service_gets_the_key_only_under_the_new_name_and_records_stay_the_same() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let file = scratch.put("rules.yaml", RULES);
    let store = scratch.path().join("records.db");
    let options = ["--config", &file, "--store", store.to_str().unwrap()];

    // A payment is made without the option, and is still replayed with it.
    let mut running = Running::start(&url(&service), &options).await;
    let (earlier_key, earlier) = new_payment("/detached");
    let first = running.ask(&earlier).await;
    running.signal(libc::SIGTERM);
    assert_eq!(running.exit_code().await, Some(0));

    let options = [&options[..], &["--forward-key-as", "X-Operation-Key"]].concat();
    let running = Running::start(&url(&service), &options).await;
    assert!(first.ran() && running.ask(&earlier).await.replays(&first));
    assert_eq!(service.executions_of(&earlier_key), 1);

    assert_each_way_renames_the_key(&running, &service).await;
    assert_keys_from_other_headers_are_renamed(&running, &service).await;
    assert_a_forged_header_without_a_key_is_removed(&running, &service).await;
    assert_a_new_key_header_is_not_reloaded(&running, &scratch).await;
}

/// The header is renamed under each kind of rule and under none, for HTTP and for gRPC.
async fn assert_each_way_renames_the_key(running: &Running, service: &FakeService) {
    for path in ["/inline", "/detached", "/shadow", "/uncovered"] {
        let (key, payment) = new_payment(path);
        let payment = with_forgeries(payment);
        let first = running.ask(&payment).await;
        if ["/inline", "/detached"].contains(&path) {
            assert!(running.ask(&payment).await.replays(&first), "{path}");
        }
        assert_renamed(service, &key);

        let (key, call) = new_call(&format!("{path}.Payments/Pay"));
        let answer = send_once(running.addr, Protocol::Http2, &with_forgeries(call)).await;
        assert_eq!(answer.unwrap().grpc_status(), Some(0), "{path}");
        assert_renamed(service, &key);
    }
}

/// These rules read the key from another header. An `Idempotency-Key` beside it gets 400.
async fn assert_keys_from_other_headers_are_renamed(running: &Running, service: &FakeService) {
    for (path, header) in [("/own", "x-order-key"), ("/hook", "webhook-id")] {
        let key = unique_key();
        let request = with_forgeries(Request::post(path).header(header, &key));

        let ambiguous = running.ask(&request.clone().key("forged")).await;
        assert_eq!(ambiguous.status, 400, "{path}");
        assert_eq!(running.ask(&request).await.status, 200, "{path}");
        assert_renamed(service, &key);
    }

    // The last request was the webhook. A header under `key.from` is copied, so it arrives too.
    let hook = service.requests().pop().unwrap();
    assert_eq!(hook.header("webhook-id"), hook.header(NAME));
}

async fn assert_a_forged_header_without_a_key_is_removed(running: &Running, service: &FakeService) {
    running
        .ask(&Request::post("/uncovered").header(NAME, "forged"))
        .await;
    assert_eq!(service.requests().pop().unwrap().header(NAME), None);
}

async fn assert_a_new_key_header_is_not_reloaded(running: &Running, scratch: &Scratch) {
    scratch.put(
        "rules.yaml",
        &format!("{RULES}- {{ name: new, header: x-new }}"),
    );
    running
        .wait_output("a change of the headers for the key needs a new Envoy")
        .await;
}

/// Prints a configuration instead of writing it.
const INIT: [&str; 5] = [
    "init",
    "-",
    "--scope=header:x-account-id",
    "--upstream",
    "http://127.0.0.1:1",
];

#[test]
fn a_useless_or_harmful_header_name_is_refused() {
    for (name, why) in [
        ("X-Idempotency-Key", "a proxy in Go resends"),
        ("x-IDEMPOTENCY-key", "a proxy in Go resends"),
        ("Idempotency-Key", "a proxy in Go resends"),
        ("x_idempotency_key", "letters, digits and hyphens"),
        ("", "letters, digits and hyphens"),
        ("a: b", "letters, digits and hyphens"),
        ("Authorization", "a meaning of its own"),
        ("connection", "a meaning of its own"),
        ("x-envoy-retry-on", "a meaning of its own"),
        ("X-Account-Id", "rule default reads the header x-account-id"),
    ] {
        run(&[&INIT[..], &["--forward-key-as", name]].concat()).expect(exit::USAGE, why);
    }
}

#[test]
fn validate_refuses_a_harmful_name_and_an_execution_that_cannot_rename() {
    let scratch = Scratch::new();
    let yaml = run(&[&INIT[..], &["--forward-key-as", "X-Operation-Key"]].concat()).out;
    let validate = |yaml: &str| {
        scratch.put("idempotency.yaml", yaml);
        run_in(
            scratch.path(),
            &["validate", "--strict", "idempotency.yaml"],
        )
    };
    validate(&yaml).expect(0, "ok");
    validate(&yaml.replace(NAME, "X-Idempotency-Key"))
        .expect(exit::FINDINGS, "a proxy in Go resends");
    validate(&yaml.replace("execution: detached", "execution: detached_direct"))
        .expect(exit::FINDINGS, "can't rename a header");
}
