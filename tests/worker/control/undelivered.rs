//! The service has answered a detached execution with 200, but Envoy fails to give the filter the
//! body. The client then gets the refusal `response-not-kept`, which must agree with the record.
//!
//! The service chooses the record's outcome in the response header `CONTROL`. `Setup` is a
//! simulated Envoy worker, and its `assert_retry` sends the same payment again.

use serde_json::json;
use simulation::proxy::Call;

use super::{CONTROL, Setup};

#[test]
fn only_a_completed_record_is_a_success_and_only_a_released_one_asks_for_a_retry() {
    let rule = json!({"control": {"header": CONTROL, "release_success": true}, "statuses": {"response_not_kept": 200}});

    // A row has the stated outcome, Envoy's attempts, the refusal's status, and what a retry gets.
    for (control, attempts, status, retry) in [
        ("outcome=complete", "1", 200, "200 response-not-kept"),
        ("outcome=fail", "1", 409, "424 failed"),
        ("outcome=release", "1", 409, "runs"),
        // The first of two attempts may have run, so the release doesn't count.
        ("outcome=release", "2", 409, "424 failed"),
    ] {
        let mut setup = Setup::new(json!({}), "detached", &rule);
        let id = setup.post();
        // Reading the response's body fails from here on.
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
}
