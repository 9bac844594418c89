//! Compares the console's pages with what a real Envoy does, and counts the executions after each
//! change.
//!
//! A record's page predicts what the next retry gets, and each retry here checks that prediction.
//! The Envoy has one listener for each record format in Redis, and all steps run on both. For a
//! grace period of a few seconds after it first reaches the store, the filter takes over no
//! abandoned record.

use std::net::SocketAddr;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use idempotency::http::grpc::Code;
use serde_json::{Value, json};
use testkit::cli::on_call::{FORGET, OnCall, RELEASE, RESOLVE};
use testkit::cli::{Config, run};
use testkit::exit;
use testkit::*;

/// The rules `usual`, `custom` and `calls`. No lease is renewed during the test.
fn plugin(format: &str) -> Value {
    let statuses =
        json!({"failed": 412, "abandoned": 410, "in_flight": 425, "response_not_kept": 202});
    json!({
        "store": {"redis": {"cluster": "redis-link", "timeout": Pace::PATIENT.timeout, "format": format}},
        "defaults": {"lock_ttl": "1h", "max_response_body_bytes": 1000},
        "rules": [
            rule_for("usual", json!({"on_abandoned": "takeover"})),
            rule_for("custom", json!({"on_abandoned": "retain", "statuses": statuses})),
            rule_for("calls", json!({"grpc": "protect"})),
        ],
    })
}

/// The listener that writes one format.
struct FormatListener<'a> {
    addr: SocketAddr,
    /// The type of its records in Redis.
    kind: &'a str,
    redis: &'a RedisServer,
    service: &'a FakeService,
    operator: &'a OnCall,
}

/// A request that has run once. Its key is also its request id.
struct Payment {
    key: String,
    request: Request,
    record: String,
}

/// The status of a retry under one rule, for each state of its record.
struct Statuses {
    running: u16,
    failed: u16,
    /// The request has completed, but its response was not stored.
    not_kept: u16,
}

impl FormatListener<'_> {
    async fn send(&self, request: &Request) -> Response {
        send_once(self.addr, Protocol::Http2, request)
            .await
            .unwrap()
    }

    /// The service gives the first execution this reply, and echoes later ones.
    async fn begin(&self, rule: &str, reply: Reply) -> (Payment, Pending) {
        let key = unique_key();
        let path = format!("/{rule}/{key}");
        self.service
            .on(&path, Behaviour::Sequence(vec![reply, Reply::echo(200)]));

        let request = match rule {
            "calls" => Request::grpc(&path, grpc::field(1, "amount=1")),
            _ => Request::post(&path).body("amount=1"),
        };
        let request = request.key(&key).header("x-request-id", &key);
        let pending = Client::connect(self.addr, Protocol::Http2)
            .await
            .start(&request)
            .await
            .unwrap();
        self.service.wait_executions_of(&key, 1, PATIENCE).await;

        let record = self.operator.find(&key).await;
        assert_eq!(self.redis.command(&["TYPE", &record]), self.kind);
        (
            Payment {
                key,
                request,
                record,
            },
            pending,
        )
    }

    /// Like `begin`, but also waits until the record has the outcome.
    async fn pay(&self, rule: &str, reply: Reply) -> Payment {
        let (payment, pending) = self.begin(rule, reply).await;
        pending.finish().await.unwrap();
        self.wait_for_outcome(&payment).await;
        payment
    }

    async fn wait_for_outcome(&self, payment: &Payment) {
        eventually("the outcome is stored", async || {
            self.redis.field(&payment.record, "state") != "in_flight"
        })
        .await;
    }

    /// Retries, and asserts that the record's page has predicted the response, and how often the
    /// service has run.
    async fn retry(&self, payment: &Payment, status: u16, executions: usize) -> Response {
        let predicted = self
            .operator
            .record(&payment.record)
            .await
            .part("next-retry");

        let response = self.send(&payment.request).await;
        let code = response
            .grpc_status()
            .map(|number| Code::from_number(number).unwrap());
        let says = match (response.header("x-idempotency-refusal"), code) {
            (Some(refusal), Some(code)) => {
                format!("{refusal} (a gRPC call: {code}), and does not run")
            }
            (Some(refusal), None) => {
                format!("It gets {} {refusal}, and does not run", response.status)
            }
            (None, Some(code)) if response.is_replay() => {
                format!("stored response with gRPC status {code},")
            }
            (None, None) if response.is_replay() => {
                format!("stored response with status {},", response.status)
            }
            (None, _) => " runs".to_owned(),
        };

        assert!(
            predicted.contains(&says),
            "{predicted:?}, then {response:?}"
        );
        assert_eq!(
            (response.status, self.service.executions_of(&payment.key)),
            (status, executions)
        );
        response
    }

    async fn assert_each_state_is_predicted(
        &self,
        rule: &str,
        Statuses {
            running,
            failed,
            not_kept,
        }: Statuses,
    ) {
        let barrier = Barrier::new();
        let (held, pending) = self
            .begin(rule, Reply::status(200).wait(&barrier).chunk("late"))
            .await;
        self.retry(&held, running, 1).await;

        // The record becomes abandoned. `custom` retains it until it is resolved, and `usual` takes
        // it over.
        self.redis.end_lease(&held.record);
        if rule == "custom" {
            self.retry(&held, 410, 1).await;
            self.operator
                .change(&held.record, &RESOLVE)
                .await
                .expect(200, "Resolved");
        } else {
            self.operator
                .record(&held.record)
                .await
                .expect(200, "runs again, as attempt 2. For a few seconds");
            eventually("a takeover", async || self.send(&held.request).await.ran()).await;
            self.wait_for_outcome(&held).await;
        }

        // The first execution can't replace what has happened since.
        barrier.open();
        pending.finish().await.unwrap();
        let (status, executions) = if rule == "custom" { (201, 1) } else { (200, 2) };
        let replay = self.retry(&held, status, executions).await;
        assert!(replay.is_replay() && replay.text() != "late", "{replay:?}");

        // The service's reply, and the status of the retry. The rules keep at most 1,000 bytes.
        let long = || "x".repeat(1001);
        for (reply, status) in [
            (Reply::status(500), failed),
            (Reply::hang_up(), failed),
            (Reply::echo(402), 402),
            (Reply::ok(long()), not_kept),
            (Reply::status(402).chunk(long()), 409),
            (
                Reply::status(200).no_content_length().trailer("x-sum", "7"),
                not_kept,
            ),
        ] {
            self.retry(&self.pay(rule, reply).await, status, 1).await;
        }
    }

    async fn assert_changes_decide_whether_a_retry_runs(&self) {
        // A pasted refusal finds its record.
        let paid = self.pay("usual", Reply::status(500)).await;
        let refusal = self.retry(&paid, 424, 1).await;
        assert_eq!(self.operator.find(&refusal.text()).await, paid.record);

        // A preview changes nothing. A resolution is replayed, and a forgotten payment runs again.
        self.operator.preview(&paid.record, &RELEASE).await;
        self.retry(&paid, 424, 1).await;

        self.operator
            .change(&paid.record, &RESOLVE)
            .await
            .expect(200, "Resolved");
        let replay = self.retry(&paid, 201, 1).await;
        assert_eq!(
            (replay.json(), replay.header("location")),
            (json!({"id": "pay-7"}), Some("/payments/pay-7"))
        );

        self.operator
            .change(&paid.record, &FORGET)
            .await
            .expect(200, "Removed");
        self.retry(&paid, 200, 2).await;
    }

    async fn assert_a_refused_resolution_changes_nothing(&self) {
        // The command `resolve` refuses trailers without a body, so the record stays failed.
        let bare = self.pay("usual", Reply::status(500)).await;
        let (url, config) = (self.redis.url(), Config::whole(plugin("hash")));
        let resolve = [
            "resolve",
            "--yes",
            "--redis",
            &url,
            "--config",
            &config.file(),
            &bare.record,
        ];
        run(&[&resolve[..], &["--status", "201", "--trailer", "x-sum: 7"]].concat())
            .expect(exit::USAGE, "without a body");
        self.retry(&bare, 424, 1).await;
    }

    async fn assert_a_released_payment_runs_once_more(&self) {
        let unpaid = self.pay("usual", Reply::status(500)).await;
        self.operator
            .change(&unpaid.record, &RELEASE)
            .await
            .expect(200, "Released");
        assert!(self.retry(&unpaid, 200, 2).await.ran());
        assert!(self.retry(&unpaid, 200, 2).await.is_replay());
    }

    async fn assert_calls_are_resolved(&self) {
        // Lets a call fail with INTERNAL (13), resolves it with these fields, and returns its
        // replay.
        let resolved = async |fields: &[(&str, &str)]| {
            let call = self.pay("calls", Reply::trailers_only(13, "broken")).await;
            self.retry(&call, 200, 1).await;
            let fields = [&[("action", "resolve")], fields].concat();
            self.operator
                .change(&call.record, &fields)
                .await
                .expect(200, "Resolved");
            self.retry(&call, 200, 1).await
        };

        // A binary message, whose base64 has line breaks as after a paste.
        let message = grpc::field(1, [0xff, b'\r', b'\n', 0].repeat(30));
        let wrapped = BASE64_STANDARD.encode(&message).replacen('/', "\n/", 2);
        let ok = resolved(&[
            ("kind", "OK"),
            ("base64", "on"),
            ("body", &wrapped),
            ("trailers", "x-cost: 1"),
        ])
        .await;
        assert_eq!(
            (ok.grpc_status(), ok.messages(), ok.trailer("x-cost")),
            (Some(0), vec![&message[..]], Some("1"))
        );

        // An empty message, and then NOT_FOUND (5), whose text gRPC encodes.
        assert_eq!(resolved(&[("kind", "OK")]).await.messages(), [b""]);
        let error = resolved(&[("kind", "NOT_FOUND"), ("grpc_message", "100% gone")]).await;
        assert_eq!(
            (error.grpc_status(), error.trailer("grpc-message")),
            (Some(5), Some("100%25 gone"))
        );
    }
}

/// All steps share one Envoy, one Redis and one console, whose chart counts them at the end.
#[tokio::test(flavor = "multi_thread")]
async fn the_pages_predict_each_retry_and_the_chart_counts_it() {
    let (redis, service) = tokio::join!(Redis::start(), FakeService::start());
    let filter = FilterSpec::new("compact", plugin("compact"));
    let compact = ListenerSpec {
        grpc_lua: true,
        ..ListenerSpec::new("compact", Some(filter))
    };

    let builder = Envoy::builder()
        .workers(1)
        .plugin(plugin("hash"))
        .service_addr(service.addr())
        .grpc();
    let mut envoy = linked(builder.listener(compact), redis.addr(), Pace::PATIENT)
        .start()
        .await;

    let listeners = [(envoy.addr(), "hash"), (envoy.addr_of("compact"), "string")];
    // The grace begins with the first write.
    for (addr, _) in listeners {
        assert!(
            send_once(addr, Protocol::Http2, &new_payment("/usual").1)
                .await
                .unwrap()
                .ran()
        );
    }

    let (config, redis) = (Config::whole(plugin("hash")), redis.blocking());
    let arguments = [
        "--config",
        &config.file(),
        "--admin",
        &envoy.admin_addr().to_string(),
    ];
    let operator = &OnCall::start(&redis.url(), &arguments).await;
    // The chart counts from its first sample, so wait until it has a point. A rate of zero is drawn
    // at y = 100.
    wait_for_chart(operator, ",100.0 ").await;

    all_at_once(listeners.map(async |(addr, kind)| {
        let listener = FormatListener {
            addr,
            kind,
            redis,
            service: &service,
            operator,
        };
        listener.assert_changes_decide_whether_a_retry_runs().await;
        listener.assert_a_refused_resolution_changes_nothing().await;
        listener.assert_a_released_payment_runs_once_more().await;
        listener.assert_calls_are_resolved().await;
        listener
            .assert_each_state_is_predicted(
                "custom",
                Statuses {
                    running: 425,
                    failed: 412,
                    not_kept: 202,
                },
            )
            .await;
        listener
            .assert_each_state_is_predicted(
                "usual",
                Statuses {
                    running: 409,
                    failed: 424,
                    not_kept: 409,
                },
            )
            .await;

        // A request without a key is one more refusal for the chart.
        assert_eq!(listener.send(&Request::post("/usual")).await.status, 400);
    }))
    .await;

    // Each listener has its first payment, and 23 executions: 5 for the changes, 3 for the calls, 7
    // under `custom` and 8 under `usual`.
    assert_eq!(service.executions(|_| true), listeners.len() + 46);
    // Each listener has 9 replays, and 18 refusals beside the conflicts, which vary with the
    // retries that have met the grace.
    let refusals = 36 + envoy.metric("conflicts").await;
    wait_for_chart(
        operator,
        &format!("executions: 46 replays: 18 refusals: {refusals}"),
    )
    .await;

    // Without Envoy, a console says that it has no figures.
    envoy.kill9();
    wait_for_chart(
        &OnCall::start(&redis.url(), &arguments).await,
        "No figures from Envoy's admin",
    )
    .await;
}

async fn wait_for_chart(operator: &OnCall, has: &str) {
    eventually(has, async || {
        // Samples are seconds apart, and each page takes CPU time.
        tokio::time::sleep(Duration::from_millis(100)).await;
        let page = operator.get("/?poll").await;
        page.html.contains(has) || page.part("traffic").contains(has)
    })
    .await;
}
