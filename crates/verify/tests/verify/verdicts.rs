//! Verdicts on other servers, and where the evidence is poor.

use std::sync::atomic::{AtomicUsize, Ordering};

use testkit::verify::{Service, curl, mock};
use testkit::{Behaviour, Origin, Reply};

use super::in_process;

const MARKER: &str = "--replay-header=x-seen-before";
const UNTIMED: &str = "--skip=hang-up,race";

#[tokio::test(flavor = "multi_thread")]
async fn a_server_of_another_make_passes_and_each_of_its_faults_is_found() {
    let service = Service::start(in_process).await;
    let front = mock::start(&service).await;
    let at = |path| curl(front.addr(), path);

    service
        .verify_timed(&at("/slow"), &[MARKER])
        .has("race", "pass", "overlapped")
        .has("hang-up", "pass", "got the result")
        .ended(0, 6);

    for evidence in [MARKER, "COUNT", "--distinct=/execution"] {
        service
            .verify_timed(
                &at("/slow-racy"),
                &[evidence, "--skip=hang-up,other-body,other-query"],
            )
            .fails("race", "atomically");
        service
            .verify(&at("/rerunning"), &[evidence])
            .fails("other-body", "ran under the same key")
            .ended(1, 3);
    }

    service
        .verify(&at("/queryless"), &[MARKER, UNTIMED])
        .fails("other-query", "leaves out the query")
        .ended(1, 3);
    service
        .verify(&at("/lossy"), &[MARKER, UNTIMED])
        .fails("retry", "content-type, status")
        .ended(1, 4);
    service
        .verify(&at("/keyless"), &[MARKER])
        .fails("new-key", "something else than this key")
        .ended(1, 1);

    let optional = service.verify(&at("/optional"), &[MARKER]);
    optional
        .has("missing-key", "fail", "optional")
        .has("malformed-key", "fail", "runs twice")
        .ended(1, 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_passes_without_evidence() {
    let service = Service::start(in_process).await;
    let front = mock::start(&service).await;
    let at = |path| curl(front.addr(), path);

    service
        .verify(&at("/"), &[])
        .has("retry", "not-testable", "--distinct")
        .ended(1, 1);

    for useless in ["--distinct=x-constant", "--distinct=/absent"] {
        let run = service.verify(&at("/"), &[useless]);
        assert!(
            run.has("retry", "not-testable", "").report["notes"][0]
                .as_str()
                .unwrap()
                .contains("--distinct was given up")
        );
    }

    service
        .verify(&at("/validating"), &[MARKER, UNTIMED])
        .has("other-body", "not-testable", "new key either")
        .ended(0, 3);

    let opaque = format!(
        "curl http://{}/ -H 'content-type: text/plain' -d 100",
        front.addr()
    );
    service
        .verify(&opaque, &[MARKER, UNTIMED, "--strict"])
        .has("other-body", "not-testable", "harm")
        .ended(1, 3);

    service.origin.on(
        "/conflict",
        Behaviour::Sequence(vec![Reply::ok("paid"), Reply::status(409)]),
    );
    service
        .verify(&curl(service.origin.addr(), "/conflict"), &[])
        .fails("retry", "got 409")
        .ended(1, 3);

    for status in [401, 404, 500] {
        service.origin.respond("/error", Reply::status(status));
        let run = service.verify(&curl(service.origin.addr(), "/error"), &[]);
        run.has("retry", "not-testable", &status.to_string())
            .has("race", "not-testable", "")
            .ended(1, 1);
    }

    let (counter, reads) = (Origin::start().await, AtomicUsize::new(0));
    counter.on(
        "/noisy",
        Behaviour::func(move |_, _| {
            std::future::ready(Reply::ok(reads.fetch_add(1, Ordering::Relaxed).to_string()))
        }),
    );
    counter.respond("/stuck", Reply::ok("7\n"));

    for (path, says) in [("noisy", "changes while"), ("stuck", "did not count")] {
        let run = service.verify(
            &at("/"),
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
    let after = |path: &str, retry| {
        service
            .origin
            .on(path, Behaviour::Sequence(vec![Reply::ok("paid"), retry]));
        service.verify(&curl(service.origin.addr(), path), &[])
    };

    after("/hook", refusal(200, "response-not-kept")).fails("retry", "not stored");
    after("/own", refusal(500, "response-not-kept")).fails("retry", "not stored");
    after("/full", refusal(400, "store-full")).has("retry", "not-testable", "400");
}

/// The replay is the slow response here, so no execution is long enough, however loaded the machine is.
#[tokio::test(flavor = "multi_thread")]
async fn a_race_without_overlap_and_a_late_hang_up_are_not_testable() {
    let service = Service::start(in_process).await;
    let replay = Reply::ok("paid")
        .header("idempotent-replayed", "true")
        .after(std::time::Duration::from_secs(2));
    service
        .origin
        .on("/", Behaviour::Sequence(vec![Reply::ok("paid"), replay]));

    let run = service.verify(
        &curl(service.origin.addr(), "/"),
        &["--skip=other-body,other-query,missing-key,malformed-key"],
    );
    run.has("race", "not-testable", "overlap")
        .has("hang-up", "not-testable", "too fast");
}
