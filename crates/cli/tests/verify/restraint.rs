//! Where a run of `verify` must stop, refuse or hold back, because its requests are real.
//!
//! The service is unprotected. The mock in front of it takes keys, and words in the path select its
//! faults. The checks `retry` and `new-key` cause one execution each.

use testkit::cli::run;
use testkit::verify::{Run, Service, curl, mock};
use testkit::{Behaviour, FakeService, Reply, exit};

use super::command;

/// The header by which the mock marks a replay.
const MARKER: &str = "--replay-header=x-seen-before";
/// Leaves out the checks that reuse a key for a changed request.
const NO_CHANGES: &str = "--skip=other-body,other-query";

/// Leaves out the two checks that depend on timing.
const UNTIMED: &str = "--skip=hang-up,race";

/// A run against a new mock.
async fn verify(service: &Service, path: &str, more: &[&str]) -> Run {
    let front = mock::start(service).await;
    service.verify(
        &curl(front.addr(), path),
        &[&[MARKER, NO_CHANGES], more].concat(),
    )
}

/// Asserts the verdict of `hang-up`, the check that disconnects during an execution and then
/// retries. It tries again if a stall of the machine kept the hang-up from meeting an execution.
async fn hang_up(service: &Service, path: &str, more: &[&str], verdict: &str, says: &str) -> Run {
    let more = [&["--skip=missing-key,malformed-key,race"], more].concat();
    let mut run = verify(service, path, &more).await;
    for _ in 0..5 {
        let check = run.check("hang-up");
        if check["verdict"] == "not-testable" && !check.to_string().contains(says) {
            run = verify(service, path, &more).await;
        }
    }
    run.has("hang-up", verdict, says);
    run
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_stops_at_each_sign_of_a_second_execution() {
    let service = Service::start(command).await;

    // Only the counter shows that the 409 was a second execution.
    service.service.on(
        "/conflict",
        Behaviour::Sequence(vec![Reply::ok("paid"), Reply::status(409)]),
    );
    service
        .verify(&curl(service.service.addr(), "/conflict"), &["COUNT"])
        .fails("retry", "ran again")
        .ended(exit::FINDINGS, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_stops_if_a_marked_replay_has_another_body() {
    let service = Service::start(command).await;

    // `/lying` runs a retry again, and marks it as a replay. `x-constant` is the same in all
    // responses, so it tells no executions apart.
    verify(&service, "/lying", &[])
        .await
        .fails("retry", "another body")
        .ended(exit::FINDINGS, 2);
    verify(&service, "/lying", &["--distinct=x-constant"])
        .await
        .fails("retry", "another body")
        .ended(exit::FINDINGS, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_stops_if_a_malformed_key_runs_twice() {
    let service = Service::start(command).await;

    // `/careless` runs a retry again only if its key is too long. Those two executions follow the
    // two of `retry` and `new-key`.
    verify(&service, "/careless", &[])
        .await
        .fails("malformed-key", "another body")
        .ended(exit::FINDINGS, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_stops_if_one_request_runs_twice() {
    let service = Service::start(command).await;

    // `/doubling` runs a request twice if its key is missing or too long, or if it is bob's. Those
    // two executions follow the two of `retry` and `new-key`.
    for (check, skip) in [
        ("missing-key", "--skip=malformed-key"),
        ("malformed-key", "--skip=missing-key"),
        ("other-caller", "--skip=missing-key,malformed-key"),
    ] {
        let run = verify(
            &service,
            "/doubling",
            &["COUNT", skip, "--other-caller=x-account-id: bob"],
        )
        .await;
        run.has(check, "fail", "ran 2 times")
            .has("race", "skipped", "stopped")
            .ended(exit::FINDINGS, 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn misleading_responses_decide_no_verdict() {
    let service = Service::start(command).await;

    // `/leaking` runs a request whose key is too long, and then answers 400.
    verify(&service, "/leaking", &["COUNT", UNTIMED])
        .await
        .fails("malformed-key", "but it ran")
        .ended(exit::FINDINGS, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_prove_nothing_if_a_new_key_is_refused_too() {
    let service = Service::start(command).await;

    // `/single` refuses every key but the first, so its other refusals prove nothing.
    let single = verify(&service, "/single", &["--skip=race"]).await;
    for check in ["missing-key", "malformed-key", "hang-up"] {
        single.has(check, "not-testable", "new key");
    }
    single.ended(0, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_counter_overrules_a_header_that_differs_in_a_replay() {
    let service = Service::start(command).await;

    // `/traced` gives even a replay a new `x-trace`.
    let traced = verify(
        &service,
        "/traced",
        &["COUNT", "--distinct=x-trace", UNTIMED],
    )
    .await;
    traced.has("retry", "pass", "").ended(0, 2);
    assert!(
        traced.report["notes"][0]
            .as_str()
            .unwrap()
            .contains("without an execution")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retry_after_a_hang_up_is_bounded_and_judged_by_what_ran() {
    let service = Service::start(command).await;

    // This path runs each retry again, and answers 409. Three executions precede the retries: those
    // of `retry`, `new-key` and the hang-up. Without the counter, three retries are sent. With it,
    // the run stops after the first.
    hang_up(&service, "/slow-conflicting", &[], "fail", "got 409")
        .await
        .ended(exit::FINDINGS, 6);
    hang_up(
        &service,
        "/slow-conflicting",
        &["COUNT"],
        "fail",
        "ran 2 times",
    )
    .await
    .ended(exit::FINDINGS, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hang_up_is_not_testable_if_its_request_never_runs() {
    let service = Service::start(command).await;

    // This path never runs the request whose client hangs up. The third execution is its retry.
    hang_up(
        &service,
        "/slow-dropping",
        &["COUNT"],
        "not-testable",
        "not seen to run",
    )
    .await
    .ended(0, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_424_after_a_hang_up_passes_unless_the_run_is_strict() {
    let service = Service::start(command).await;

    // This path answers the retry with 424. The third execution is the request that hung up.
    hang_up(&service, "/slow-unknown", &[], "pass", "424")
        .await
        .ended(0, 3);
    hang_up(&service, "/slow-unknown", &["--strict"], "pass", "424")
        .await
        .ended(exit::FINDINGS, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retry_after_a_hang_up_goes_on_after_a_5xx() {
    let service = Service::start(command).await;

    // These paths answer the first retry with 502. The next one runs again, or is replayed if the
    // record is `kept`.
    hang_up(&service, "/slow-freeing", &["COUNT"], "fail", "ran 2 times")
        .await
        .ended(exit::FINDINGS, 4);
    hang_up(
        &service,
        "/slow-freeing-kept",
        &["COUNT"],
        "pass",
        "ran once",
    )
    .await
    .ended(0, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_counter_shows_that_a_retry_with_a_502_ran() {
    let service = Service::start(command).await;

    // This path runs each retry again, and answers 502. Three executions precede the retries.
    // Without the counter, three retries are sent. With it, the run stops after the first.
    hang_up(&service, "/slow-broken", &[], "not-testable", "got 502")
        .await
        .ended(0, 6);
    hang_up(&service, "/slow-broken", &["COUNT"], "fail", "ran 2 times")
        .await
        .ended(exit::FINDINGS, 4);
}

/// What `verify` does with a curl command for the unprotected service.
#[derive(Clone, Copy)]
enum Outcome {
    /// It sends the request and one retry, which runs again and ends the run.
    Sent,
    /// It only prints its plan, because of `--dry-run`.
    Planned,
    /// It refuses the command, and sends nothing.
    Refused,
}

/// Runs `verify` with `flags` on a curl command with `options`, in which `REAL` marks the user's
/// own key. Asserts the outcome, and that the output contains `says`.
fn assert_run(service: &FakeService, options: &str, flags: &[&str], outcome: Outcome, says: &str) {
    let (exit_code, executions) = match outcome {
        Outcome::Sent => (exit::FINDINGS, 2),
        Outcome::Planned => (0, 0),
        Outcome::Refused => (exit::USAGE, 0),
    };
    let request = format!("curl http://{}/ {options}", service.addr());
    let before = service.requests().len();

    run(&[&["verify", "--yes", "--curl", &request], flags].concat()).expect(exit_code, says);

    assert_eq!(service.requests().len() - before, executions, "{options}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_key_is_replaced_and_its_place_is_stated() {
    let service = FakeService::start().await;

    assert_run(
        &service,
        "-d a=1 -H 'Idempotency-Token: REAL'",
        &[],
        Outcome::Sent,
        "replace the header idempotency-token",
    );

    // A fresh key has 20 characters, and no `Idempotency-Key` is added.
    let seen = service.requests().pop().unwrap();
    assert_eq!(seen.header("idempotency-token").unwrap().len(), 20);
    assert!(seen.key().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_field_whose_name_only_resembles_that_of_a_key_stays() {
    let service = FakeService::start().await;

    assert_run(
        &service,
        "-d idempotency_ttl=60",
        &[],
        Outcome::Sent,
        "The header idempotency-key is added",
    );

    let seen = service.requests().pop().unwrap();
    assert_eq!(&seen.body[..], &b"idempotency_ttl=60"[..]);
    assert!(seen.key().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_names_the_field_that_it_would_replace() {
    let service = FakeService::start().await;

    assert_run(
        &service,
        "-d idempotency_key=REAL",
        &["--dry-run"],
        Outcome::Planned,
        "replace the field \"idempotency_key\"",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_possible_key_is_sent_with_a_warning_unless_the_user_names_the_keys_header() {
    let service = FakeService::start().await;

    for options in [
        "-d a=1 -H 'PayPal-Request-Id: REAL'",
        "-d a=1 -H 'X-GitHub-Delivery: REAL'",
        "-d a=1 --url-query requestId=REAL",
        "-d ClientToken=REAL",
        r#"--json '{"event_id":"REAL"}'"#,
        "-H 'content-type: text/xml' -d '<IdempotencyKey>REAL</IdempotencyKey>'",
    ] {
        assert_run(&service, options, &[], Outcome::Sent, "is sent as it is");
        assert_run(
            &service,
            options,
            &["--dry-run", "--key-header=Idempotency-Key"],
            Outcome::Planned,
            "No key was found",
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_warning_names_the_possible_key() {
    let service = FakeService::start().await;

    assert_run(
        &service,
        "-d a=1 -H 'Request-Id: REAL'",
        &["--key-header=request"],
        Outcome::Sent,
        "such as the header request-id,",
    );
    assert_run(
        &service,
        r#"--json '{"id":7}'"#,
        &[],
        Outcome::Sent,
        "such as the field \"id\", is sent as it is",
    );
    assert_run(
        &service,
        "-d a=1 -H 'X-Request-Id: trace'",
        &[],
        Outcome::Sent,
        "such as the header x-request-id,",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nested_id_and_an_order_id_are_not_taken_for_keys() {
    let service = FakeService::start().await;

    assert_run(
        &service,
        r#"--json '{"payee":{"id":"acct_9"},"order_id":1}'"#,
        &["--dry-run"],
        Outcome::Planned,
        "No key was found",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_is_refused_if_the_place_of_its_key_is_ambiguous() {
    let service = FakeService::start().await;

    assert_run(
        &service,
        "-d a=1 -H 'Idempotency-Ref: REAL'",
        &[],
        Outcome::Refused,
        "may be a key",
    );
    assert_run(
        &service,
        "-d idempotency_key=a -d token=REAL",
        &["--key-field=tok"],
        Outcome::Refused,
        "--key-field",
    );
    assert_run(
        &service,
        r#"--json '{"id":"k1","payee":{"id":"acct_9"}}'"#,
        &["--key-field=id"],
        Outcome::Refused,
        "several fields",
    );
    assert_run(
        &service,
        r#"--json '[{"idempotencyKey":"a"},{"idempotencyKey":"b"}]'"#,
        &[],
        Outcome::Refused,
        "several fields",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_that_repeats_the_body_shows_none_of_its_values() {
    let service = Service::start(command).await;
    let repeat = Behaviour::func(async |seen, _| {
        Reply::status(422).chunk(format!("wrong: {}", String::from_utf8_lossy(&seen.body)))
    });
    service.service.on("/", repeat);

    // Every secret begins with `ses`. Each row has a body, and what is shown of the error.
    for (body, shown) in [
        (
            r#"--json '{"card":{"number":"sesame","cvc":"ses"},"ibans":["sesame2"]}'"#,
            "wrong: ",
        ),
        ("-d number=sesame", "wrong: "),
        (
            "-H 'content-type: text/xml' -d '<card>sesame</card>'",
            "SHA-256",
        ),
    ] {
        let run = service.verify(
            &format!("curl http://{}/ {body}", service.service.addr()),
            &[],
        );
        let body = run.check("retry")["exchanges"][0]["response"]["body"]
            .as_str()
            .unwrap();
        assert!(body.contains(shown) && !body.contains("ses"), "{body}");
        run.ended(exit::FINDINGS, 1);
    }
}
