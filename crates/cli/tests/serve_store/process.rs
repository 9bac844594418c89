//! The start, the tokens, the probes and the stop of `serve-store`, and its ways to Redis.
//!
//! No Envoy runs here: a `ServiceStream` takes the place of a filter.

use idempotency::store::redis::SCRIPTS;
use idempotency::store::redis::service::{PATH, status};
use testkit::cli::Cli;
use testkit::exit;
use testkit::redis::{PRIMARY, Sentinel};
use testkit::replicated::Replicated;
use testkit::scratch::Scratch;
use testkit::{Port, Redis, ServiceStream, StoreService, Tls, eventually};

use super::TOKEN;

/// The command that claims `key`, as a filter sends it.
fn claim(key: &str) -> Vec<&str> {
    let (key_count, nonce, distant_deadline) = ("1", "7", "99999999999999");
    let (owner, fingerprint, fingerprint_version) = ("owner", "print", "1");
    let (lock_ttl_ms, life_ms, on_abandoned) = ("60000", "60000", "retain");
    let (rule, trace, request_id) = ("rule", "", "");

    vec![
        "EVAL",
        SCRIPTS.claim.source,
        key_count,
        key,
        nonce,
        distant_deadline,
        owner,
        fingerprint,
        fingerprint_version,
        lock_ttl_ms,
        life_ms,
        on_abandoned,
        rule,
        trace,
        request_id,
    ]
}

#[test]
fn a_mistake_at_the_start_is_a_usage_error() {
    let (redis, occupant) = (
        Port::new(),
        std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let (url, taken) = (
        format!("redis://{}", redis.addr()),
        occupant.local_addr().unwrap().to_string(),
    );
    // The service must refuse this address. If it didn't, it still couldn't listen there, because
    // the port is taken.
    let everywhere = taken.replace("127.0.0.1", "0.0.0.0");

    // Each row has the arguments, the token, and the advice.
    #[rustfmt::skip]
    let cases: [(&[&str], &str, &str); 6] = [
        (&["--listen", &everywhere], "", "set IDEMPOTENCY_STORE_TOKEN, or give --no-token"),
        (&["--listen", "127.0.0.1:0", "--no-token"], "s3cret", "leave out one of the two"),
        (&["--listen", "127.0.0.1:0"], "s3cret\n", "final newline"),
        (&["--listen", "9000"], "", "--listen"),
        (&["--listen", &taken], "", "in use"),
        (&["--listen", "127.0.0.1:0", "--drain-time", "soon"], "", "a number and a unit"),
    ];

    for (arguments, token, says) in cases {
        let ended = Cli::new(&[&["serve-store", "--redis", &url], arguments].concat())
            .env(TOKEN, token)
            .run();
        assert!(!ended.expect(exit::USAGE, says).err.contains("s3cret"));
    }
}

#[tokio::test]
async fn a_stream_needs_one_of_the_tokens_and_none_is_logged() {
    let redis = Redis::start().await;
    let env = [
        (TOKEN, "s3cret-one"),
        ("IDEMPOTENCY_STORE_SECOND_TOKEN", "s3cret-two"),
    ];
    let service = StoreService::start_with(Cli::path(), redis.addr(), &[], &env).await;
    let refusal = async |value| {
        ServiceStream::open(service.addr(), PATH, &[("authorization", value)])
            .await
            .err()
    };

    for value in ["Bearer s3cret-one", "Bearer s3cret-two"] {
        assert_eq!(refusal(value).await, None, "{value}");
    }

    for value in [
        "Bearer s3cret-on",
        "Bearer s3cret-one1",
        "Bearer ",
        "s3cret-one",
    ] {
        assert_eq!(
            refusal(value).await,
            Some(status::UNAUTHENTICATED),
            "{value}"
        );
    }
    assert_eq!(
        ServiceStream::open(service.addr(), PATH, &[]).await.err(),
        Some(status::UNAUTHENTICATED)
    );

    assert_refusals_are_counted_and_logged_once(&service).await;
}

/// The metric counts all four wrong tokens. The log names each reason once, and no token.
async fn assert_refusals_are_counted_and_logged_once(service: &StoreService) {
    assert_eq!(
        service
            .metric("refusals_total{reason=\"wrong_token\"}")
            .await,
        4
    );
    let log = service.log_text();
    assert_eq!(
        (
            log.matches("wrong_token").count(),
            log.matches("no_token").count()
        ),
        (1, 1),
        "{log}"
    );
    assert!(!log.contains("s3cret"), "{log}");
}

#[tokio::test]
async fn serve_store_is_ready_once_redis_answers_and_stays_ready_in_an_outage() {
    let mut redis = Redis::start().await;
    redis.kill();
    let service = StoreService::spawn(StoreService::command(Cli::path(), redis.addr())).await;
    let status = async |path| service.admin_get(path).await.status;

    assert_eq!(
        [
            status("/healthz").await,
            status("/readyz").await,
            status("/other").await
        ],
        [200, 503, 404]
    );

    redis.restart().await;
    service.wait_ready().await;

    redis.kill();
    eventually("the outage shows", async || {
        service.metric("redis_up").await == 0
    })
    .await;
    assert_eq!(status("/readyz").await, 200);
}

#[tokio::test]
async fn after_sigterm_serve_store_is_not_ready_but_takes_streams_for_the_drain_time() {
    let redis = Redis::start().await;
    let mut service =
        StoreService::start_with(Cli::path(), redis.addr(), &["--drain-time", "1h"], &[]).await;
    service.process.terminate();
    eventually("it is not ready", async || {
        service.admin_get("/readyz").await.status == 503
    })
    .await;
    ServiceStream::greeted(service.addr()).await;
    assert_eq!(service.admin_get("/healthz").await.status, 200);
}

#[tokio::test]
async fn serve_store_stops_even_if_a_filter_stays_connected() {
    let redis = Redis::start().await;
    let mut service =
        StoreService::start_with(Cli::path(), redis.addr(), &["--drain-time", "0s"], &[]).await;
    let mut stream = ServiceStream::greeted(service.addr()).await;
    service.process.terminate();
    assert_eq!(stream.reply().await.as_deref(), Ok("+GOAWAY\r\n"));
    assert_eq!(stream.reply().await, Err(status::UNAVAILABLE));
    assert_eq!(service.stop().await.code(), Some(0));
}

#[tokio::test]
async fn with_min_replicas_a_claim_is_granted_only_when_a_replica_has_it() {
    let redis = Replicated::start(&[]).await;
    let arguments = ["--min-replicas", "1", "--key-prefix", "own:"];
    let service = StoreService::start_with(Cli::path(), redis.addr(), &arguments, &[]).await;

    assert!(
        ServiceStream::greeted(service.addr())
            .await
            .ask(&claim("own:1"))
            .await
            .contains("claimed")
    );
    assert_eq!(redis.replica.ask(&["EXISTS", "own:1"]).await, "1");

    // Without its replica, the claim gets an error, which begins with `-`. The stream's time limit
    // is 500 ms.
    redis.cut_replication().await;
    let reply = ServiceStream::greeted_with(service.addr(), "500")
        .await
        .ask(&claim("own:2"))
        .await;
    assert!(reply.starts_with('-'), "{reply}");
}

#[tokio::test]
async fn serve_store_reaches_redis_through_a_sentinel_and_with_tls() {
    let tls = Tls::new("IP:127.0.0.1");
    let redis = Redis::start_with(&tls.arguments()).await;
    let sentinel = Sentinel::watching(&redis).await;
    let (plain, secure) = (
        format!("redis://{}", sentinel.addr()),
        format!("rediss://{}", tls.addr()),
    );

    for (key, access) in [
        ("idem:sentinel", [&plain, "--sentinel", PRIMARY]),
        ("idem:tls", [&secure, "--redis-ca", &tls.certificate()]),
    ] {
        let mut command = testkit::cli::command(&[]);
        command.env_clear().args([
            "serve-store",
            "--listen",
            "127.0.0.1:0",
            "--admin-listen",
            "127.0.0.1:0",
        ]);
        command.arg("--redis").args(access);
        let service = StoreService::spawn(command).await;
        service.wait_ready().await;

        assert!(
            ServiceStream::greeted(service.addr())
                .await
                .ask(&claim(key))
                .await
                .contains("claimed")
        );
        assert_eq!(redis.ask(&["EXISTS", key]).await, "1");
    }
}

#[tokio::test]
async fn serve_store_is_never_ready_on_a_redis_that_would_refuse_each_claim() {
    let redis = Replicated::start(&[]).await;
    let (no_set, no_pexpire, no_evalsha) = (
        redis_without("-set").await,
        redis_without("-pexpire").await,
        redis_without("-evalsha").await,
    );
    let other_keys = redis_without("resetkeys ~other:*").await;

    // A replica, a primary with one replica too few, and four users that lack a right.
    for (address, arguments, cause) in [
        (redis.replica.addr(), &[][..], "read_only"),
        (redis.addr(), &["--min-replicas", "2"], "no_replicas"),
        (no_set.addr(), &[], "not_allowed"),
        (no_pexpire.addr(), &[], "not_allowed"),
        (no_evalsha.addr(), &[], "not_allowed"),
        (other_keys.addr(), &[], "not_allowed"),
    ] {
        let mut command = StoreService::command(Cli::path(), address);
        command.args(arguments);
        let service = StoreService::spawn(command).await;

        eventually(cause, async || {
            service
                .log_text()
                .contains(&format!("accepts no write ({cause})"))
        })
        .await;
        assert_eq!(
            service.admin_get("/readyz").await.status,
            503,
            "{}",
            service.log_text()
        );
    }
}

/// Starts a Redis, and applies this ACL rule, which takes rights away, to its default user.
async fn redis_without(rights: &str) -> Redis {
    let redis = Redis::start().await;
    assert!(
        redis
            .command(&format!("ACL SETUSER default {rights}"))
            .await
            .starts_with("+OK")
    );
    redis
}

#[tokio::test]
async fn without_the_rights_for_compact_records_serve_store_is_ready_and_warns() {
    let only_hashes = redis_without("-set -setrange -getrange -strlen").await;
    let service = StoreService::start(only_hashes.addr()).await;
    assert!(service.log_text().contains("can't write compact records"));
    // The service has tried a write, and left no key behind.
    assert_eq!(only_hashes.ask(&["DBSIZE"]).await, "0");
}

#[tokio::test]
async fn a_redis_that_can_lose_records_is_named_before_any_request() {
    // Each row has the arguments of Redis, the warning, and the gauge that becomes 1.
    #[rustfmt::skip]
    let rows = [
        ("--appendonly no", "it has appendonly off", "redis_without_aof"),
        ("--appendonly yes --maxmemory 1gb --maxmemory-policy volatile-lru", "it evicts records", "redis_evicting"),
        ("--rename-command INFO secret", "whether it evicts records is unknown", "redis_eviction_unknown"),
    ];
    for (arguments, says, gauge) in rows {
        let redis = Redis::start_with(&arguments.split(' ').collect::<Vec<_>>()).await;
        let service = StoreService::start(redis.addr()).await;
        eventually(gauge, async || service.metric(gauge).await == 1).await;
        let log = service.log_text();
        assert!(
            log.contains(&format!("WARN Redis: {says}")) && log.matches("WARN").count() == 1,
            "{log}"
        );
    }
}

#[tokio::test]
async fn each_new_connection_reads_the_password_file() {
    let (redis, scratch) = (Redis::start().await, Scratch::new());
    redis
        .ask(&["ACL", "SETUSER", "filter", "on", ">first", "~*", "+@all"])
        .await;
    let arguments = [
        "--redis-user",
        "filter",
        "--redis-password-file",
        &scratch.put("password", "first\n"),
    ];
    let service = StoreService::start_with(Cli::path(), redis.addr(), &arguments, &[]).await;

    // The password changes, and the service loses its connection.
    scratch.put("password", "second\n");
    redis
        .ask(&["ACL", "SETUSER", "filter", "resetpass", ">second"])
        .await;
    redis.ask(&["CLIENT", "KILL", "USER", "filter"]).await;

    eventually("a claim", async || {
        ServiceStream::greeted(service.addr())
            .await
            .ask(&claim("idem:1"))
            .await
            .contains("claimed")
    })
    .await;
}
