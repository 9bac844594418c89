//! A request that outlasts its client's time limit, and the `x-request-id` by which it is found.
//!
//! After `--timeout`, the client of a detached request gets 504, and the request goes on until
//! `execute_timeout`.

use serde_json::Value;
use testkit::cli::{Running, run_in, url};
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::{
    FakeService, PATIENCE, Protocol, Reply, Request, Response, new_payment, poll_until, refusal,
    retry_until,
};

/// The two checks share one `run`.
#[tokio::test(flavor = "multi_thread")]
async fn with_the_file_of_init_a_slow_payment_is_replayed_and_a_failed_one_has_one_id_everywhere() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let running = Running::init(scratch.path(), &url(&service), &["--timeout=1s"]).await;

    assert_a_slow_payment_is_replayed(&running, &service, &scratch).await;
    assert_a_failure_has_one_id(&running, &service, &scratch).await;
    assert_eq!(running.events("warning"), [] as [Value; 0]);
}

/// The client gets 504 after the `--timeout` of 1 s. The payment goes on, and a retry gets its
/// result.
async fn assert_a_slow_payment_is_replayed(
    running: &Running,
    service: &FakeService,
    scratch: &Scratch,
) {
    let barrier = service.hold("/slow");
    let (key, slow) = new_payment("/slow");
    let late = running.ask(&slow).await;
    assert_eq!(
        (late.kind(), late.header("x-should-retry")),
        (refusal(504, "in-flight"), Some("true"))
    );
    let seen = service.requests().remove(0);
    let line = line_of(running, seen.header("x-request-id").unwrap()).await;
    assert!(
        line["status"] == 504 && line["outcome"] == "executing",
        "{line}"
    );

    // A reload shortens `execute_timeout`. The running payment keeps the limit that it began with.
    let file = scratch.path().join("idempotency.yaml");
    std::fs::write(
        &file,
        read(&file).replace("execute_timeout: 2m", "execute_timeout: 1500ms"),
    )
    .unwrap();
    running.wait_output("reloaded").await;
    assert_eq!(running.ask(&slow).await.kind(), refusal(409, "in-flight"));

    barrier.open();
    assert!(final_answer(running, &slow).await.is_replay());
    assert_eq!(service.executions_of(&key), 1);
}

/// The service, the output, the 424 and `inspect` show the same request id. Envoy makes that id,
/// unless a proxy in front has sent one.
async fn assert_a_failure_has_one_id(running: &Running, service: &FakeService, scratch: &Scratch) {
    service.respond("/fails", Reply::status(500));
    for of_proxy in [None, Some("proxy-7")] {
        let (key, request) = new_payment("/fails");
        let first = match of_proxy {
            Some(id) => request.clone().header("x-request-id", id),
            None => request.clone(),
        };
        assert_eq!(running.ask(&first).await.status, 500);

        let seen = service.requests().pop().unwrap();
        let id = seen.header("x-request-id").unwrap().to_owned();
        assert!(of_proxy.is_none_or(|sent| sent == id), "{id}");
        assert_eq!(line_of(running, &id).await["status"], 500);

        let refused = running.ask(&request).await;
        assert_eq!(
            (refused.status, &refused.json()["request_id"]),
            (424, &Value::from(&*id))
        );
        run_in(
            scratch.path(),
            &["inspect", refused.json()["instance"].as_str().unwrap()],
        )
        .expect(0, &id);
        assert_eq!(service.executions_of(&key), 1);
        assert!(!running.output().contains(&key));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_detached_requests_get_the_longer_limit_and_a_stop_waits_for_them() {
    const RULES: &str = "defaults: { scope: shared, execution: detached, fingerprint: { authority: host } }\nrules:\n\
        - { name: inline, match: { path: { prefix: /held/inline } }, execution: inline }\n\
        - { name: own, match: { path: { prefix: /held/own } }, execute_timeout: 3s }\n\
        - { name: rest }\n";
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let (file, store) = (
        scratch.put("rules.yaml", RULES),
        scratch.path().join("records.db"),
    );
    let options = [
        "--config",
        &file,
        "--store",
        store.to_str().unwrap(),
        "--timeout=1s",
        "--execute-timeout=10m",
    ];
    let mut running = Running::start(&url(&service), &options).await;
    running
        .wait_output("--execute-timeout doesn't apply to rules that have an execute_timeout")
        .await;

    // The service holds four requests, and each client gets 504 after a second. `slow` has the rule
    // `rest`, so it may run for 10 minutes. `own` may run for the 3 s of its own rule.
    let barrier = service.hold("/held");
    let [(key, slow), (own_key, own), (inline_key, inline)] =
        ["/held/slow", "/held/own", "/held/inline"].map(new_payment);
    let uncovered = Request::get("/held/page");
    let (late, of_own, of_inline, of_uncovered) = tokio::join!(
        running.ask(&slow),
        running.ask(&own),
        running.ask(&inline),
        running.ask(&uncovered)
    );
    assert_eq!(
        [late.kind(), of_own.kind()],
        [refusal(504, "in-flight"), refusal(504, "in-flight")]
    );
    assert_eq!([of_inline.status, of_uncovered.status], [504; 2]);

    // The inline request has failed at its 504, and `own` fails after its 3 s. Only `slow` goes on.
    for ended in [&inline, &own] {
        assert_eq!(
            final_answer(&running, ended).await.kind(),
            refusal(424, "failed")
        );
    }
    wait_for_line_of_slow_request(&running, &service, &key).await;

    // The stop says that it waits for `slow`, for more than the 600 s of `--execute-timeout`.
    running.signal(libc::SIGTERM);
    running.wait_output(" s at most").await;
    let seconds = announced_wait_in_seconds(&running.output());
    assert!(seconds > 600, "{seconds}");
    barrier.open();
    assert_eq!(running.exit_code().await, Some(0));

    // The next start finds the result that the stop has waited for.
    let running = Running::start(&url(&service), &options).await;
    assert!(running.ask(&slow).await.is_replay());
    assert_eq!(
        [key, own_key, inline_key].map(|key| service.executions_of(&key)),
        [1; 3]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_of_a_stop_includes_the_wait_for_the_service() {
    const RULES: &str = "rules:\n\
        - { name: all, scope: shared, execution: detached, execute_timeout: 10m, wait_for_service: 5m }\n";
    let service = FakeService::start().await;
    let scratch = Scratch::new();
    let file = scratch.put("rules.yaml", RULES);
    let mut running = Running::start(&url(&service), &["--config", &file]).await;

    let barrier = service.hold("/held");
    let (key, request) = new_payment("/held");
    let _pending = running.begin(&service, &request).await;
    running.signal(libc::SIGTERM);
    running.wait_output(" s at most").await;

    let seconds = announced_wait_in_seconds(&running.output());
    assert!(seconds > 900, "{seconds}");

    barrier.open();
    assert_eq!(running.exit_code().await, Some(0));
    assert_eq!(service.executions_of(&key), 1);
}

/// The line says that the request with this key goes on, and has the id that the service saw.
async fn wait_for_line_of_slow_request(running: &Running, service: &FakeService, key: &str) {
    running
        .wait_output(
            "POST /held/slow 504 executing (the request goes on, and a retry with its key gets the result)",
        )
        .await;
    let seen = service
        .requests()
        .into_iter()
        .find(|seen| seen.key() == Some(key.as_bytes()))
        .unwrap();
    running
        .wait_output(&format!(
            " request_id={}\n",
            seen.header("x-request-id").unwrap()
        ))
        .await;
}

/// The number N in a stop's line "… 1 execution: N s at most".
fn announced_wait_in_seconds(output: &str) -> u32 {
    let (line, _) = output.split_once(" s at most").unwrap();
    assert!(line.contains("1 execution"), "{line}");
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

/// The first answer to a retry that is not 409.
async fn final_answer(running: &Running, request: &Request) -> Response {
    let is_final = |answer: &Response| answer.status != 409;
    let (answer, _) = retry_until(running.addr, Protocol::Http1, request, is_final).await;
    answer
}

/// The line that `run` prints for this request.
async fn line_of(running: &Running, request_id: &str) -> Value {
    let find = async || {
        running
            .events("request")
            .into_iter()
            .find(|line| line["request_id"] == request_id)
    };
    poll_until(PATIENCE, "the request has a line", find).await
}
