//! The native module in a real Envoy: `make native` builds it.
//!
//! The default rule covers every POST, on the embedded store.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "a test ends by panicking"
)]

use std::time::Duration;

use serde_json::json;
use testkit::*;

/// An Envoy with the native module, whose rule has these further settings.
async fn start(service: &FakeService, rule: serde_json::Value) -> Envoy {
    Envoy::builder()
        .native(true)
        .plugin(plugin_with(rule))
        .service_addr(service.addr())
        .start()
        .await
}

/// Pays through one Envoy, and retries through `other`. The same body is replayed, and another is
/// refused.
async fn assert_retries_do_not_run(
    one: &Envoy,
    other: &Envoy,
    service: &FakeService,
    proto: Protocol,
) {
    let key = unique_key();
    let request = Request::post("/pay").key(&key).body("amount=1");
    let first = ask(one, proto, &request).await;
    let retry = ask(other, proto, &request).await;
    assert_eq!(
        (first.status, retry.status),
        (200, 200),
        "{}\n{}",
        one.log_text(),
        other.log_text()
    );
    assert_eq!(first.body, retry.body);
    assert_eq!((first.is_replay(), retry.is_replay()), (false, true));

    let changed = Request::post("/pay").key(&key).body("amount=2");
    assert_eq!(
        ask(other, proto, &changed).await.kind(),
        refusal(422, "mismatch")
    );
    assert_eq!(service.executions_of(&key), 1);
}

async fn assert_only_a_post_needs_a_key(envoy: &Envoy, proto: Protocol) {
    let get = ask(envoy, proto, &Request::get("/pay")).await;
    assert_eq!(get.status, 200);

    let post = ask(envoy, proto, &Request::post("/pay")).await;
    assert_eq!(post.kind(), refusal(400, "missing-key"));
}

/// The checks share one Envoy, whose metrics then count them.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_runs_once_and_its_retry_is_replayed() {
    let service = FakeService::start().await;
    let envoy = start(&service, json!({})).await;

    for proto in Protocol::BOTH {
        assert_retries_do_not_run(&envoy, &envoy, &service, proto).await;
        assert_only_a_post_needs_a_key(&envoy, proto).await;
    }

    // Each of the two protocols has counted once.
    for (metric, count) in [
        ("executed", 2),
        ("replayed", 2),
        ("mismatches", 2),
        ("in_flight", 0),
        ("panics", 0),
    ] {
        assert_eq!(envoy.metric(metric).await, count, "{metric}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_that_the_route_adds_appears_once_in_a_replay() {
    let service = FakeService::start().await;
    let route = json!({"match": {"prefix": "/"}, "route": {"cluster": "origin"},
        "response_headers_to_add": [{"header": {"key": "x-route", "value": "%REQ(x-number)%"}}]});
    let envoy = Envoy::builder()
        .native(true)
        .routes(vec![route])
        .service_addr(service.addr())
        .start()
        .await;

    let request = Request::post("/pay").key(unique_key()).body("amount=1");

    let numbered = |number: &'static str| request.clone().header("x-number", number);

    let first = ask(&envoy, Protocol::Http2, &numbered("1")).await;
    assert!(!first.is_replay());
    assert_eq!(first.header_lines("x-route"), vec![&b"1"[..]]);

    // The replay has the stored header, and no second line with the retry's number.
    let retry = ask(&envoy, Protocol::Http2, &numbered("2")).await;
    assert!(retry.is_replay());
    assert_eq!(retry.header_lines("x-route"), vec![&b"1"[..]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_is_refused_while_the_first_request_runs() {
    let service = FakeService::start().await;
    let envoy = start(&service, json!({})).await;
    for (proto, path) in Protocol::BOTH.into_iter().zip(["/slow/1", "/slow/2"]) {
        let (key, barrier) = (unique_key(), Barrier::new());
        service.on(path, Behaviour::first_waits(&barrier));
        let request = Request::post(path).key(&key).body("amount=1");
        let first = Client::connect(envoy.addr(), proto)
            .await
            .start(&request)
            .await
            .unwrap();
        service.wait_executions_of(&key, 1, PATIENCE).await;

        let duplicate = ask(&envoy, proto, &request).await;
        assert_eq!(duplicate.kind(), refusal(409, "in-flight"));

        barrier.open();
        assert_eq!(first.finish().await.unwrap().status, 200);
        assert!(ask(&envoy, proto, &request).await.is_replay());
        assert_eq!(service.executions_of(&key), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_whose_client_left_is_not_run_again() {
    let (service, barrier) = (FakeService::start().await, Barrier::new());
    service.on("/slow", Behaviour::first_waits(&barrier));
    let envoy = start(&service, json!({})).await;

    let key = unique_key();
    let request = Request::post("/slow").key(&key).body("amount=1");
    let first = Client::connect(envoy.addr(), Protocol::Http1)
        .await
        .start(&request)
        .await
        .unwrap();
    service.wait_executions_of(&key, 1, PATIENCE).await;

    first.abort();
    envoy.wait_metric("retained.client_gone", 1, PATIENCE).await;
    let retry = ask(&envoy, Protocol::Http1, &request).await;
    assert_eq!(retry.kind(), refusal(424, "failed"));
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_of_fifty_concurrent_requests_on_two_workers_executes() {
    let service = FakeService::start().await;
    let envoy = start(&service, json!({"in_flight": "wait"})).await;
    for round in 0..5 {
        let key = unique_key();
        let request = Request::post("/pay").key(&key).body("amount=1");
        let answers = burst(envoy.addr(), Protocol::Http1, vec![request; 50]).await;
        let answers: Vec<_> = answers.into_iter().map(Result::unwrap).collect();
        assert!(
            answers.iter().all(|answer| answer.status == 200),
            "{round}: {answers:?}"
        );
        assert_eq!(
            answers.iter().filter(|answer| !answer.is_replay()).count(),
            1
        );
        assert_eq!(service.executions_of(&key), 1);
    }
    assert_eq!(envoy.workers_that_served().await, 2);
}

/// Both checks need the module's clock, which is a thread of its own. They share one Envoy.
#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_body_times_out_and_a_running_request_keeps_its_lease() {
    let (service, barrier) = (FakeService::start().await, Barrier::new());
    service.on("/slow", Behaviour::first_waits(&barrier));
    let envoy = start(
        &service,
        json!({"body_timeout": "300ms", "lock_ttl": "300ms", "record_ttl": "60s"}),
    )
    .await;

    assert_a_stalled_body_times_out(&envoy).await;
    assert_a_running_request_keeps_its_lease(&envoy, &barrier).await;
}

async fn assert_a_stalled_body_times_out(envoy: &Envoy) {
    // The client stalls after four of nine bytes.
    let mut client = H1::connect(envoy.addr()).await.unwrap();
    let head = b"POST /pay HTTP/1.1\r\nhost: a\r\nx-account-id: a\r\nidempotency-key: k\r\ncontent-length: 9\r\n\r\n1234";
    client.write_raw(head).await.unwrap();
    let stalled = client.read_response().await.unwrap();
    assert_eq!(stalled.kind(), refusal(408, "body-timeout"));
}

/// `barrier` holds the first request for `/slow` in the service.
async fn assert_a_running_request_keeps_its_lease(envoy: &Envoy, barrier: &Barrier) {
    /// More than three leases of 300 ms, so only renewals keep the key in flight.
    const SEVERAL_LEASES: Duration = Duration::from_secs(1);

    let request = Request::post("/slow").key(unique_key()).body("amount=1");
    let first = Client::connect(envoy.addr(), Protocol::Http1)
        .await
        .start(&request)
        .await
        .unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    tokio::time::sleep(SEVERAL_LEASES).await;
    let duplicate = ask(envoy, Protocol::Http1, &request).await;
    assert_eq!(duplicate.kind(), refusal(409, "in-flight"));

    barrier.open();
    assert_eq!(first.finish().await.unwrap().status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_outlive_their_configuration() {
    let service = FakeService::start().await;
    let mut envoy = start(&service, json!({})).await;
    let request = Request::post("/pay").key(unique_key()).body("amount=1");
    assert_eq!(ask(&envoy, Protocol::Http1, &request).await.status, 200);

    envoy
        .reload_listener(plugin_with(json!({"lock_ttl": "30s"})))
        .await
        .unwrap();
    envoy.wait_drained(PATIENCE).await;
    assert!(ask(&envoy, Protocol::Http1, &request).await.is_replay());

    assert_a_reload_with_a_mistake_is_refused(&mut envoy).await;
}

/// The mistake is a detached rule without an `execute_cluster`.
async fn assert_a_reload_with_a_mistake_is_refused(envoy: &mut Envoy) {
    let refused = envoy
        .reload_listener(plugin_with(
            json!({"execution": "detached", "execute_timeout": "1s"}),
        ))
        .await;
    assert!(refused.unwrap_err().contains("execute_cluster"));
}

/// Envoy closes a library that no listener uses.
#[tokio::test(flavor = "multi_thread")]
async fn records_outlive_a_time_in_which_no_listener_has_the_module() {
    let (service, key) = (FakeService::start().await, unique_key());
    let mut envoy = start(&service, json!({})).await;
    assert!(
        ask(&envoy, Protocol::Http1, &Request::payment(&key))
            .await
            .ran()
    );

    // The listener loses the filter, as a request without a key shows.
    let mut filter = None;
    envoy
        .reload(|main| filter = main.filter.take())
        .await
        .unwrap();
    envoy.wait_drained(PATIENCE).await;
    assert!(
        ask(&envoy, Protocol::Http1, &Request::post("/without-a-key"))
            .await
            .ran()
    );

    envoy.reload(|main| main.filter = filter).await.unwrap();
    assert!(
        ask(&envoy, Protocol::Http1, &Request::payment(&key))
            .await
            .is_replay()
    );
    assert_eq!(service.executions_of(&key), 1);
    assert_eq!(envoy.log_text().matches("a table begins empty").count(), 1);
}

/// The flag `NODELETE` keeps the library loaded. The test above may pass without it, because glibc
/// also keeps a library whose thread-local values still have destructors to run.
#[test]
fn the_library_is_marked_never_to_be_unloaded() {
    let mut readelf = std::process::Command::new("readelf");
    assert!(
        process::run(
            readelf
                .arg("-d")
                .arg(native::folder().join("libidempotency.so"))
        )
        .contains("NODELETE")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_detached_response_is_replayed_with_its_trailers() {
    let service = FakeService::start().await;
    service.on(
        "/",
        Behaviour::Respond(Reply::echo(200).no_content_length().trailer("x-sum", "1")),
    );
    let mut plugin = plugin_with(json!({"execution": "detached", "execute_timeout": "30s"}));
    plugin["execute_cluster"] = json!("idempotency-execute");

    for is_native in [true, false] {
        let builder = Envoy::builder()
            .native(is_native)
            .plugin(plugin.clone())
            .service_addr(service.addr());
        let envoy = with_execution(builder.service_http2(true), &default_routes())
            .start()
            .await;

        let key = unique_key();
        let first = ask(&envoy, Protocol::Http2, &Request::payment(&key)).await;
        let retry = ask(&envoy, Protocol::Http2, &Request::payment(&key)).await;
        assert!(first.ran() && retry.replays(&first), "native: {is_native}");
        let sums = [&first, &retry].map(|response| response.trailer("x-sum"));
        assert_eq!(
            (sums, service.executions_of(&key)),
            ([Some("1"); 2], 1),
            "native: {is_native}"
        );
    }
}

/// The plugin of [`start`] on a Redis that the module reaches itself.
fn on_server(redis: &Redis, timeout: &str) -> serde_json::Value {
    let mut plugin = plugin_with(json!({"lock_ttl": "40s"}));
    plugin["store"] =
        json!({"redis": {"url": format!("redis://{}", redis.addr()), "timeout": timeout}});
    plugin
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wasm_and_a_native_envoy_share_one_redis() {
    let (service, redis) = (FakeService::start().await, Redis::start().await);
    let builder = |plugin| Envoy::builder().plugin(plugin).service_addr(service.addr());
    let wasm = builder(on_redis(
        plugin_with(json!({"lock_ttl": "40s"})),
        Pace::PATIENT,
    ));
    let (wasm, native) = tokio::join!(
        linked(wasm, redis.addr(), Pace::PATIENT).start(),
        builder(on_server(&redis, "8s")).native(true).start()
    );

    // A request runs in one Envoy, and is retried in the other.
    for (one, other) in [(&wasm, &native), (&native, &wasm), (&native, &native)] {
        assert_retries_do_not_run(one, other, &service, Protocol::Http1).await;
    }

    for _ in 0..5 {
        assert_racing_duplicates_run_once(&wasm, &native, &service).await;
    }

    assert_eq!(
        native.metric("unexpected_events").await + native.metric("panics").await,
        0
    );
}

/// Sends 25 copies of a new request to each Envoy at once.
async fn assert_racing_duplicates_run_once(wasm: &Envoy, native: &Envoy, service: &FakeService) {
    let key = unique_key();
    let requests = vec![Request::post("/pay").key(&key).body("amount=1"); 25];
    let (one, other) = tokio::join!(
        burst(wasm.addr(), Protocol::Http1, requests.clone()),
        burst(native.addr(), Protocol::Http1, requests)
    );
    let answers: Vec<_> = one
        .into_iter()
        .chain(other)
        .map(|answer| answer.unwrap().status)
        .collect();
    assert!(
        answers.iter().all(|status| [200, 409].contains(status)),
        "{answers:?}"
    );
    assert_eq!(service.executions_of(&key), 1);
}

/// Signed with `0123456789abcdef0123456789abcdef`. Each of its claims is named after its kind of
/// value.
const TOKEN: &str = "Bearer \
    eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhbGljZSIsImVpZ2h0IjoiYWxpY2UxMjMiLCJkaWdpdHMiOiI0MiIsImVzY2FwZXMiOiI\
    8w7xcIlxcXG7wn5iAIiwibnVtYmVyIjo0Miwicm91bmQiOjEwMDAwMDAwMDAwMDAwMDAsImxhcmdlc3QiOjkwMDcxOTkyNTQ3NDA\
    5OTEsImZsYWciOnRydWUsImluZXhhY3QiOjkwMDcxOTkyNTQ3NDA5OTMsImZyYWN0aW9uIjowLjEsIm9iamVjdCI6eyJhIjoxfSw\
    ibGlzdCI6WyJhIl0sIm51bGwiOm51bGwsImVtcHR5IjoiIn0.uWjgeEB-GZe3SiLhFRUPgtipL2NOo-niZW_QTkjXWWI";

/// Both modules must turn a JWT claim into the same store key. Each claim has a rule of its own,
/// which covers the path `/CLAIM` and has that claim as its scope.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_scoped_by_a_jwt_claim_on_wasm_is_replayed_natively() {
    // Both modules take the first list of claims as a scope, and refuse the second.
    let taken = [
        "sub", "eight", "digits", "escapes", "number", "round", "largest", "flag",
    ];
    let refused = [
        "inexact", "fraction", "object", "list", "null", "empty", "absent",
    ];
    let keys = r#"{"keys":[{"kty":"oct","alg":"HS256","k":"MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY"}]}"#;
    let authentication = json!({"name": "envoy.filters.http.jwt_authn", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication",
        "providers": {"issuer": {"payload_in_metadata": "payload", "local_jwks": {"inline_string": keys}}},
        "rules": [{"match": {"prefix": "/"}, "requires": {"allow_missing": {}}}],
    }});

    let rules = taken.iter().chain(&refused).map(|claim| {
        json!({"name": claim, "match": {"path": {"prefix": format!("/{claim}")}},
            "scope": [{"jwt_claim": claim, "metadata_key": "payload"}]})
    });
    let plugin = on_redis(json!({"rules": rules.collect::<Vec<_>>()}), Pace::PATIENT);

    let (service, redis) = (FakeService::start().await, Redis::start().await);
    let start = |is_native| {
        let builder = Envoy::builder()
            .native(is_native)
            .plugin(plugin.clone())
            .service_addr(service.addr());
        linked(
            builder.filters_before(vec![authentication.clone()]),
            redis.addr(),
            Pace::PATIENT,
        )
        .start()
    };
    let (wasm, native) = tokio::join!(start(false), start(true));

    // The native module warns at its start that these rules depend on a filter state.
    assert!(
        native.log_contains(
            "rule sub refuses requests without the filter state idempotency.jwt_authn"
        )
    );

    for claim in taken.iter().chain(&refused) {
        let key = unique_key();
        let anonymous = Request::post(&format!("/{claim}"))
            .key(&key)
            .body("amount=1");
        let request = anonymous.clone().header("authorization", TOKEN);
        let first = ask(&wasm, Protocol::Http1, &request).await;
        let retry = ask(&native, Protocol::Http1, &request).await;

        assert_eq!(
            ask(&native, Protocol::Http1, &anonymous).await.status,
            400,
            "{claim}"
        );
        let expected = if taken.contains(claim) {
            (200, 200, 1)
        } else {
            (400, 400, 0)
        };
        assert_eq!(
            (first.status, retry.status, service.executions_of(&key)),
            expected,
            "{claim}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_may_hang_and_go_and_come_back() {
    let (service, mut redis) = (FakeService::start().await, Redis::start().await);
    let builder = Envoy::builder()
        .native(true)
        .plugin(on_server(&redis, "500ms"))
        .service_addr(service.addr());
    let envoy = builder.start().await;

    let pay = async |key: &str| {
        ask(
            &envoy,
            Protocol::Http1,
            &Request::post("/pay").key(key).body("1"),
        )
        .await
    };
    let runs_again = async || {
        poll_until(PATIENCE, "Redis answers again", async || {
            (pay(&unique_key()).await.status == 200).then_some(())
        })
        .await;
    };
    let assert_refused = async || {
        let key = unique_key();
        assert_eq!(pay(&key).await.kind(), refusal(503, "store-unavailable"));
        assert_eq!(service.executions_of(&key), 0);
    };

    runs_again().await;

    redis.pause();
    assert_refused().await;
    redis.resume();
    runs_again().await;

    redis.kill();
    assert_refused().await;
    redis.restart().await;
    runs_again().await;
}

#[tokio::test(flavor = "multi_thread")]
#[rustfmt::skip]
async fn what_only_the_wasm_module_can_do_is_refused_when_it_is_loaded() {
    let unreadable = json!([{"property": ["metadata", "filter_metadata", "own", "id"]}]);
    let password =
        json!({"redis": {"url": "redis://127.0.0.1:1", "password_env": "NO_SUCH_PASSWORD"}});
    let with_store = |store| {
        let mut plugin = default_plugin();
        plugin["store"] = store;
        plugin
    };

    for (plugin, message) in [
        (plugin_with(json!({"key": {"from": unreadable}})), "key.from: the native module can't read metadata."),
        (plugin_with(json!({"scope": unreadable})), "scope: the native module can't read metadata."),
        (with_store(json!({"redis": {"cluster": "redis-link"}})), "give store.redis.url"),
        (with_store(json!({"redis": {"url": "redis://:secret@127.0.0.1:1"}})), "the password belongs in the variable"),
        (with_store(password), "Envoy's environment has no password in NO_SUCH_PASSWORD"),
    ] {
        let log = Envoy::builder()
            .native(true)
            .plugin(plugin)
            .try_start()
            .await
            .err()
            .expect(message);
        assert!(log.contains(message), "{message}: {log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_may_want_tls_and_a_password() {
    let (service, tls) = (FakeService::start().await, Tls::new("IP:127.0.0.1"));
    let redis = Redis::start_with(&tls.arguments()).await;
    assert!(
        redis
            .command("CONFIG SET requirepass s3cret")
            .await
            .starts_with("+OK")
    );

    let mut plugin = on_server(&redis, "8s");
    let server = &mut plugin["store"]["redis"];
    server["url"] = json!(format!("rediss://{}", tls.addr()));
    server["password_env"] = json!("REDIS_PASSWORD");
    let builder = Envoy::builder()
        .native(true)
        .plugin(plugin)
        .service_addr(service.addr());
    let envoy = builder
        .env("REDIS_PASSWORD", "s3cret")
        .env("SSL_CERT_FILE", &tls.certificate())
        .start()
        .await;

    let request = Request::post("/pay").key(unique_key()).body("amount=1");
    assert_eq!(
        ask(&envoy, Protocol::Http1, &request).await.status,
        200,
        "{}",
        envoy.log_text()
    );
    assert!(ask(&envoy, Protocol::Http1, &request).await.is_replay());
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_runs_until_redis_takes_the_password_of_the_acl_user() {
    let (service, redis) = (FakeService::start().await, Redis::start().await);
    let rights = "+eval +evalsha +time +hmget +hget +exists +hset +hdel +del +pexpire";

    // The user has another password than Envoy, until the test adds that one.
    assert!(
        redis
            .command(&format!("ACL SETUSER filter on >other ~idem:* {rights}"))
            .await
            .starts_with("+OK")
    );

    let mut plugin = on_server(&redis, "2s");
    plugin["store"]["redis"]["url"] = json!(format!("redis://filter@{}", redis.addr()));
    plugin["store"]["redis"]["password_env"] = json!("REDIS_PASSWORD");
    let builder = Envoy::builder()
        .native(true)
        .plugin(plugin)
        .service_addr(service.addr());
    let envoy = builder.env("REDIS_PASSWORD", "s3cret").start().await;

    let key = unique_key();
    let pay = async || ask(&envoy, Protocol::Http1, &Request::payment(&key)).await;
    assert_eq!(
        (pay().await.kind(), service.executions_of(&key)),
        (refusal(503, "store-unavailable"), 0)
    );
    envoy.wait_log("authentication failed", PATIENCE).await;

    redis.ask(&["ACL", "SETUSER", "filter", ">s3cret"]).await;
    poll_until(PATIENCE, "a replay", async || {
        pay().await.is_replay().then_some(())
    })
    .await;
    assert_eq!(service.executions_of(&key), 1);
    assert!(!envoy.log_contains("s3cret"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sentinel_that_wants_a_password_is_found_beside_dead_ones() {
    let (service, redis, dead) = (
        FakeService::start().await,
        Redis::start().await,
        Port::new(),
    );
    let sentinel = redis::Sentinel::watching(&redis).await;

    // The Sentinel lets only the user `filter` in, and the URLs name database 1.
    let user = &["ACL", "SETUSER", "filter", "on", ">s3cret", "~*", "+@all"];
    redis.ask(user).await;
    assert!(sentinel.command(user).await.starts_with("+OK"));
    assert!(
        sentinel
            .command(&["ACL", "SETUSER", "default", ">other"])
            .await
            .starts_with("+OK")
    );

    let urls = [sentinel.addr(), dead.addr()].map(|addr| format!("redis://filter@{addr}/1"));
    let mut plugin = plugin_with(json!({"lock_ttl": "40s"}));
    plugin["store"] = json!({"redis":
        {"urls": urls, "sentinel": redis::PRIMARY, "password_env": "REDIS_PASSWORD", "timeout": "8s"}});
    let builder = Envoy::builder()
        .native(true)
        .plugin(plugin)
        .service_addr(service.addr());
    let envoy = builder.env("REDIS_PASSWORD", "s3cret").start().await;

    let key = unique_key();
    assert!(
        ask(&envoy, Protocol::Http1, &Request::payment(&key))
            .await
            .ran()
    );
    assert!(
        ask(&envoy, Protocol::Http1, &Request::payment(&key))
            .await
            .is_replay()
    );
    assert_eq!(service.executions_of(&key), 1);
    assert!(redis.command("INFO keyspace").await.contains("db1:"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_cluster_is_found_by_one_of_its_nodes() {
    let (service, cluster) = (FakeService::start().await, RedisCluster::start(&[]).await);
    let mut plugin = plugin_with(json!({"lock_ttl": "40s"}));
    plugin["store"] =
        json!({"redis": {"url": format!("redis://{}", cluster.addrs()[0]), "timeout": "8s"}});
    let envoy = Envoy::builder()
        .native(true)
        .plugin(plugin)
        .service_addr(service.addr())
        .start()
        .await;

    for _ in 0..30 {
        let key = unique_key();
        let request = Request::post("/pay").key(&key).body("amount=1");
        assert_eq!(
            ask(&envoy, Protocol::Http1, &request).await.status,
            200,
            "{}",
            envoy.log_text()
        );
        assert!(ask(&envoy, Protocol::Http1, &request).await.is_replay());
        assert_eq!(service.executions_of(&key), 1);
    }

    // The keys have spread over the nodes.
    let keys = cluster.keys().await;
    assert!(
        keys.iter().filter(|keys| **keys > 0).count() >= 3,
        "{keys:?}"
    );
}

/// For a panic in each hook, checks the status, the execution count and the retry's response.
#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_a_hook_costs_one_request_at_most() {
    let service = FakeService::start().await;
    // A retry that runs and one that is replayed both get a plain 200.
    let (ok, in_flight) = ((200, None), refusal(409, "in-flight"));
    let reply = Reply::echo(200).no_content_length().trailer("x-sum", "1");
    service.on("/pay", Behaviour::Respond(reply));

    // This build of the module panics in the hook that the header `x-test-panic` names.
    let envoy = Envoy::builder()
        .native(true)
        .env(
            "ENVOY_DYNAMIC_MODULES_SEARCH_PATH",
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/test-hooks"),
        )
        .workers(1)
        .hcm_patch(json!({"http_protocol_options": {"enable_trailers": true}}))
        .service_http2(true)
        .plugin(plugin_with(json!({"lock_ttl": "30s"})))
        .service_addr(service.addr());
    let envoy = envoy.start().await;

    // Each row has the hook that panics, the status of that request, its executions, and what its
    // retry gets. After the retry, each key must have run once.
    let hooks = [
        ("request_headers", 503, 0, &ok),
        ("request_body", 503, 0, &ok),
        ("request_trailers", 503, 0, &ok),
        ("response_headers", 200, 1, &in_flight),
        ("response_body", 200, 1, &in_flight),
        ("response_trailers", 200, 1, &in_flight),
        ("stream_complete", 200, 1, &ok),
        ("scheduled", 200, 1, &ok),
    ];

    // This request stays open throughout, and must survive all panics. It also makes the module's
    // clock call the hook `scheduled`, which it does only while the worker has a stream.
    let bystander = HeldRequest::start(&envoy, &service, Protocol::Http2, "/slow").await;
    for (count, (hook, status, executions, retried)) in hooks.into_iter().enumerate() {
        let key = unique_key();
        let request = Request::post("/pay")
            .key(&key)
            .body("amount=1")
            .no_content_length()
            .trailer("x-sum", "1");
        let hit = request.clone().header("x-test-panic", hook);

        assert_eq!(
            ask(&envoy, Protocol::Http2, &hit).await.status,
            status,
            "{hook}: {}",
            envoy.log_text()
        );
        assert_eq!(service.executions_of(&key), executions, "{hook}");
        envoy
            .wait_metric("panics", count as u64 + 1, PATIENCE)
            .await;

        assert_eq!(
            ask(&envoy, Protocol::Http2, &request).await.kind(),
            *retried,
            "{hook}"
        );
        assert_eq!(service.executions_of(&key), 1, "{hook}");
        let next = Request::post("/pay").key(unique_key()).body("amount=1");
        assert!(ask(&envoy, Protocol::Http1, &next).await.ran(), "{hook}");
    }

    let (key, request, _) = bystander.finish().await;
    assert_eq!(
        (
            ask(&envoy, Protocol::Http2, &request).await.is_replay(),
            service.executions_of(&key)
        ),
        (true, 1)
    );
    assert_eq!(envoy.metric("panics").await, hooks.len() as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_call_that_meets_a_panic_is_unavailable() {
    let hooks = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/test-hooks");
    let builder = Envoy::builder()
        .native(true)
        .env("ENVOY_DYNAMIC_MODULES_SEARCH_PATH", hooks);
    let ((envoy, service), (key, request)) = (
        builder.with_service().await,
        new_payment("/shop.Payments/Pay"),
    );
    let call = request
        .header("content-type", "application/grpc")
        .header("x-test-panic", "request_headers");

    let response = ask(&envoy, Protocol::Http2, &call).await;

    // 14 is gRPC's `UNAVAILABLE`.
    assert_eq!(
        (response.header("grpc-status"), service.executions_of(&key)),
        (Some("14"), 0),
        "{response:?}"
    );
}

/// Redis and the clock wake streams from other threads while clients disconnect.
/// `IDEMPOTENCY_ABORTS=100000` sets the count.
#[tokio::test(flavor = "multi_thread")]
async fn clients_that_leave_while_they_are_woken_break_nothing() {
    const CLIENTS: usize = 32;
    let aborts =
        std::env::var("IDEMPOTENCY_ABORTS").map_or(4_000, |aborts| aborts.parse().unwrap());
    let (service, redis) = (FakeService::start().await, Redis::start().await);
    let mut plugin = on_server(&redis, "8s");
    plugin["rules"][0]["in_flight"] = json!("wait");
    let envoy = Envoy::builder()
        .native(true)
        .plugin(plugin)
        .service_addr(service.addr())
        .start()
        .await;

    // Four requests share each key, so duplicates wait.
    let keys: Vec<String> = (0..aborts / 4).map(|_| unique_key()).collect();
    all_at_once((0..CLIENTS).map(async |client| {
        for number in (client..aborts).step_by(CLIENTS) {
            let proto = Protocol::BOTH[number % 2];
            let request = Request::post("/pay")
                .key(&keys[number / 4])
                .body("amount=1");
            let pending = Client::connect(envoy.addr(), proto)
                .await
                .start(&request)
                .await
                .unwrap();
            // Every 17th client waits for its answer. A lost wake-up would make it hang.
            if number % 17 == 0 {
                pending.finish().await.unwrap();
                continue;
            }
            // The others leave after 0 to 3 ms, which is about when Redis answers. The factor 37
            // spreads the delays over that range.
            tokio::time::sleep(Duration::from_micros(number as u64 * 37 % 3_000)).await;
            pending.abort();
        }
    }))
    .await;

    let mut executions = std::collections::BTreeMap::<Vec<u8>, usize>::new();
    for seen in service.requests() {
        *executions.entry(seen.key().unwrap().to_vec()).or_default() += 1;
    }
    println!("{aborts} aborts, {} keys ran", executions.len());
    assert!(!executions.is_empty());
    assert_eq!(executions.values().max(), Some(&1));

    let next = Request::post("/pay").key(unique_key()).body("amount=1");
    assert!(ask(&envoy, Protocol::Http1, &next).await.ran());
    envoy.settled().await;
    assert_eq!(
        envoy.metric("panics").await + envoy.metric("unexpected_events").await,
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_is_down_is_logged_without_each_failed_attempt() {
    let (service, nodes) = (FakeService::start().await, [Port::new(), Port::new()]);
    let urls = nodes
        .each_ref()
        .map(|node| format!("redis://{}", node.addr()));
    let mut plugin = plugin_with(json!({}));
    plugin["store"] = json!({"redis": {"urls": urls}});
    let envoy = Envoy::builder()
        .native(true)
        .plugin(plugin)
        .service_addr(service.addr())
        .start()
        .await;

    let key = unique_key();
    let answer = ask(&envoy, Protocol::Http1, &Request::payment(&key)).await;
    assert_eq!(
        (answer.kind(), service.executions_of(&key)),
        (refusal(503, "store-unavailable"), 0)
    );

    envoy.wait_log("Redis: no connection", PATIENCE).await;
    let log = envoy.log_text();
    let mut refusals = log
        .lines()
        .filter(|line| line.contains("Connection refused"));
    assert!(
        refusals.all(|line| line.contains("Redis: no connection")),
        "{log}"
    );
}
