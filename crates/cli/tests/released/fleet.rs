//! A released Envoy and today's share one Redis. Each in turn runs the request, and the other gets
//! the retries.

use serde_json::{Value, json};
use testkit::*;

use crate::PEER;
use crate::build::{Build, compact, labelled, sealing, start_linked, with_http2};

const H1: Protocol = Protocol::Http1;

struct Fleet {
    redis: Redis,
    service: FakeService,
    /// The released Envoy, then today's.
    envoys: [Envoy; 2],
}

impl Fleet {
    async fn start(plugin: &Value, pace: Pace) -> Self {
        let (redis, service) = (Redis::start().await, FakeService::start().await);
        let start = |build: Build| build.envoy(plugin, pace, redis.addr(), &service);
        let envoys = tokio::join!(start(PEER), start(Build::Today)).into();
        Self {
            redis,
            service,
            envoys,
        }
    }

    /// The Envoy that runs a request and the one that gets its retries, both ways round.
    fn directions(&self) -> [(&Envoy, &Envoy); 2] {
        [
            (&self.envoys[0], &self.envoys[1]),
            (&self.envoys[1], &self.envoys[0]),
        ]
    }

    /// Sets fields of the only record.
    async fn set(&self, fields: &[&str]) {
        let key = self.redis.ask(&["KEYS", "idem:[0-9a-f]*"]).await;
        assert_eq!(key.lines().count(), 1, "{key}");
        self.redis
            .ask(&[&["HSET", key.trim()], fields].concat())
            .await;
    }
}

/// Sends a payment through `first`, which the service answers with `body`. Retries go through
/// `other` until one is replayed.
async fn pay_while_retrying(fleet: &Fleet, first: &Envoy, other: &Envoy, body: &[u8]) {
    let (path, barrier) = (format!("/{}", unique_key()), Barrier::new());
    fleet.service.respond(
        &path,
        Reply::status(201).wait(&barrier).chunk(body.to_vec()),
    );
    let (key, request) = new_payment(&path);

    // The first retry comes while the service holds the request. The others race with
    // its end.
    let retries = async {
        barrier.wait_arrived(1, PATIENCE).await;
        assert_eq!(
            ask(other, H1, &request).await.kind(),
            refusal(409, "in-flight")
        );
        barrier.open();
        poll_until(PATIENCE, "a replay", async || {
            Some(ask(other, H1, &request).await).filter(|retry| retry.status != 409)
        })
        .await
    };
    let (response, retry) = tokio::join!(ask(first, H1, &request), retries);

    assert!(
        response.body == body && retry.replays(&response),
        "{} B: {}",
        body.len(),
        retry.status
    );
    assert_eq!(
        ask(other, H1, &request.clone().body("amount=2"))
            .await
            .status,
        422
    );
    assert_eq!(fleet.service.executions_of(&key), 1);
}

/// Runs ten payments at once in each direction, with a small and with a large response.
async fn assert_each_replays_the_other(plugin: &Value) {
    let fleet = Fleet::start(plugin, Pace::PATIENT).await;
    for size in [200, 200_000] {
        // The pattern repeats after 251 bytes, a prime, so that parts in the wrong order would
        // show.
        let body: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
        for (first, other) in fleet.directions() {
            let payments = (0..10).map(|_| pay_while_retrying(&fleet, first, other, &body));
            all_at_once(payments).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_version_replays_the_responses_of_the_other() {
    for plugin in [default_plugin(), sealing(labelled(default_plugin()))] {
        assert_each_replays_the_other(&plugin).await;
        assert_each_replays_the_other(&compact(plugin)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_version_replays_the_trailers_of_the_other() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    service.respond(
        "/pay",
        Reply::status(201).chunk("paid").trailer("x-sum", "7"),
    );
    let plugin = sealing(default_plugin());
    let start = |build| {
        start_linked(
            with_http2(build, &service),
            &plugin,
            Pace::PATIENT,
            redis.addr(),
        )
    };
    let (released, today) = tokio::join!(start(PEER), start(Build::Today));

    for (first, other) in [(&released, &today), (&today, &released)] {
        let (key, request) = new_payment("/pay");
        assert_eq!(ask(first, Protocol::Http2, &request).await.status, 201);

        let (replay, _) = ask_until_decided(other, Protocol::Http2, &request).await;
        assert_eq!(
            (replay.trailer("x-sum"), service.executions_of(&key)),
            (Some("7"), 1)
        );
    }
}

/// A request that is claimed before the format changes keeps its record.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_the_record_format_runs_nothing_twice() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let released = PEER
        .envoy(&default_plugin(), Pace::PATIENT, redis.addr(), &service)
        .await;
    let mut plugin = on_redis(default_plugin(), Pace::PATIENT);
    let builder = Envoy::builder()
        .native(false)
        .drain_time_s(30)
        .service_addr(service.addr())
        .plugin(plugin.clone());
    let mut today = linked(builder, redis.addr(), Pace::PATIENT).start().await;

    for format in ["compact", "hash"] {
        let running = HeldRequest::start(&today, &service, H1, "/pay").await;
        plugin["store"]["redis"]["format"] = json!(format);
        today.reload_listener(plugin.clone()).await.unwrap();
        for envoy in [&released, &today] {
            assert_eq!(
                ask(envoy, H1, &running.request).await.kind(),
                refusal(409, "in-flight")
            );
        }

        let (key, request, response) = running.finish().await;
        for envoy in [&released, &today] {
            let (retry, _) = ask_until_decided(envoy, H1, &request).await;
            assert_eq!(
                (retry.replays(&response), service.executions_of(&key)),
                (true, 1)
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicates_that_race_on_both_versions_run_once() {
    let fleet = Fleet::start(&default_plugin(), Pace::PATIENT).await;
    fleet
        .service
        .respond("/fail", Reply::status(500))
        .respond("/reset", Reply::hang_up());

    // Eight duplicates at once, ten times for each path. After a failure, retries get 424.
    for (path, status) in [("/pay", 200), ("/fail", 424), ("/reset", 424)].repeat(10) {
        let (key, request) = new_payment(path);
        all_at_once(
            fleet
                .envoys
                .iter()
                .cycle()
                .take(8)
                .map(|envoy| ask(envoy, H1, &request)),
        )
        .await;

        for envoy in &fleet.envoys {
            assert_eq!(
                ask_until_decided(envoy, H1, &request).await.0.status,
                status,
                "{path}"
            );
        }
        assert_eq!(fleet.service.executions_of(&key), 1, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_crash_the_other_version_does_what_the_rule_says() {
    let rule = |name| rule_for(name, json!({"lock_ttl": "5s", "on_abandoned": name}));
    let plugin = json!({"rules": [rule("retain"), rule("takeover")]});

    // The released Envoy (0) crashes, and then today's (1).
    for crashing in [0, 1] {
        let Fleet {
            redis: _redis,
            service,
            mut envoys,
        } = Fleet::start(&plugin, Pace::STEADY).await;
        let retained = HeldRequest::start(&envoys[crashing], &service, H1, "/retain").await;
        let taken = HeldRequest::start(&envoys[crashing], &service, H1, "/takeover").await;

        envoys[crashing].kill9();
        let other = &envoys[1 - crashing];

        // After the lease, one rule keeps the key blocked, and the other runs a second attempt.
        assert_eq!(
            ask_until_decided(other, H1, &retained.request)
                .await
                .0
                .status,
            424
        );

        let (second, _) = ask_until_decided(other, H1, &taken.request).await;
        assert!(second.ran(), "{second:?}");
        assert_eq!(
            service
                .requests()
                .pop()
                .unwrap()
                .header("x-idempotency-attempt"),
            Some("2")
        );

        // The restarted Envoy agrees with both results.
        envoys[crashing].restart().await;
        assert_eq!(
            ask(&envoys[crashing], H1, &retained.request).await.status,
            424
        );
        assert!(
            ask(&envoys[crashing], H1, &taken.request)
                .await
                .replays(&second)
        );
        assert_eq!(
            [&retained.key, &taken.key].map(|key| service.executions_of(key)),
            [1, 2]
        );
    }
}

/// This record is what an Envoy leaves when it crashes between the parts of a large response.
#[tokio::test(flavor = "multi_thread")]
async fn both_versions_refuse_retries_of_a_record_whose_response_is_pending() {
    // The response of 1,000 bytes is above this limit, so the completed record has no body.
    let fleet = Fleet::start(
        &plugin_with(json!({"max_response_body_bytes": 100})),
        Pace::PATIENT,
    )
    .await;
    let [released, today] = &fleet.envoys;
    fleet
        .service
        .respond("/pay", Reply::status(201).chunk(vec![b'x'; 1000]));

    let (key, request) = new_payment("/pay");
    assert_eq!(ask(today, H1, &request).await.status, 201);
    today.settled().await;

    // `response_until` is the deadline for the parts, in milliseconds since 1970. It is far in
    // the future, and then long past.
    for until in ["99999999999999", "1"] {
        fleet
            .set(&["response_until", until, "part:0", "xx", "part:1", "xx"])
            .await;
        assert_eq!(ask(released, H1, &request).await.status, 409);
        assert_eq!(ask(today, H1, &request).await.status, 409);
    }

    assert_eq!(fleet.service.executions_of(&key), 1);
}

/// After an outage of Redis, today's module gives an owner a grace period beyond its lease, and
/// stores it in two fields of the record. A release must still read and complete that record.
#[tokio::test(flavor = "multi_thread")]
async fn a_release_completes_a_record_in_which_a_grace_has_begun() {
    let fleet = Fleet::start(&default_plugin(), Pace::PATIENT).await;
    let [released, _] = &fleet.envoys;
    let running = HeldRequest::start(released, &fleet.service, H1, "/pay").await;

    fleet
        .set(&["grace_lease", "1", "grace_until", "99999999999999"])
        .await;

    assert_eq!(
        ask(released, H1, &running.request).await.kind(),
        refusal(409, "in-flight")
    );

    let (_, request, response) = running.finish().await;
    for envoy in &fleet.envoys {
        assert_replayed(envoy, &fleet.service, H1, &request, &response).await;
    }
}
