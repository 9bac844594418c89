//! What clients get from a service that `run` protects, mostly with flags alone. With flags,
//! execution is detached unless a test says `--inline`.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use testkit::cli::{Running, has_ended, run, url};
use testkit::exit;
use testkit::files::project;
use testkit::scratch::Scratch;
use testkit::{
    Barrier, Client, FakeService, H1, PATIENCE, Port, Protocol, Reply, Request, eventually,
    new_payment, process, refusal,
};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

/// The script `stripe_client.py` creates one charge with Stripe's SDK, and prints its id.
#[tokio::test(flavor = "multi_thread")]
async fn the_stripe_sdk_times_out_and_gets_the_result_of_the_one_execution() {
    let sdk = testkit::provided::tool("stripe");
    let service = FakeService::start().await;
    let charge = Reply::ok(r#"{"id": "ch_1", "object": "charge"}"#)
        .header("content-type", "application/json");
    service.respond("/v1/charges", charge.after(Duration::from_secs(3)));
    let running = Running::start(&url(&service), &["--scope", "authorization", "--json"]).await;

    // The SDK gives up before the service's 3 s are over, and retries by itself.
    let mut client = Command::new("python3");
    client
        .arg(project("crates/cli/tests/run/stripe_client.py"))
        .arg(format!("http://{}", running.addr));
    client.env("PYTHONPATH", sdk).env("no_proxy", "127.0.0.1");
    let said = tokio::task::spawn_blocking(move || process::run(&mut client))
        .await
        .unwrap();
    assert_eq!(
        (said.lines().next(), service.requests().len()),
        (Some("ch_1"), 1)
    );

    wait_for_lines_of_replay_and_timeout(&running).await;
    assert_store_has_the_default_capacity(&running);
    assert_output_is_json_without_the_api_key(&running);
}

/// The line of a request whose client gave up has no status.
async fn wait_for_lines_of_replay_and_timeout(running: &Running) {
    let is_replay = |request: &Value| request["outcome"] == "replayed" && request["status"] == 200;
    eventually("the replay is reported", async || {
        running.events("request").iter().any(is_replay)
    })
    .await;
    let has_timed_out = |request: &Value| request["status"].is_null();
    eventually("a time-out is reported", async || {
        running.events("request").iter().any(has_timed_out)
    })
    .await;
}

/// By default, the store has room for 10 new keys per second.
fn assert_store_has_the_default_capacity(running: &Running) {
    let listening = &running.events("listening")[0];
    assert!(listening["sustained_keys_per_second"].as_f64().unwrap() >= 10.0);
}

/// The SDK's API key begins with `sk_test`.
fn assert_output_is_json_without_the_api_key(running: &Running) {
    assert!(
        running
            .output()
            .lines()
            .all(|line| line.starts_with('{') && !line.contains("sk_test"))
    );
}

/// The checks share one `run`, and the last one kills it.
#[tokio::test(flavor = "multi_thread")]
async fn one_line_protects_a_service_and_no_envoy_outlives_the_command() {
    let service = FakeService::start().await;
    let upstream = format!("http://localhost:{}", service.addr().port());
    let mut running = Running::start(&upstream, &["--scope", "header:x-account-id"]).await;
    running.wait_output("curl").await;
    let start_lines = running.output();
    for note in [
        "new keys per second",
        "on_abandoned is retain",
        "/idempotency/records_127.0.0.1_",
    ] {
        assert!(start_lines.contains(note), "{note}");
    }

    assert_suggested_request_works(&start_lines, &running, &service).await;
    let key = assert_a_request_outlives_its_client(&running, &service).await;
    assert_uncovered_requests_and_upgrades_pass(&running, &service).await;
    assert_a_covered_request_needs_a_key(&running).await;
    assert_request_lines_hide_private_data(&running, &start_lines, &key).await;
    assert_files_are_private_and_valid(&running);
    assert_a_second_instance_is_refused_the_port(&running, &upstream);
    assert_envoy_ends_with_a_killed_command(&mut running).await;
}

/// A payment whose client leaves runs to its end, and is replayed. Returns its key.
async fn assert_a_request_outlives_its_client(running: &Running, service: &FakeService) -> String {
    let barrier = service.hold("/slow");
    let (key, slow) = new_payment("/slow?card=4242");
    running.begin(service, &slow).await.abort();
    running.wait_output("the client left").await;
    barrier.open();
    assert!(running.ask(&slow).await.is_replay());
    assert_eq!(service.executions_of(&key), 1);
    key
}

async fn assert_uncovered_requests_and_upgrades_pass(running: &Running, service: &FakeService) {
    assert!(running.ask(&Request::get("/uncovered")).await.ran());

    let socket = Request::get("/socket")
        .header("connection", "upgrade")
        .header("upgrade", "websocket");
    running.ask(&socket).await;
    assert_eq!(
        service.requests().last().unwrap().header("upgrade"),
        Some("websocket")
    );
}

async fn assert_a_covered_request_needs_a_key(running: &Running) {
    assert_eq!(
        running.ask(&Request::post("/keyless")).await.kind(),
        refusal(400, "missing-key")
    );
    running
        .wait_output("POST /keyless 400 refused.missing-key")
        .await;
}

/// The lines after the start show nothing of the payment to `/slow`: not its key, its query
/// (`card`), its caller (`alice`) or its body (`amount`). None is a warning or about `/uncovered`.
async fn assert_request_lines_hide_private_data(running: &Running, start_lines: &str, key: &str) {
    running.wait_output("POST /slow 200 replayed").await;

    let output = running.output();
    let lines = output.strip_prefix(start_lines).unwrap();
    for hidden in [key, "card", "alice", "amount", "/uncovered", "warning"] {
        assert!(!lines.contains(hidden), "{hidden}");
    }
}

fn assert_a_second_instance_is_refused_the_port(running: &Running, upstream: &str) {
    let busy = running.addr.to_string();
    run(&[
        "run",
        "--upstream",
        upstream,
        "--scope",
        "shared",
        "--listen",
        &busy,
    ])
    .expect(exit::USAGE, "already in use");
}

async fn assert_envoy_ends_with_a_killed_command(running: &mut Running) {
    let envoy = running.envoy();
    running.signal(libc::SIGKILL);
    assert_eq!(running.exit_code().await, None);
    eventually("Envoy ends", async || has_ended(&envoy)).await;
}

/// The start lines suggest a curl command, with the key `order-1`. Its request must work.
async fn assert_suggested_request_works(
    start_lines: &str,
    running: &Running,
    service: &FakeService,
) {
    let curl = start_lines
        .lines()
        .find(|line| line.trim_start().starts_with("curl"))
        .unwrap();
    let words = shlex::split(curl).unwrap();
    let headers = words.iter().filter_map(|word| word.split_once(": "));
    let shown = headers.fold(
        Request::post("/").without("x-account-id"),
        |to, (name, value)| to.header(name, value),
    );
    assert!(words.contains(&format!("http://{}/", running.addr)));
    let first = running.ask(&shown).await;
    assert!(first.ran() && running.ask(&shown).await.replays(&first));
    assert_eq!(service.executions_of("order-1"), 1);
}

/// Only its owner can open the folder of Envoy's files, and `validate` accepts `envoy.json`.
fn assert_files_are_private_and_valid(running: &Running) {
    let folder = running.folder().unwrap();
    assert_eq!(
        folder.metadata().unwrap().permissions().mode() & 0o777,
        0o700
    );
    run(&[
        "validate",
        "--strict",
        // `run` keeps its connections to the service open. That is safe only because `run`
        // controls the Envoy process, which `validate` can't see in the file.
        "--allow=execute-http2",
        "--allow=scope-forgeable",
        folder.join("envoy.json").to_str().unwrap(),
    ])
    .expect(0, "ok, rules default");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_may_start_after_run_and_an_inline_stream_may_outlast_the_timeout() {
    let port = Port::new();
    let arguments = [
        "--scope",
        "shared",
        "--inline",
        "--timeout",
        "2s",
        "--on-abandoned",
        "takeover",
        "--store",
        "embedded",
        "--admin",
        "0",
        "--labels",
        "key",
    ];
    let running = Running::start(&port.addr().to_string(), &arguments).await;
    assert_start_lines_describe_the_options(&running).await;

    // The service is not there yet, so the key is released.
    let (key, stream) = new_payment("/stream");
    assert_eq!(running.ask(&stream).await.status, 503);

    // It starts, and sends the first half of a response.
    let service = FakeService::serve(port.listen());
    let rest = Barrier::new();
    service.respond(
        "/stream",
        Reply::ok("begin")
            .no_content_length()
            .wait(&rest)
            .chunk("end"),
    );
    let mut streaming = Client::connect(running.addr, Protocol::Http1)
        .await
        .start(&stream)
        .await
        .unwrap();
    streaming.head().await.unwrap();
    assert_eq!(streaming.read_exactly(5).await.unwrap(), b"begin");

    // Another request times out, which shows that the 2 s are over. The stream still goes on.
    service.hold("/hangs");
    let (hanging_key, hanging) = new_payment("/hangs");
    assert_eq!(running.ask(&hanging).await.status, 504);
    assert_eq!(running.ask(&hanging).await.kind(), refusal(424, "failed"));
    rest.open();
    assert_eq!(streaming.finish().await.unwrap().text(), "beginend");
    assert_eq!(
        (
            service.executions_of(&key),
            service.executions_of(&hanging_key)
        ),
        (1, 1)
    );
}

/// `run` warns that the service is not there, and has a line on each of its further options.
async fn assert_start_lines_describe_the_options(running: &Running) {
    running
        .wait_output("start the service, or correct --upstream")
        .await;
    for note in [
        "on_abandoned is takeover",
        "records are in memory",
        "execution is inline",
        "admin interface is at http://127.0.0.1:",
    ] {
        assert!(running.output().contains(note), "{note}");
    }
    running
        .wait_output("--labels has no effect while the records are in memory: add --store")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_breaks_off_is_reported_without_a_status() {
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let scratch = Scratch::new();
    // The body is not hashed, so the request goes on to the service before its end.
    let rule =
        "{name: a, scope: shared, fingerprint: {body: false}, max_request_body_bytes: unlimited}";
    let file = scratch.put("rules.yaml", &format!("rules: [{rule}]"));
    let options = ["--config", &file, "--json"];
    let running = Running::start(&service.local_addr().unwrap().to_string(), &options).await;

    // The client announces nine bytes, sends four, and leaves once the service has the request.
    let mut client = H1::connect(running.addr).await.unwrap();
    let headers = "host: a\r\nidempotency-key: k\r\nexpect: 100-continue\r\ncontent-length: 9";
    client
        .write_raw(format!("POST / HTTP/1.1\r\n{headers}\r\n\r\nhalf").as_bytes())
        .await
        .unwrap();
    let arrival = async {
        // The command's own probe of the service sends nothing.
        loop {
            let (mut connection, _) = service.accept().await.unwrap();
            if connection.read_u8().await.is_ok() {
                return connection;
            }
        }
    };
    let _upload = tokio::time::timeout(PATIENCE, arrival).await.unwrap();
    client.abort();
    eventually("it is reported", async || {
        !running.events("request").is_empty()
    })
    .await;
    assert_eq!(running.events("request")[0]["status"], Value::Null);
}
