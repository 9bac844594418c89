//! The service has answered a detached execution with 200, but Envoy fails to give the filter the
//! body. The client then gets the refusal `response-not-kept`, which must agree with the record.

use serde_json::json;
use simulation::proxy::Call;

use super::{CONTROL, Setup};

struct Case {
    /// The value of the service's control header.
    control: &'static str,
    /// How often Envoy has sent the request to the service.
    attempts: &'static str,
    /// The expected status of the refusal.
    status: u16,
    /// What a retry is expected to get, or `runs` if it reaches the service.
    retry: &'static str,
}

#[test]
#[rustfmt::skip]
fn only_a_completed_record_is_a_success_and_only_a_released_one_asks_for_a_retry() {
    for case in [
        Case { control: "outcome=complete", attempts: "1", status: 200, retry: "200 response-not-kept" },
        Case { control: "outcome=fail", attempts: "1", status: 409, retry: "424 failed" },
        Case { control: "outcome=release", attempts: "1", status: 409, retry: "runs" },
        // The first of two attempts may have run, so the filter ignores the release.
        Case { control: "outcome=release", attempts: "2", status: 409, retry: "424 failed" },
    ] {
        assert_refusal_and_retry(&case);
    }
}

fn assert_refusal_and_retry(case: &Case) {
    let Case {
        control,
        attempts,
        status,
        retry,
    } = *case;
    let rule = json!({
        // The service may release the key even with a 200.
        "control": {"header": CONTROL, "release_success": true},
        // The refusal is a 200 if the record is a completed success, and otherwise a 409.
        "statuses": {"response_not_kept": 200},
    });
    let mut setup = Setup::new(json!({}), "detached", &rule);
    let id = setup.post();

    // Reading the response's body fails. `via_upstream` says that the service sent the response.
    setup.proxy.host().refused.push(Call::AnswerBody);
    setup.answer_callout(("via_upstream", attempts), 200, &[(CONTROL, control)], "it");

    assert_eq!(
        setup.proxy.outcome(id),
        format!("{status} response-not-kept"),
        "{control}"
    );

    // The refusal's header and its text both say whether a retry will run.
    let (refusal, runs) = (&setup.proxy.received[&id], retry == "runs");
    assert_eq!(
        refusal.line("x-should-retry"),
        Some(runs.to_string().as_str()),
        "{control}"
    );
    assert_eq!(
        String::from_utf8_lossy(&refusal.body).contains("will not be executed again"),
        !runs
    );

    setup.assert_retry(retry, control);
}
