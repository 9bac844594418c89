//! `run --settle`, from `init` to the stop.
//!
//! `run` asks the service about each open record. It stores the answer only if the record's labels
//! have the key and the caller.

use testkit::cli::settle::service::{CONTROL, PAID, SECRET, Service, with_control};
use testkit::cli::settle::settling::value_of;
use testkit::cli::{Cli, Running, run_in, url};
use testkit::envoy::binary;
use testkit::exit;
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::{FakeService, RawReply, Reply, Request, eventually, new_payment, refusal};

/// A service that fails each payment, the endpoint that settles them, and the file of `init`, whose
/// labels lack `caller`.
struct SettleFixture {
    fake_service: FakeService,
    /// It says that each payment is complete, but never answers about `/hangs`.
    service: Service,
    scratch: Scratch,
}

impl SettleFixture {
    async fn init() -> Self {
        let fake_service = FakeService::start().await;
        fake_service.respond("/pay", Reply::status(500));
        fake_service.respond("/hangs", Reply::status(500));

        let service = Service::start(|query, _| {
            if query.body["data"]["labels"]["path"] == "/hangs" {
                return RawReply::hang();
            }
            with_control(
                201,
                "outcome=complete",
                &[("location", b"/pay/1"), ("set-cookie", b"a=b")],
                PAID.as_bytes(),
            )
        })
        .await;

        let scratch = Scratch::new();
        let init = [
            "init",
            "--upstream",
            &url(&fake_service),
            "--listen",
            "0",
            "--scope",
            "header:x-account-id",
            "--admin-listen",
            "0",
            "--labels",
            "path,key",
            "--settle",
            &service.url(),
        ];
        run_in(scratch.path(), &init).expect(0, "wrote");

        Self {
            fake_service,
            service,
            scratch,
        }
    }

    fn file(&self) -> String {
        let file = self.scratch.path().join("idempotency.yaml");
        file.display().to_string()
    }

    async fn run(&self) -> Running {
        let arguments = ["--config", &self.file(), "--json"];
        let running = Running::start_with(&url(&self.fake_service), &arguments, |command| {
            command.env("IDEMPOTENCY_SETTLE_SECRET", SECRET);
        })
        .await;

        running.wait_output("its labels lack caller").await;
        running
    }

    /// Adds the label `caller`, and the rule `added` for `/pay`.
    async fn reload_with_caller(&self, running: &Running) {
        let old = read(self.file());
        let with_caller = old.replace("[path, key]", "[path, key, caller]");
        assert_ne!(with_caller, old);

        let rules = "rules:\n- { name: added, match: { path: { prefix: /pay } } }\n";
        std::fs::write(self.file(), with_caller.replace("rules:\n", rules)).unwrap();
        running.wait_output("\"reloaded\"").await;
    }

    fn has_hanging_question(&self) -> bool {
        self.service
            .questions()
            .iter()
            .any(|query| query.body["data"]["labels"]["path"] == "/hangs")
    }
}

/// Sends a payment that fails, and returns its key and its request.
async fn fail_payment(running: &Running, path: &str) -> (String, Request) {
    let (key, payment) = new_payment(path);
    assert_eq!(running.ask(&payment).await.status, 500);
    (key, payment)
}

/// Leaves a failed record that can't be settled, and returns its request.
async fn fail_without_caller(running: &Running) -> Request {
    let (_, payment) = fail_payment(running, "/pay").await;
    running.wait_output("lacks its key or its caller").await;
    payment
}

async fn wait_until_settled(running: &Running) {
    eventually("the audit line", async || {
        !running.events("audit").is_empty()
    })
    .await;
}

/// Stops `run`, which must succeed and have printed neither the secret nor `key`.
async fn assert_stops_cleanly(mut running: Running, key: &str) {
    running.signal(libc::SIGINT);
    assert_eq!(running.exit_code().await, Some(0));

    let output = running.output();
    // The URL of the service and its answer both contain `secret-`.
    for private in ["secret-", key] {
        assert!(!output.contains(private), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn run_refuses_to_start_without_the_secret() {
    let fixture = SettleFixture::init().await;

    Cli::new(&["run", "--config", &fixture.file(), "--json"])
        .env("ENVOY_PATH", binary())
        .env_remove("IDEMPOTENCY_SETTLE_SECRET")
        .run()
        .expect(
            exit::USAGE,
            "--settle: IDEMPOTENCY_SETTLE_SECRET is not set",
        );
}

#[tokio::test(flavor = "multi_thread")]
async fn envoy_does_not_inherit_the_secret() {
    let fixture = SettleFixture::init().await;
    let running = fixture.run().await;

    let environment = std::fs::read(running.envoy().join("environ")).unwrap();
    assert!(!String::from_utf8_lossy(&environment).contains(SECRET));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_gets_the_answer_of_the_service_once_the_rule_has_its_labels() {
    let fixture = SettleFixture::init().await;
    let running = fixture.run().await;
    let nameless = fail_without_caller(&running).await;

    fixture.reload_with_caller(&running).await;
    let (key, payment) = fail_payment(&running, "/pay").await;
    wait_until_settled(&running).await;

    let retry = running.ask(&payment).await;
    assert_eq!(
        (retry.status, retry.is_replay(), &*retry.text()),
        (201, true, PAID)
    );
    assert_eq!(
        ["location", "set-cookie", CONTROL].map(|name| retry.header(name)),
        [Some("/pay/1"), None, None]
    );
    assert_eq!(fixture.fake_service.executions_of(&key), 1);
    assert_eq!(running.events("audit")[0]["rule"], "added");

    // The record from before the reload still lacks its caller, and stays failed.
    assert_eq!(running.ask(&nameless).await.kind(), refusal(424, "failed"));
    assert_stops_cleanly(running, &key).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_question_that_hangs_counts_as_open_and_does_not_prevent_the_stop() {
    let fixture = SettleFixture::init().await;
    let running = fixture.run().await;
    fail_without_caller(&running).await;

    fixture.reload_with_caller(&running).await;
    let (key, _) = fail_payment(&running, "/pay").await;
    fail_payment(&running, "/hangs").await;
    wait_until_settled(&running).await;

    // The two open records are the one without a caller, and that of `/hangs`.
    eventually("two records are open, and one question hangs", async || {
        let metrics = running.probe("/metrics").await.text();
        // The same page also has the filter's metrics.
        assert!(metrics.contains("\nidempotency_executed"));
        fixture.has_hanging_question() && value_of(&metrics, "open_records") == Some(2)
    })
    .await;
    assert_stops_cleanly(running, &key).await;
}
