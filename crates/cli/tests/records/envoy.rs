//! An operator changes a record with the command, and real Envoys answer the retries accordingly.
//!
//! The rule is `payments`, and each request comes from the caller alice.

use serde_json::{Value, json};
use testkit::cli::{self, Config, Ended};
use testkit::{refusal, *};

/// One plugin configuration, for the Envoys and for the command.
fn plugin(rule: Value) -> Value {
    let mut plugin = plugin_with(rule);
    plugin["store"] = json!({"redis": {"cluster": "redis-link", "timeout": "1200ms"}});
    plugin
}

/// Two Envoys on one Redis. The first writes compact records, and the second hashes.
async fn envoys(redis: &Redis, service: &FakeService, plugin: &Value) -> (Envoy, Envoy) {
    let start = |number| {
        let mut plugin = plugin.clone();
        if number == 0 {
            plugin["store"]["redis"]["format"] = json!("compact");
        }
        let builder = Envoy::builder()
            .workers(2)
            .plugin(plugin)
            .service_addr(service.addr());
        linked(
            builder.native(native::is_asked_for(number)),
            redis.addr(),
            Pace::STEADY,
        )
        .start()
    };
    tokio::join!(start(0), start(1))
}

/// An operator, who knows the request and the configuration.
struct Operator {
    config: Config,
    url: String,
}

impl Operator {
    fn for_plugin(redis: &Redis, plugin: &Value) -> Self {
        Self {
            config: Config::whole(plugin.clone()),
            url: format!("redis://{}", redis.addr()),
        }
    }

    /// Runs a subcommand on the record of alice's request with this Idempotency-Key.
    fn run(&self, verb: &str, key: &str, more: &[&str]) -> Ended {
        let file = self.config.file();
        let request = [
            "--rule",
            "payments",
            "--scope",
            "x-account-id=alice",
            "--key",
            key,
        ];
        let place = [
            &["--json", "--redis", &self.url, "--config", &file],
            &request[..],
        ]
        .concat();
        cli::run(&[&[verb], &place[..], more].concat())
    }

    fn list(&self, state: &str) -> Vec<Value> {
        cli::run(&["list", "--json", "--redis", &self.url, "--state", state])
            .expect(0, "")
            .lines()
    }

    /// Resolves the record as completed, with the upstream's presumed response.
    fn resolve(&self, key: &str) -> Ended {
        let body = self.config.put("body", BODY);
        let lines = [
            "--header",
            "content-type: application/json",
            "--header",
            "location: /payments/pay-7",
        ];
        self.run(
            "resolve",
            key,
            &[&["--yes", "--status", "201", "--body", &body], &lines[..]].concat(),
        )
    }
}

const BODY: &[u8] = b"{\"id\":\"pay-7\"}";

/// Every Envoy and protocol gets the operator's answer, and nothing runs for it.
async fn assert_resolved(envoys: &[&Envoy], service: &FakeService, key: &str, request: &Request) {
    for envoy in envoys {
        for proto in Protocol::BOTH {
            let replay = ask(envoy, proto, request).await;
            assert_eq!(
                (replay.status, replay.is_replay(), &replay.body[..]),
                (201, true, BODY),
                "{replay:?}"
            );
            assert_eq!(replay.header("content-type"), Some("application/json"));
            assert_eq!(replay.header("location"), Some("/payments/pay-7"));
            let other = request.clone().body("amount=9900");
            assert_eq!(
                ask(envoy, proto, &other).await.kind(),
                refusal(422, "mismatch")
            );
        }
    }
    assert_eq!(service.executions_of(key), 1);
}

/// All stages share two Envoys and one Redis.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_request_is_resolved_or_released_by_whoever_knows_what_happened() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let plugin = plugin(json!({}));
    let (one, two) = envoys(&redis, &service, &plugin).await;
    let operator = Operator::for_plugin(&redis, &plugin);

    // For each key, the service fails the first time, and succeeds afterwards.
    service.on(
        "/fails",
        Behaviour::Sequence(vec![Reply::status(500), Reply::echo(200)]),
    );

    // Each Envoy in turn runs the requests. Format 2 is a compact record, and 1 a hash.
    for (writer, other, format) in [(&one, &two, "2"), (&two, &one, "1")] {
        let keys = [unique_key(), unique_key()];
        for key in &keys {
            fail_and_inspect(writer, other, &operator, key, format).await;
        }
        assert_eq!(operator.list("failed").len(), 2);

        let [done, not_done] = &keys;
        resolve_and_then_forget(writer, other, &operator, &service, done).await;
        release_and_retry(writer, other, &operator, &service, not_done).await;
    }
}

/// Lets a payment fail through `writer`. Both Envoys must refuse its retry, and `inspect` must show
/// its record in this `format`.
async fn fail_and_inspect(
    writer: &Envoy,
    other: &Envoy,
    operator: &Operator,
    key: &str,
    format: &str,
) {
    let request = Request::post("/fails").key(key).body("amount=1");
    assert_eq!(ask(writer, Protocol::Http1, &request).await.status, 500);
    for envoy in [writer, other] {
        assert_eq!(
            ask(envoy, Protocol::Http1, &request).await.kind(),
            refusal(424, "failed")
        );
    }
    let shown = operator.run("inspect", key, &[]).expect(0, "failed").json();
    assert_eq!(
        (&shown["state"], &shown["reason"]),
        (&json!("failed"), &json!("status"))
    );
    // Envoy gives each request an id.
    assert_eq!(
        (&shown["rule"], shown["request_id"].is_string()),
        (&json!("payments"), true)
    );
    assert_eq!(shown["format"], format);
    // The record doesn't have the client's key.
    assert!(!shown.to_string().contains(key), "{shown}");
}

/// The service has made this payment despite its 500, so the operator stores a response for it.
async fn resolve_and_then_forget(
    writer: &Envoy,
    other: &Envoy,
    operator: &Operator,
    service: &FakeService,
    done: &str,
) {
    let request = Request::post("/fails").key(done).body("amount=1");
    operator.resolve(done).expect(0, "resolved");
    assert_resolved(&[writer, other], service, done, &request).await;

    // Once that record is forgotten, the same request runs again.
    operator.run("forget", done, &["--yes"]).expect(0, "");
    assert_eq!(operator.run("inspect", done, &[]).code, exit::FINDINGS);
    assert!(
        !ask(writer, Protocol::Http1, &request).await.is_replay(),
        "a forgotten key must not be replayed"
    );
    assert_eq!(service.executions_of(done), 2);
}

/// The service has not made this payment, so the operator releases its key, and the retry runs.
async fn release_and_retry(
    writer: &Envoy,
    other: &Envoy,
    operator: &Operator,
    service: &FakeService,
    not_done: &str,
) {
    let request = Request::post("/fails").key(not_done).body("amount=1");
    operator
        .run("resolve", not_done, &["--yes", "--release"])
        .expect(0, "released");
    let second = ask(other, Protocol::Http2, &request).await;
    assert_eq!((second.status, second.is_replay()), (200, false));
    assert!(ask(writer, Protocol::Http1, &request).await.is_replay());
    assert_eq!(service.executions_of(not_done), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_killed_envoy_left_behind_is_found_and_resolved() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let plugin = plugin(json!({"lock_ttl": "4800ms", "on_abandoned": "retain"}));
    let (mut doomed, other) = envoys(&redis, &service, &plugin).await;
    let operator = Operator::for_plugin(&redis, &plugin);

    let (key, barrier) = (unique_key(), Barrier::new());
    service.on("/held", Behaviour::BarrierEcho(barrier.clone()));
    let request = Request::post("/held").key(&key).body("amount=1");
    let pending = Client::connect(doomed.addr(), Protocol::Http1)
        .await
        .start(&request)
        .await
        .unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    // While it runs nobody may say how it ended.
    operator
        .resolve(&key)
        .expect(exit::REFUSED, "the request may still be running");
    operator
        .run("forget", &key, &["--yes"])
        .expect(exit::REFUSED, "--force");

    // Its Envoy crashes. Retries get 409 until the lease ends, and then 424.
    doomed.kill9();
    assert!(pending.finish().await.is_err());
    barrier.open();
    let (retried, in_flight_refusals) = ask_until_decided(&other, Protocol::Http1, &request).await;
    assert_eq!(
        (retried.kind(), in_flight_refusals > 0),
        (refusal(424, "abandoned"), true)
    );

    let [found] = &operator.list("abandoned")[..] else {
        panic!("one record")
    };
    assert_eq!(
        found["redis_key"],
        operator.run("inspect", &key, &[]).json()["redis_key"]
    );
    operator.resolve(&key).expect(0, "resolved");
    doomed.restart().await;
    assert_resolved(&[&doomed, &other], &service, &key, &request).await;
}
