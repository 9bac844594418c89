//! `inspect` and `resolve` for gRPC calls and for responses with trailers.
//!
//! In the body of a call, each message has a five-byte prefix: whether it is compressed, and its
//! length. The gRPC statuses here are 0 (OK), 5 (`NOT_FOUND`), 9 (`FAILED_PRECONDITION`) and 13
//! (INTERNAL).

use idempotency::record::codec::ResponseEncoder;
use idempotency::store::Write;
use serde_json::{Value, json};
use testkit::cli::{Config, Ended, run};
use testkit::exit;
use testkit::grpc::{self, field, frame};
use testkit::record::{LIFE, claim_ref};
use testkit::{Envoy, FakeService, Pace, Redis, RedisServer, Reply, linked, plugin_with};

fn resolve(redis: &RedisServer, config: &Config, record: &str, answer: &[&str]) -> Ended {
    let place = [
        "resolve",
        "--yes",
        "--redis",
        &redis.url(),
        "--config",
        &config.file(),
        record,
    ];
    run(&[&place[..], answer].concat())
}

fn inspect(redis: &RedisServer, record: &str, flag: &str) -> Ended {
    run(&["inspect", "--redis", &redis.url(), record, flag]).expect(0, "")
}

/// The stored response, as `inspect --json` shows it.
fn response(redis: &RedisServer, record: &str) -> Value {
    inspect(redis, record, "--json").json()["response"].take()
}

#[test]
fn a_stored_call_is_shown_with_its_status_its_trailers_and_the_sizes_of_its_messages() {
    let redis = RedisServer::start();
    let record = redis.in_flight(1);
    let line = |name: &'static str, value: &'static str| (name.as_bytes(), value.as_bytes());
    let mut encoder =
        ResponseEncoder::begin(200, [line("content-type", "application/grpc+proto")], None)
            .unwrap();
    // The messages are "card", and a compressed one with the bytes 7 and 7.
    encoder.push(&[frame("card"), vec![1, 0, 0, 0, 2, 7, 7]].concat());
    let stored = encoder.finish_with_trailers([
        line("grpc-status", "5"),
        line("grpc-message", "caf%C3%A9%1B"),
    ]);
    redis
        .write(
            &claim_ref(1, 1),
            Write::Complete {
                response: stored.unwrap().into(),
                record_ttl: LIFE,
            },
        )
        .unwrap();

    let shown = response(&redis, &record);
    assert_eq!(
        shown["trailers"],
        json!([["grpc-status", "5"], ["grpc-message", "caf%C3%A9%1B"]])
    );
    let messages = json!([{"bytes": 4, "compressed": false}, {"bytes": 2, "compressed": true}]);
    assert_eq!(
        shown["grpc"],
        json!({"status": 5, "name": "NOT_FOUND", "message": "café\u{1b}", "messages": messages})
    );

    // As text, the escape character is replaced. Only `--show-body` shows the messages, in
    // hexadecimal: 63617264 is "card".
    let text = inspect(&redis, &record, "--color=never").expect(0, "NOT_FOUND: café\u{fffd}\n");
    assert!(
        !text
            .expect(0, "2: 4 bytes, 2 bytes compressed")
            .out
            .contains("63617264")
    );
    inspect(&redis, &record, "--show-body").expect(0, "\n63617264\n0707\n");
}

#[test]
fn an_answer_that_the_client_could_not_read_is_not_stored() {
    let redis = RedisServer::start();
    let calls = Config::payments(json!({"grpc": "protect"}));
    let (record, framed) = (
        redis.failed(1),
        calls.put("framed", &frame(field(1, "pay-7"))),
    );
    let before = redis.record(&record);
    #[rustfmt::skip]
    let rows = [
        // Each answer of an operator, and why it is refused.
        (&["--status", "201"][..], "Use --grpc-status, or add --plain-http"),
        (&["--grpc-status", "OK"], "OK needs the response's message"),
        (&["--grpc-status", "OK", "--data", "{\"id\":7}"], "not binary protobuf"),
        (&["--grpc-status", "OK", "--body", &framed], "leave out its first 5 bytes"),
        (&["--grpc-status", "OK", "--data", "", "-H", "content-type: text/plain"], "content-type of a call"),
        (&["--grpc-status", "NOT_FOUND", "--data", "gone"], "give its text in --grpc-message"),
        (&["--grpc-status", "UNAVAILABLE"], "see its grpc_replay_statuses"),
        (&["--grpc-status", "FINE"], "expected one of OK, CANCELLED"),
        (&["--grpc-status", "5", "--trailer", "grpc-status: 0"], "give it with --grpc-status"),
        (&["--grpc-status", "5", "--trailer", "x-bin: {}"], "expected base64"),
        (&["--grpc-status", "5", "--trailer", "x"], "--trailer: expected 'name: value'"),
        (&["--status", "201", "--plain-http", "--trailer", "x-sum: 7"], "--trailer: Envoy can't send them"),
        (&["--status", "204", "--plain-http", "--data", "", "--trailer", "x-sum: 7"], "without a body"),
        (&["--grpc-status", "5", "--status", "404"], "cannot be used with"),
        (&["--grpc-status", "5", "--release"], "cannot be used with"),
        (&["--status", "404", "--plain-http", "--grpc-message", "gone"], "cannot be used with"),
    ];
    for (answer, says) in rows {
        resolve(&redis, &calls, &record, answer).expect(exit::USAGE, says);
    }

    assert_the_rule_must_protect_calls_and_be_enforced(&redis, &record);
    assert_eq!(redis.record(&record), before);

    assert_plain_http_is_stored_with_its_trailer(&redis, &calls, &record);
}

fn assert_the_rule_must_protect_calls_and_be_enforced(redis: &RedisServer, record: &str) {
    let plain = Config::payments(json!({}));
    resolve(redis, &plain, record, &["--grpc-status", "5"])
        .expect(exit::USAGE, "doesn't protect gRPC calls");
    let shadow = Config::payments(json!({"grpc": "protect", "mode": "shadow"}));
    resolve(redis, &shadow, record, &["--status", "201"]).expect(exit::REFUSED, "shadow mode");
}

/// With `--plain-http`, the same record and rule accept an answer that is no call.
fn assert_plain_http_is_stored_with_its_trailer(redis: &RedisServer, calls: &Config, record: &str) {
    let http = [
        "--status",
        "201",
        "--plain-http",
        "--data",
        "paid",
        "--trailer",
        "X-Sum: 7",
    ];
    resolve(redis, calls, record, &http).expect(0, "Resolved");
    let stored = response(redis, record);
    assert_eq!(
        (&stored["trailers"], &stored["grpc"]),
        (&json!([["x-sum", "7"]]), &Value::Null)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retry_of_a_resolved_call_gets_the_operators_answer_and_does_not_run() {
    let (redis, service) = tokio::join!(Redis::start(), FakeService::start());
    let mut plugin = plugin_with(json!({"grpc": "protect"}));
    plugin["store"] = json!({"redis": {"cluster": "redis-link", "timeout": "5s"}});
    let builder = Envoy::builder()
        .workers(1)
        .plugin(plugin.clone())
        .service_addr(service.addr())
        .grpc();
    let envoy = linked(builder, redis.addr(), Pace::STEADY).start().await;
    service.respond("/", Reply::trailers_only(13, "broken"));
    let (config, url) = (Config::whole(plugin), format!("redis://{}", redis.addr()));

    // Lets a new call fail, resolves its record with this answer, and returns the replay to its
    // retry.
    let resolved = async |answer: &[&str]| {
        let (key, request) = grpc::new_call("/shop.Payments/Create");
        assert_eq!(grpc::call(&envoy, &request).await.grpc_status(), Some(13));
        assert_eq!(
            grpc::call_until_decided(&envoy, &request).await.grpc_kind(),
            grpc::refusal(9, "failed")
        );
        let record = [
            "--redis",
            &url,
            "--config",
            &config.file(),
            "--scope",
            "x-account-id=alice",
            "--key",
            &key,
        ];
        run(&[&["resolve", "--yes"], &record[..], answer].concat()).expect(0, "Resolved");
        let retry = grpc::call(&envoy, &request).await;
        assert!(
            retry.is_replay() && service.executions_of(&key) == 1,
            "{retry:?}"
        );
        retry
    };

    let message = field(1, "pay-7");
    let ok = resolved(&[
        "--grpc-status",
        "ok",
        "--body",
        &config.put("message", &message),
        "--trailer",
        "x-cost: 1",
    ])
    .await;
    assert_eq!(
        (ok.grpc_status(), ok.messages(), ok.trailer("x-cost")),
        (Some(0), vec![&message[..]], Some("1"))
    );

    let empty = resolved(&["--grpc-status", "OK", "--data", ""]).await;
    assert_eq!(
        (empty.grpc_status(), empty.messages()),
        (Some(0), vec![&[][..]])
    );

    // `grpc-message` is percent-encoded.
    let error = resolved(&[
        "--grpc-status",
        "NotFound",
        "--grpc-message",
        "100% gelöscht",
    ])
    .await;
    assert_eq!(
        (error.grpc_status(), error.trailer("grpc-message")),
        (Some(5), Some("100%25 gel%C3%B6scht"))
    );
}
