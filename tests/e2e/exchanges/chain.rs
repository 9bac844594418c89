//! Requests that meet the filter more than once: internal redirects, a second filter, a second
//! Envoy.
//!
//! The default rule covers every POST, with `x-account-id` as the caller. In an internal redirect,
//! Envoy follows the service's redirect itself, and the request makes a second pass through the
//! filter. The second pass inherits the claim.

use serde_json::json;

use testkit::*;

fn redirect(status: u16, to: &str) -> Behaviour {
    let location = format!("http://api.example.com{to}");
    Behaviour::Respond(
        Reply::status(status)
            .header("location", location)
            .chunk("elsewhere"),
    )
}

/// The service redirects from `path` to `target` with `status`.
#[derive(Clone, Copy)]
struct Redirect {
    status: u16,
    path: &'static str,
    target: &'static str,
}

#[rustfmt::skip]
const REDIRECTS: [Redirect; 5] = [
    Redirect { status: 302, path: "/from302", target: "/to302" },
    Redirect { status: 303, path: "/from303", target: "/to303" },
    Redirect { status: 307, path: "/from307", target: "/to307" },
    // The route of these targets switches the filter off.
    Redirect { status: 302, path: "/fromOff", target: "/off/302" },
    Redirect { status: 303, path: "/fromOff303", target: "/off/303" },
];

/// Both passes run once under one claim, and a retry gets the target's response.
async fn assert_one_exchange(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    case: Redirect,
    body: &str,
    what: &str,
) {
    let Redirect {
        status,
        path,
        target,
    } = case;
    let barrier = service.hold(target);
    let key = unique_key();
    let request = Request::post(path).key(&key).body(body);
    let running = begin(envoy, proto, &request).await;

    // The second pass has reached the target. The claim still holds, so duplicates are refused.
    barrier.wait_arrived(1, PATIENCE).await;
    for duplicate in burst(envoy.addr(), proto, vec![request.clone(); 2]).await {
        let duplicate = duplicate.unwrap();
        assert_eq!(
            duplicate.kind(),
            refusal(409, "in-flight"),
            "{what}: {duplicate:?}"
        );
    }
    assert_eq!(envoy.metric("in_flight").await, 1, "{what}");

    barrier.open();
    let answer = running.finish().await.unwrap();
    let replay = ask(envoy, proto, &request).await;
    assert!(
        answer.ran() && replay.replays(&answer),
        "{what}: {answer:?}, then {replay:?}"
    );
    let runs_at = |path: &str| {
        service.executions(|seen| seen.key() == Some(key.as_bytes()) && seen.path == path)
    };
    assert_eq!((runs_at(path), runs_at(target)), (1, 1), "{what}");

    // A 303 turns the request into a GET without a body.
    let seen = service.requests().pop().expect("the second pass");
    assert_eq!(seen.path, target, "{what}");
    assert_eq!(
        seen.method,
        if status == 303 { "GET" } else { "POST" },
        "{what}"
    );
    if status != 303 {
        assert_eq!(seen.body, body.as_bytes(), "{what}");
    }
}

/// See envoyproxy/envoy#5123 and envoyproxy/envoy#44128.
#[tokio::test(flavor = "multi_thread")]
async fn an_internal_redirect_is_one_exchange_and_its_last_answer_is_kept_once() {
    let route = |prefix: &str| {
        let policy =
            json!({"max_internal_redirects": 1, "redirect_response_codes": [302, 303, 307]});
        json!({"match": {"prefix": prefix}, "route": {"cluster": "origin", "internal_redirect_policy": policy}})
    };
    let mut off = route("/off");
    off["metadata"] = json!({"filter_metadata": {"idempotency": {"off": true}}});
    let builder = Envoy::builder().workers(4).routes(vec![off, route("/")]);
    let (envoy, service) = builder.with_service().await;

    let mut expected_handovers = 0;
    for case in REDIRECTS {
        let Redirect {
            status,
            path,
            target,
        } = case;
        service.on(path, redirect(status, target));
        for (proto, body) in Protocol::BOTH
            .into_iter()
            .flat_map(|proto| [(proto, "amount=1"), (proto, "")])
        {
            // Envoy below 1.38.3 crashes by itself when it follows a 303 for a request without a
            // body.
            if status == 303 && body.is_empty() && envoy::binary_version() < [1, 38, 3] {
                continue;
            }

            let what = format!("{status} {path} {proto:?} {body:?}");
            assert_one_exchange(&envoy, &service, proto, case, body, &what).await;

            expected_handovers += 1;
            assert_eq!(
                envoy.metric("handed_over").await,
                expected_handovers,
                "{what}"
            );
        }
    }

    // Each request was executed under one claim, and none is left as failed.
    assert_eq!(envoy.metric("in_flight").await, 0);
    assert_eq!(envoy.metric("executed").await, expected_handovers);
    assert_eq!(envoy.metric("retained.redirected").await, 0);
    assert!(envoy.workers_that_served().await >= 2);
    // The first pass logs the redirect.
    let line = envoy
        .wait_access_log(|line| line.contains("internal_redirect"), PATIENCE)
        .await;
    assert!(line.starts_with("302 internal_redirect"), "{line}");
}

/// Alice pays, and bob sends the same key during and after her payment. His requests are added to
/// `requests_of_bob`.
async fn assert_inner_refusal_and_replay_are_not_stored(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    requests_of_bob: &mut u64,
) {
    let barrier = service.hold("/held");
    let key = unique_key();
    let request = |path: &str, account: &str| {
        Request::post(path)
            .key(&key)
            .account(account)
            .body("amount=1")
    };
    let send = async |path: &str, account: &str| ask(envoy, proto, &request(path, account)).await;

    // While alice's request runs, the outer filter refuses her duplicate.
    let running = begin(envoy, proto, &request("/held", "alice")).await;
    barrier.wait_arrived(1, PATIENCE).await;
    let by_the_outer = send("/held", "alice").await;
    assert_eq!(by_the_outer.problem_type().as_deref(), Some("in-flight"));

    // Bob gets a claim from the outer filter, and a refusal from the inner one. The outer filter
    // releases his claim, so the same happens a second time.
    for _ in 0..2 {
        let by_the_inner = send("/held", "bob").await;
        *requests_of_bob += 1;
        assert_eq!(
            by_the_inner.problem_type().as_deref(),
            Some("in-flight"),
            "{by_the_inner:?}"
        );
        assert_eq!(
            by_the_inner.header_lines("x-idempotency-refusal"),
            [b"in-flight"]
        );
    }
    assert_eq!(envoy.metric("released.not_sent").await, *requests_of_bob);

    // Afterwards alice gets the outer filter's replay, and bob the inner one's.
    barrier.open();
    let first = running.finish().await.unwrap();
    assert_eq!(first.status, 200);
    for account in ["alice", "bob", "bob"] {
        assert_replayed(envoy, service, proto, &request("/held", account), &first).await;
        *requests_of_bob += u64::from(account == "bob");
    }
}

/// Alice's payment fails. She then gets 424 from the outer filter, and bob from the inner one.
async fn assert_inner_424_is_not_stored(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    requests_of_bob: &mut u64,
) {
    let failing_key = unique_key();
    let failing = |account: &str| {
        Request::post("/fails")
            .key(&failing_key)
            .account(account)
            .body("amount=1")
    };
    assert_eq!(ask(envoy, proto, &failing("alice")).await.status, 500);
    for account in ["alice", "bob"] {
        let refused = ask(envoy, proto, &failing(account)).await;
        assert_eq!(refused.kind(), refusal(424, "failed"), "{account}");
        *requests_of_bob += u64::from(account == "bob");
    }
    assert_eq!(service.executions_of(&failing_key), 1);
    assert_eq!(envoy.metric("released.not_sent").await, *requests_of_bob);
}

/// One Envoy has two filters. The outer filter has a record for each caller. The inner filter has
/// one record for all callers, so bob's key finds alice's record there.
#[tokio::test(flavor = "multi_thread")]
async fn an_inner_filters_refusal_or_replay_is_not_the_outer_filters_answer() {
    let second = FilterSpec::new(
        "idempotency_second",
        plugin_with(json!({"scope": "shared"})),
    );
    let builder = Envoy::builder()
        .workers(4)
        .filters_after(vec![second.to_json()]);
    let (envoy, service) = builder.with_service().await;
    service.respond("/fails", Reply::status(500));

    // The inner filter answers each of bob's requests, so the outer one releases its claim for
    // each.
    let mut requests_of_bob = 0;
    for proto in Protocol::BOTH {
        assert_inner_refusal_and_replay_are_not_stored(
            &envoy,
            &service,
            proto,
            &mut requests_of_bob,
        )
        .await;
        assert_inner_424_is_not_stored(&envoy, &service, proto, &mut requests_of_bob).await;
    }

    envoy
        .wait_access_log(
            |line| line.starts_with("409 idempotency_in_flight"),
            PATIENCE,
        )
        .await;
    envoy.settled().await;
    assert!(envoy.workers_that_served().await >= 2);
}

/// A retry is replayed by the outer Envoy, and doesn't reach the inner Envoy.
/// `round` counts from 1 how often the test has run its checks on them.
async fn assert_outer_hop_replays(
    outer: &Envoy,
    inner: &Envoy,
    service: &FakeService,
    proto: Protocol,
    round: u64,
    what: &str,
) {
    // The metrics add up over the rounds. The outer hop replays twice in each, and the inner hop
    // once.
    let outer_replays_before = 2 * (round - 1);
    let inner_replays_before = round - 1;

    let request = Request::payment(unique_key());
    let first = ask(outer, proto, &request).await;
    assert_eq!(
        (first.status, first.header("idempotent-replayed")),
        (200, None),
        "{what}"
    );
    assert_replayed(outer, service, proto, &request, &first).await;
    assert_eq!(
        (
            outer.metric("replayed").await,
            inner.metric("replayed").await
        ),
        (outer_replays_before + 1, inner_replays_before)
    );
}

/// A key that is in flight at the inner hop gets 409, which the outer hop takes for "not
/// processed": it releases its claim both times.
async fn assert_inner_claim_is_respected(
    outer: &Envoy,
    inner: &Envoy,
    service: &FakeService,
    proto: Protocol,
    round: u64,
    what: &str,
) {
    // The metrics add up over the rounds. The outer hop replays twice in each, and the inner hop
    // once.
    let outer_replays_before = 2 * (round - 1);
    let inner_replays_before = round - 1;

    let running = HeldRequest::start(inner, service, proto, "/held").await;
    for _ in 0..2 {
        let refused = ask(outer, proto, &running.request).await;
        assert_eq!(
            refused.kind(),
            refusal(409, "in-flight"),
            "{what}: {refused:?}"
        );
        assert!(
            refused.header("retry-after").is_some(),
            "{what}: {refused:?}"
        );
    }
    assert_eq!(outer.metric("released.status").await, 2 * round, "{what}");

    let (_, request, first) = running.finish().await;
    // The outer hop passes the inner one's replay on, and stores it without `idempotent-replayed`.
    // It replays the next retry itself.
    for replayed_by_outer in [outer_replays_before + 1, outer_replays_before + 2] {
        assert_replayed(outer, service, proto, &request, &first).await;
        assert_eq!(outer.metric("replayed").await, replayed_by_outer, "{what}");
    }
    assert_eq!(
        inner.metric("replayed").await,
        inner_replays_before + 1,
        "{what}"
    );
}

/// The inner hop's 424 says that the request may have run, so the outer hop marks its own record as
/// failed too.
async fn assert_inner_failure_is_kept(
    outer: &Envoy,
    inner: &Envoy,
    service: &FakeService,
    proto: Protocol,
    round: u64,
    what: &str,
) {
    let (key, request) = new_payment("/fails");
    assert_eq!(ask(inner, proto, &request).await.status, 500, "{what}");
    for _ in 0..2 {
        let refused = ask(outer, proto, &request).await;
        assert_eq!(
            refused.kind(),
            refusal(424, "failed"),
            "{what}: {refused:?}"
        );
    }
    // The first of the two requests was refused by the inner hop, and the second by the
    // outer one.
    assert_eq!(outer.metric("retained.intermediary").await, round, "{what}");
    assert_eq!(outer.metric("failed_replies").await, round, "{what}");
    assert_eq!(inner.metric("failed_replies").await, round, "{what}");
    assert_eq!(service.executions_of(&key), 1, "{what}");
}

/// Two Envoys in a row, both with the filter and a store of their own.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_hop_that_sees_the_same_key_runs_it_once() {
    for http2 in [false, true] {
        let service = FakeService::start().await;
        service.respond("/fails", Reply::status(500));
        let inner = Envoy::builder().service_addr(service.addr()).start().await;
        let outer = Envoy::builder()
            .service_addr(inner.addr())
            .service_http2(http2)
            .start()
            .await;
        for (proto, round) in Protocol::BOTH.into_iter().zip(1..) {
            let what = format!(
                "{proto:?}, between the hops HTTP/{}",
                if http2 { 2 } else { 1 }
            );

            assert_outer_hop_replays(&outer, &inner, &service, proto, round, &what).await;
            assert_inner_claim_is_respected(&outer, &inner, &service, proto, round, &what).await;
            assert_inner_failure_is_kept(&outer, &inner, &service, proto, round, &what).await;
        }
    }
}
