//! The verdicts of `verify` on servers other than this filter, and where the evidence is poor.
//!
//! The mock server is correct, unless its path names a fault.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use testkit::verify::{Service, curl, mock};
use testkit::{Behaviour, FakeService, Reply};

use super::in_process;

/// The mock marks its replays with this header.
const MARKER: &str = "--replay-header=x-seen-before";
/// Leaves out the two checks that depend on timing.
const UNTIMED: &str = "--skip=hang-up,race";

#[tokio::test(flavor = "multi_thread")]
async fn a_third_party_server_passes_and_each_of_its_faults_is_found() {
    let service = Service::start(in_process).await;
    let front = mock::start(&service).await;

    assert_a_correct_server_passes(&service, front.addr());
    assert_each_kind_of_evidence_finds_a_second_run(&service, front.addr());
    assert_an_ignored_query_is_found(&service, front.addr());
    assert_a_replay_without_status_and_headers_is_found(&service, front.addr());
    assert_a_body_taken_for_the_key_is_found(&service, front.addr());
    assert_a_run_with_a_missing_or_too_long_key_is_found(&service, front.addr());
}

/// The server is slow enough for requests to overlap.
fn assert_a_correct_server_passes(service: &Service, front: SocketAddr) {
    service
        .verify_timed(&curl(front, "/slow"), &[MARKER])
        .has("race", "pass", "overlapped")
        .has("hang-up", "pass", "got the result")
        .ended(0, 6);
}

/// `/slow-racy` runs duplicates that overlap, and `/rerunning` runs another body under a known key.
fn assert_each_kind_of_evidence_finds_a_second_run(service: &Service, front: SocketAddr) {
    for evidence in [MARKER, "COUNT", "--distinct=/execution"] {
        service
            .verify_timed(
                &curl(front, "/slow-racy"),
                &[evidence, "--skip=hang-up,other-body,other-query"],
            )
            .fails("race", "atomically");
        service
            .verify(&curl(front, "/rerunning"), &[evidence])
            .fails("other-body", "ran under the same key")
            .ended(1, 3);
    }
}

fn assert_an_ignored_query_is_found(service: &Service, front: SocketAddr) {
    service
        .verify(&curl(front, "/queryless"), &[MARKER, UNTIMED])
        .fails("other-query", "leaves out the query")
        .ended(1, 3);
}

fn assert_a_replay_without_status_and_headers_is_found(service: &Service, front: SocketAddr) {
    service
        .verify(&curl(front, "/lossy"), &[MARKER, UNTIMED])
        .fails("retry", "content-type, status")
        .ended(1, 4);
}

fn assert_a_body_taken_for_the_key_is_found(service: &Service, front: SocketAddr) {
    service
        .verify(&curl(front, "/keyless"), &[MARKER])
        .fails("new-key", "something else than this key")
        .ended(1, 1);
}

fn assert_a_run_with_a_missing_or_too_long_key_is_found(service: &Service, front: SocketAddr) {
    let optional = service.verify(&curl(front, "/optional"), &[MARKER]);
    optional
        .has("missing-key", "fail", "optional")
        .has("malformed-key", "fail", "runs twice")
        .ended(1, 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_passes_without_evidence() {
    let service = Service::start(in_process).await;
    let front = mock::start(&service).await;

    assert_a_retry_is_not_testable_if_no_evidence_is_named(&service, front.addr());
    assert_a_constant_or_absent_value_is_no_evidence(&service, front.addr());
    assert_a_body_refused_as_invalid_is_no_evidence(&service, front.addr());
    assert_strict_fails_if_the_body_cannot_be_changed(&service, front.addr());
    assert_a_lasting_conflict_fails(&service);
    assert_a_failed_first_request_tests_nothing(&service);
    assert_bad_counters_are_no_evidence(&service, &curl(front.addr(), "/")).await;
}

fn assert_a_retry_is_not_testable_if_no_evidence_is_named(service: &Service, front: SocketAddr) {
    service
        .verify(&curl(front, "/"), &[])
        .has("retry", "not-testable", "--distinct")
        .ended(1, 1);
}

fn assert_a_constant_or_absent_value_is_no_evidence(service: &Service, front: SocketAddr) {
    for useless in ["--distinct=x-constant", "--distinct=/absent"] {
        let run = service.verify(&curl(front, "/"), &[useless]);
        assert!(
            run.has("retry", "not-testable", "").report["notes"][0]
                .as_str()
                .unwrap()
                .contains("--distinct was given up")
        );
    }
}

/// The server refuses the changed body under any key, which says nothing about how it treats keys.
fn assert_a_body_refused_as_invalid_is_no_evidence(service: &Service, front: SocketAddr) {
    service
        .verify(&curl(front, "/validating"), &[MARKER, UNTIMED])
        .has("other-body", "not-testable", "new key either")
        .ended(0, 3);
}

/// `verify` changes no plain text, so it can't test another body. `--strict` makes that exit with
/// 1.
fn assert_strict_fails_if_the_body_cannot_be_changed(service: &Service, front: SocketAddr) {
    let opaque = format!("curl http://{front}/ -H 'content-type: text/plain' -d 100");
    service
        .verify(&opaque, &[MARKER, UNTIMED, "--strict"])
        .has("other-body", "not-testable", "harm")
        .ended(1, 3);
}

/// A retry that gets 409 after the first request has ended fails without any evidence.
fn assert_a_lasting_conflict_fails(service: &Service) {
    service.service.on(
        "/conflict",
        Behaviour::Sequence(vec![Reply::ok("paid"), Reply::status(409)]),
    );
    service
        .verify(&curl(service.service.addr(), "/conflict"), &[])
        .fails("retry", "got 409")
        .ended(1, 3);
}

/// Nothing can be tested if the first request fails.
fn assert_a_failed_first_request_tests_nothing(service: &Service) {
    for status in [401, 404, 500] {
        service.service.respond("/error", Reply::status(status));
        let run = service.verify(&curl(service.service.addr(), "/error"), &[]);
        run.has("retry", "not-testable", &status.to_string())
            .has("race", "not-testable", "")
            .ended(1, 1);
    }
}

/// A counter that grows with each reading, or never, is no evidence.
async fn assert_bad_counters_are_no_evidence(service: &Service, command: &str) {
    let (counter, reads) = (FakeService::start().await, AtomicUsize::new(0));
    counter.on(
        "/noisy",
        Behaviour::func(move |_, _| {
            std::future::ready(Reply::ok(reads.fetch_add(1, Ordering::Relaxed).to_string()))
        }),
    );
    counter.respond("/stuck", Reply::ok("7\n"));

    for (path, says) in [("noisy", "changes while"), ("stuck", "did not count")] {
        let run = service.verify(
            command,
            &[
                &format!("--count=http://{}/{path}", counter.addr()),
                "--count-wait=1ms",
            ],
        );
        run.has("retry", "not-testable", "").ended(1, 1);
        assert!(
            run.report["notes"][0].as_str().unwrap().contains(says),
            "{run:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_of_the_filter_is_known_by_its_header_whatever_its_status() {
    let service = Service::start(in_process).await;
    let refusal = |status, kind: &str| Reply::status(status).header("x-idempotency-refusal", kind);
    // Verifies a server that answers the first request with a success, and its retries with
    // `retry`.
    let after = |path: &str, retry| {
        service
            .service
            .on(path, Behaviour::Sequence(vec![Reply::ok("paid"), retry]));
        service.verify(&curl(service.service.addr(), path), &[])
    };

    after("/hook", refusal(200, "response-not-kept")).fails("retry", "not stored");
    after("/own", refusal(500, "response-not-kept")).fails("retry", "not stored");
    after("/full", refusal(400, "store-full")).has("retry", "not-testable", "400");
}

/// The first request is answered at once, and each later one after 2 s. So the execution is too
/// short for a duplicate to overlap it or for a client to hang up during it, even on a busy
/// machine.
#[tokio::test(flavor = "multi_thread")]
async fn a_race_without_overlap_and_a_late_hang_up_are_not_testable() {
    let service = Service::start(in_process).await;
    let replay = Reply::ok("paid")
        .header("idempotent-replayed", "true")
        .after(std::time::Duration::from_secs(2));
    service
        .service
        .on("/", Behaviour::Sequence(vec![Reply::ok("paid"), replay]));

    let run = service.verify(
        &curl(service.service.addr(), "/"),
        &["--skip=other-body,other-query,missing-key,malformed-key"],
    );
    run.has("race", "not-testable", "overlap")
        .has("hang-up", "not-testable", "too fast");
}
