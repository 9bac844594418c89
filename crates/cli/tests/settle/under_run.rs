//! `run --settle`, from `init` to the stop.

use serde_json::json;
use testkit::cli::settle::service::{CONTROL, PAID, SECRET, Service, with_control};
use testkit::cli::settle::settling::value_of;
use testkit::cli::{Cli, Running, run_in, url};
use testkit::envoy::binary;
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::{Origin, RawReply, Reply, eventually, new_payment, refusal};

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_gets_the_answer_of_the_service_once_the_rule_has_its_labels() {
    let (origin, scratch) = (Origin::start().await, Scratch::new());
    origin.respond("/pay", Reply::status(500));
    origin.respond("/hangs", Reply::status(500));
    let service =
        Service::start(
            |question, _| match question.body["data"]["labels"]["path"].as_str() {
                Some("/hangs") => RawReply::hang(),
                _ => with_control(
                    201,
                    "outcome=complete",
                    &[("location", b"/pay/1"), ("set-cookie", b"a=b")],
                    PAID.as_bytes(),
                ),
            },
        );
    let (service, upstream) = (service.await, url(&origin));
    let init = [
        "init",
        "--upstream",
        &upstream,
        "--listen",
        "0",
        "--scope",
        "header:x-account-id",
        "--admin-listen",
        "0",
    ];
    run_in(
        scratch.path(),
        &[
            &init[..],
            &["--labels", "path,key", "--settle", &service.url()],
        ]
        .concat(),
    )
    .expect(0, "wrote");
    let file = scratch.path().join("idempotency.yaml");
    let arguments = ["--config", file.to_str().unwrap(), "--json"];
    Cli::new(&[&["run"], &arguments[..]].concat())
        .env("ENVOY_PATH", binary())
        .env_remove("IDEMPOTENCY_SETTLE_SECRET")
        .run()
        .expect(2, "--settle: IDEMPOTENCY_SETTLE_SECRET is not set");

    let mut running = Running::start_with(&upstream, &arguments, |command| {
        command.env("IDEMPOTENCY_SETTLE_SECRET", SECRET);
    })
    .await;
    running.wait_output("its labels lack caller").await;
    assert!(
        !String::from_utf8_lossy(&std::fs::read(running.envoy().join("environ")).unwrap())
            .contains(SECRET)
    );
    let (_, nameless) = new_payment("/pay");
    assert_eq!(running.ask(&nameless).await.status, 500);
    running.wait_output("lacks its key or its caller").await;

    let with_caller = read(&file).replace("[path, key]", "[path, key, caller]");
    assert_ne!(with_caller, read(&file));
    std::fs::write(
        &file,
        with_caller.replace(
            "rules:\n",
            "rules:\n- { name: added, match: { path: { prefix: /pay } } }\n",
        ),
    )
    .unwrap();
    running.wait_output("\"reloaded\"").await;
    let (key, payment) = new_payment("/pay");
    for request in [&payment, &new_payment("/hangs").1] {
        assert_eq!(running.ask(request).await.status, 500);
    }
    eventually("the audit line", async || {
        !running.events("audit").is_empty()
    })
    .await;
    let retry = running.ask(&payment).await;
    assert_eq!(
        (retry.status, retry.is_replay(), &*retry.text()),
        (201, true, PAID)
    );
    assert_eq!(
        ["location", "set-cookie", CONTROL].map(|name| retry.header(name)),
        [Some("/pay/1"), None, None]
    );
    assert_eq!(
        (
            origin.executions_of(&key),
            &running.events("audit")[0]["rule"]
        ),
        (1, &json!("added"))
    );
    assert_eq!(running.ask(&nameless).await.kind(), refusal(424, "failed"));

    eventually("two records are open, and one question hangs", async || {
        let metrics = running.probe("/metrics").await.text();
        assert!(metrics.contains("\nidempotency_executed"));
        let hangs = service
            .questions()
            .iter()
            .any(|question| question.body["data"]["labels"]["path"] == "/hangs");
        hangs && value_of(&metrics, "open_records") == Some(2)
    })
    .await;
    running.signal(libc::SIGINT);
    assert_eq!(running.exit_code().await, Some(0));
    assert!(
        ["secret-", &key]
            .iter()
            .all(|private| !running.output().contains(private)),
        "{}",
        running.output()
    );
}
