//! Where a run of `verify` must stop, refuse or hold back, because its requests are real.
//!
//! `service.origin` is unprotected. The mock in front of it takes keys, and words in the path
//! select its faults. `COUNT` stands for the flags that let `verify` read the service's number of
//! executions. `has` takes a check, its verdict and words of its report, and `fails` asserts that
//! this check alone fails. `ended` takes the exit code and the number of executions, of which the
//! checks `retry` and `new-key` cause one each.

use testkit::cli::run;
use testkit::verify::{Run, Service, curl, mock};
use testkit::{Behaviour, Reply, exit};

use super::command;

/// The header by which the mock marks a replay.
const MARKER: &str = "--replay-header=x-seen-before";
const NO_CHANGES: &str = "--skip=other-body,other-query";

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
    service.origin.on(
        "/conflict",
        Behaviour::Sequence(vec![Reply::ok("paid"), Reply::status(409)]),
    );
    service
        .verify(&curl(service.origin.addr(), "/conflict"), &["COUNT"])
        .fails("retry", "ran again")
        .ended(exit::FINDINGS, 2);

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

    // `/careless` does that only for a key that is too long.
    verify(&service, "/careless", &[])
        .await
        .fails("malformed-key", "another body")
        .ended(exit::FINDINGS, 4);

    // `/doubling` runs a request twice if its key is missing or too long, or if it is bob's.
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
    let (service, untimed) = (Service::start(command).await, "--skip=hang-up,race");

    // `/leaking` runs a request whose key is too long, and then answers 400.
    verify(&service, "/leaking", &["COUNT", untimed])
        .await
        .fails("malformed-key", "but it ran")
        .ended(exit::FINDINGS, 3);

    // `/single` refuses every key but the first, so its other refusals prove nothing.
    let single = verify(&service, "/single", &["--skip=race"]).await;
    for check in ["missing-key", "malformed-key", "hang-up"] {
        single.has(check, "not-testable", "new key");
    }
    single.ended(0, 1);

    // `/traced` gives even a replay a new `x-trace`.
    let traced = verify(
        &service,
        "/traced",
        &["COUNT", "--distinct=x-trace", untimed],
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

    // This path runs each retry again, and answers 409. The counter shows that at the first retry,
    // and without it the number of retries is bounded.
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

    // This path never runs the request whose client hangs up.
    hang_up(
        &service,
        "/slow-dropping",
        &["COUNT"],
        "not-testable",
        "not seen to run",
    )
    .await
    .ended(0, 3);

    // This path answers the retry with 424, which passes unless the run is strict.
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

    // This path runs each retry again, and answers 502, which alone proves no execution.
    hang_up(&service, "/slow-broken", &[], "not-testable", "got 502")
        .await
        .ended(0, 6);
    hang_up(&service, "/slow-broken", &["COUNT"], "fail", "ran 2 times")
        .await
        .ended(exit::FINDINGS, 4);
}

/// `REAL` marks the user's own key. A run that sends fails at its first retry, after two executions.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_key_is_replaced_and_its_place_is_stated() {
    let service = Service::start(command).await;
    // `code` is the exit code, and `executions` is how many requests reach the service.
    let assert_run = |rest: &str, more: &[&str], code, says: &str, executions| {
        let (request, before) = (
            format!("curl http://{}/ {rest}", service.origin.addr()),
            service.origin.requests().len(),
        );
        run(&[&["verify", "--yes", "--curl", &request], more].concat()).expect(code, says);
        assert_eq!(
            service.origin.requests().len() - before,
            executions,
            "{rest}"
        );
    };
    let last = || service.origin.requests().pop().unwrap();

    // The output says where the fresh key goes.
    assert_run(
        "-d a=1 -H 'Idempotency-Token: REAL'",
        &[],
        exit::FINDINGS,
        "replace the header idempotency-token",
        2,
    );
    assert_eq!(
        (
            last().header("idempotency-token").unwrap().len(),
            last().key().is_none()
        ),
        (20, true)
    );

    // A field whose name only resembles that of a key stays as it is.
    assert_run(
        "-d idempotency_ttl=60",
        &[],
        exit::FINDINGS,
        "The header idempotency-key is added",
        2,
    );
    assert_eq!(
        (&last().body[..], last().key().is_some()),
        (&b"idempotency_ttl=60"[..], true)
    );

    assert_run(
        "-d idempotency_key=REAL",
        &["--dry-run"],
        0,
        "replace the field \"idempotency_key\"",
        0,
    );

    // These may be keys, but are sent as they are.
    for doubtful in [
        "-d a=1 -H 'PayPal-Request-Id: REAL'",
        "-d a=1 -H 'X-GitHub-Delivery: REAL'",
        "-d a=1 --url-query requestId=REAL",
        "-d ClientToken=REAL",
        r#"--json '{"event_id":"REAL"}'"#,
        "-H 'content-type: text/xml' -d '<IdempotencyKey>REAL</IdempotencyKey>'",
    ] {
        assert_run(doubtful, &[], exit::FINDINGS, "is sent as it is", 2);
        assert_run(
            doubtful,
            &["--dry-run", "--key-header=Idempotency-Key"],
            0,
            "No key was found",
            0,
        );
    }

    assert_run(
        "-d a=1 -H 'Request-Id: REAL'",
        &["--key-header=request"],
        exit::FINDINGS,
        "such as the header request-id,",
        2,
    );
    assert_run(
        r#"--json '{"id":7}'"#,
        &[],
        exit::FINDINGS,
        "such as the field \"id\", is sent as it is",
        2,
    );
    assert_run(
        "-d a=1 -H 'X-Request-Id: trace'",
        &[],
        exit::FINDINGS,
        "such as the header x-request-id,",
        2,
    );

    // A nested `id` and an `order_id` are not taken for keys.
    assert_run(
        r#"--json '{"payee":{"id":"acct_9"},"order_id":1}'"#,
        &["--dry-run"],
        0,
        "No key was found",
        0,
    );

    // These are refused before anything is sent.
    assert_run(
        "-d a=1 -H 'Idempotency-Ref: REAL'",
        &[],
        exit::USAGE,
        "may be a key",
        0,
    );
    assert_run(
        "-d idempotency_key=a -d token=REAL",
        &["--key-field=tok"],
        exit::USAGE,
        "--key-field",
        0,
    );
    assert_run(
        r#"--json '{"id":"k1","payee":{"id":"acct_9"}}'"#,
        &["--key-field=id"],
        exit::USAGE,
        "several fields",
        0,
    );
    assert_run(
        r#"--json '[{"idempotencyKey":"a"},{"idempotencyKey":"b"}]'"#,
        &[],
        exit::USAGE,
        "several fields",
        0,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_that_repeats_the_body_shows_none_of_its_values() {
    let service = Service::start(command).await;
    let repeat = Behaviour::func(async |seen, _| {
        Reply::status(422).chunk(format!("wrong: {}", String::from_utf8_lossy(&seen.body)))
    });
    service.origin.on("/", repeat);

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
            &format!("curl http://{}/ {body}", service.origin.addr()),
            &[],
        );
        let body = run.check("retry")["exchanges"][0]["response"]["body"]
            .as_str()
            .unwrap();
        assert!(body.contains(shown) && !body.contains("ses"), "{body}");
        run.ended(exit::FINDINGS, 1);
    }
}
