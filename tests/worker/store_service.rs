//! The worker's side of a stream to the store service, which stands between the filter and its
//! store.
//!
//! An instance of the store service sends a greeting before it takes commands, and a farewell when
//! it shuts down. The worker then moves to a new stream. The fake Redis plays the store service,
//! and the store's timeout is 250 ms.

use idempotency::metrics::Gauge;
use idempotency::store::redis::eviction::{ASYNCHRONOUS, SYNCHRONOUS};
use idempotency::store::redis::service::{FAREWELL, GREETING, NOT_WRITTEN, status};
use idempotency::worker::host::PipeId;
use serde_json::json;
use simulation::proxy::Proxy;

use crate::SECOND;
use crate::redis::{Redis, on_redis};

fn on_service() -> (Proxy, Redis) {
    on_redis(json!({"service": {}}), json!({}))
}

fn only_pipe(proxy: &mut Proxy) -> PipeId {
    let pipes: Vec<PipeId> = proxy.host().pipes.keys().copied().collect();
    assert_eq!(pipes.len(), 1);
    pipes[0]
}

/// Greets the worker on its one stream, and returns that.
fn greet(proxy: &mut Proxy) -> PipeId {
    let pipe = only_pipe(proxy);
    proxy.receive_from(pipe, GREETING);
    pipe
}

/// A worker whose stream has carried one claim.
fn connected() -> (Proxy, Redis, PipeId) {
    let (mut proxy, mut redis) = on_service();
    let id = proxy.post("first", "b");
    assert!(
        redis.take(&mut proxy).is_none(),
        "nothing is sent before the greeting"
    );
    let pipe = greet(&mut proxy);
    redis.serve(&mut proxy);
    assert_eq!(proxy.outcome(id), "forwarded");
    (proxy, redis, pipe)
}

fn has_warned(proxy: &mut Proxy, text: &str) -> bool {
    proxy
        .host()
        .warnings
        .iter()
        .any(|warning| warning.contains(text))
}

#[test]
fn after_a_farewell_the_worker_takes_its_replies_and_moves_without_a_failure() {
    let (mut proxy, mut redis, old) = connected();
    let sent = proxy.post("sent", "b");
    let (_, commands) = redis.take(&mut proxy).unwrap();

    proxy.receive_from(old, FAREWELL);
    let waiting = proxy.post("waiting", "b");
    assert!(
        redis.take(&mut proxy).is_none(),
        "the old stream takes no more"
    );

    // The old stream still brings its reply, and the claim that waits takes a new one.
    let replies = redis.answer(&commands, proxy.memory.now());
    proxy.receive_from(old, &replies);
    assert_eq!(proxy.outcome(sent), "forwarded");

    assert_ne!(greet(&mut proxy), old);
    redis.serve(&mut proxy);
    assert_eq!(
        (proxy.outcome(waiting).as_str(), proxy.executions.len()),
        ("forwarded", 3)
    );
    assert_eq!(proxy.host().warnings, [""; 0]);
}

#[test]
fn a_move_past_instances_that_are_gone_fits_into_the_default_timeout() {
    let (mut proxy, mut redis, old) = connected();
    proxy.receive_from(old, FAREWELL);
    let id = proxy.post("next", "b");

    // Four new streams fail, 20 ms apart. The fifth is greeted after 130 ms of the 250.
    for _ in 0..4 {
        proxy.pass(SECOND / 50);
        let refused = only_pipe(&mut proxy);
        proxy.worker.on_pipe_end(refused, status::UNAVAILABLE);
    }

    proxy.pass(SECOND / 20);
    greet(&mut proxy);
    redis.serve(&mut proxy);
    assert_eq!(
        (proxy.outcome(id).as_str(), proxy.executions.len()),
        ("forwarded", 2)
    );
}

/// Whether a claim tells the store that the worker suspects an outage, which delays takeovers. Its
/// last three arguments are then `1`, `-` and `-`, here in Redis's encoding. The `1` is that flag.
fn reports_an_outage(claim: &[u8]) -> bool {
    claim.ends_with(b"$1\r\n1\r\n$1\r\n-\r\n$1\r\n-\r\n")
}

#[test]
fn moves_between_instances_without_redis_do_not_hide_the_outage() {
    let (mut proxy, redis, mut pipe) = connected();

    // Five instances in a row greet the worker, but can't reach their Redis.
    for round in 0..5 {
        proxy.receive_from(pipe, FAREWELL);
        let id = proxy.post(&format!("k{round}"), "b");
        pipe = greet(&mut proxy);
        while redis.take(&mut proxy).is_some() {
            proxy.receive_from(pipe, b"-no upstream host - text\r\n");
        }
        assert_eq!(proxy.outcome(id), "503 store-unavailable");
        proxy.pass(SECOND);
        assert_eq!(only_pipe(&mut proxy), pipe, "only a farewell makes it move");
    }

    proxy.receive_from(pipe, FAREWELL);
    proxy.post("after", "b");
    greet(&mut proxy);
    let (_, claim) = redis.take(&mut proxy).unwrap();
    assert!(reports_an_outage(&claim));
    assert_eq!(proxy.executions.len(), 1);
}

/// The service sends a farewell, or the stream breaks. The next request runs without a warning.
#[test]
fn an_idle_stream_that_is_dismissed_or_cut_costs_nothing() {
    for is_cut in [false, true] {
        let (mut proxy, mut redis, pipe) = connected();

        if is_cut {
            proxy.end_pipe(pipe)
        } else {
            proxy.receive_from(pipe, FAREWELL)
        }
        assert!(proxy.host().pipes.is_empty());

        let id = proxy.post("next", "b");
        greet(&mut proxy);
        redis.serve(&mut proxy);
        assert_eq!(
            (proxy.outcome(id).as_str(), proxy.host().warnings.len()),
            ("forwarded", 0)
        );
    }
}

/// A stream that is never greeted carries no command, so the claim survives six such streams.
#[test]
fn instances_that_are_gone_or_hang_cost_a_claim_no_attempt() {
    let (mut proxy, mut redis) = on_service();
    let id = proxy.post("k", "b");

    // Five streams end at once, and the sixth is never greeted.
    for _ in 0..5 {
        let pipe = only_pipe(&mut proxy);
        proxy.end_pipe(pipe);
    }
    assert_eq!(proxy.host().warnings, [""; 0]);

    let hanging = only_pipe(&mut proxy);
    redis.pass(&mut proxy, SECOND / 5);
    assert_ne!(greet(&mut proxy), hanging);
    redis.serve(&mut proxy);
    assert_eq!(
        (proxy.outcome(id).as_str(), proxy.executions.len()),
        ("forwarded", 1)
    );
}

#[test]
fn a_stream_that_is_not_greeted_gets_no_command_and_the_log_names_the_cause() {
    // The stream ends with this gRPC status, or with `None` it gets a reply that is no greeting.
    for (end, advice) in [
        (Some(status::UNAUTHENTICATED), "requires a token"),
        (Some(status::PERMISSION_DENIED), "the mesh's policy"),
        (Some(status::RESOURCE_EXHAUSTED), "above its bounds"),
        (Some(status::UNIMPLEMENTED), "is not the store service"),
        (Some(status::UNAVAILABLE), "an HTTP/2 cluster"),
        (None, "is not the store service"),
    ] {
        let (mut proxy, mut redis) = on_service();
        let id = proxy.post("k", "b");

        // The worker tries a few streams in a row, and then pauses.
        let mut streams = 0;
        while let Some(pipe) = proxy.host().pipes.keys().next().copied() {
            match end {
                Some(status) => proxy.worker.on_pipe_end(pipe, status),
                None => proxy.receive_from(pipe, b"+PONG\r\n"),
            }
            streams += 1;
            assert!(
                streams < 10,
                "the worker opens streams without ever pausing"
            );
        }

        assert!(
            has_warned(&mut proxy, advice),
            "{:?}",
            proxy.host().warnings
        );

        redis.pass(&mut proxy, SECOND);
        assert_eq!(proxy.outcome(id), "503 store-unavailable");
        assert_eq!((redis.commands, proxy.executions.len()), (0, 0));
        // Advice about Envoy's `redis_proxy` would mislead, since the store service replaces it.
        assert!(!has_warned(&mut proxy, "redis_proxy"));
    }
}

/// Some errors prove that Redis has not carried the claim out. After any other error the claim may
/// exist, so the worker sends a release.
#[test]
fn only_an_error_that_proves_it_makes_a_claim_count_as_not_sent() {
    for (error, advice, may_have_run) in [
        (
            "-UNKNOWNSCRIPT - text\r\n",
            "update the service first",
            false,
        ),
        ("-WRONGPREFIX - text\r\n", "--key-prefix", false),
        ("-no upstream host - text\r\n", "no_upstream_host", false),
        ("-upstream failure - text\r\n", "upstream_failure", true),
        (&format!("-{NOT_WRITTEN}\r\n"), "no_replicas", false),
        ("-NOREPLICAS too few\r\n", "no_replicas", true),
    ] {
        let (mut proxy, mut redis, pipe) = connected();
        let id = proxy.post("k", "b");

        // The service answers each try of the claim with the error.
        while proxy.outcome(id) == "held" {
            match redis.take(&mut proxy) {
                Some(_) => proxy.receive_from(pipe, error.as_bytes()),
                None => proxy.pass(SECOND / 20),
            }
        }

        assert_eq!(proxy.outcome(id), "503 store-unavailable");
        assert!(
            has_warned(&mut proxy, advice),
            "{:?}",
            proxy.host().warnings
        );

        // Only a claim that may have run is followed by a release.
        let before = redis.commands;
        redis.serve(&mut proxy);
        redis.pass(&mut proxy, SECOND * 2);
        assert_eq!(
            (redis.commands > before, proxy.executions.len()),
            (may_have_run, 1),
            "{error}"
        );
    }
}

/// Returns how many whole seconds a request waits for its turn before it is refused, while a slow
/// store keeps answering others.
fn seconds_in_queue(timeout: &str, rule: serde_json::Value) -> u32 {
    let (mut proxy, mut redis) = on_redis(json!({"service": {}, "timeout": timeout}), rule);
    let mut last = proxy.post("first", "b");
    greet(&mut proxy);
    redis.serve(&mut proxy);
    for number in 0..3000 {
        last = proxy.post(&format!("k{number}"), "b");
    }

    for seconds in 0..60 {
        let (pipe, commands) = redis.take(&mut proxy).unwrap();
        let replies = redis.answer(&commands, proxy.memory.now());
        proxy.pass(SECOND * 9 / 10);
        proxy.receive_from(pipe, &replies);
        proxy.pass(SECOND / 10);

        if proxy.outcome(last) != "held" {
            assert_eq!(proxy.outcome(last), "503 store-unavailable");
            return seconds;
        }
    }
    panic!("the request is never refused");
}

#[test]
fn with_our_timeout_for_a_database_a_request_waits_for_its_turn_for_eight_seconds() {
    assert_eq!(seconds_in_queue("4s", json!({})), 8);
    assert_eq!(seconds_in_queue("3s", json!({"lock_ttl": "14s"})), 8);
}

#[test]
fn with_another_timeout_a_request_waits_for_eight_of_them() {
    assert_eq!(seconds_in_queue("2s", json!({})), 16);
}

#[test]
fn an_idle_worker_notices_that_commits_are_no_longer_synchronous() {
    let (mut proxy, mut redis) = on_redis(json!({"service": {}}), json!({"lock_ttl": "1h"}));
    redis.commits = Some(SYNCHRONOUS);
    let id = proxy.post("first", "b");
    greet(&mut proxy);
    redis.serve(&mut proxy);
    proxy.respond(id, 201, "paid");
    redis.pass(&mut proxy, 5 * SECOND);
    assert_eq!(proxy.gauge(Gauge::SynchronousCommits), 1);

    redis.commits = Some(ASYNCHRONOUS);
    redis.pass(&mut proxy, 11 * SECOND);

    assert_eq!(proxy.gauge(Gauge::SynchronousCommits), 0);
}
