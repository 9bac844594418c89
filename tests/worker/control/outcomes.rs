//! When the outcome that a service states in its control header counts, and when it doesn't.
//!
//! Without the header, a 500 fails the key, 307 and 503 release it, and 200 and 409 are replayed.

use idempotency::metrics::Counter;
use serde_json::json;

use super::{CONTROL, Setup};
use crate::{LAST_PIECE, MORE_FOLLOWS};

const SHOULD_RETRY: &str = "stripe-should-retry";
/// The body of the 503 with which a proxy in front of the service reports a request that it has
/// lost.
const LOST: &str = "upstream connect error or disconnect/reset before headers. reset reason: connection termination";

/// A response of the service, the rule's `on_failure`, and what the retry is expected to get.
struct Case {
    status: u16,
    control: &'static str,
    on_failure: &'static str,
    retry: &'static str,
}

#[test]
#[rustfmt::skip]
fn the_stated_outcome_wins_over_the_status_lists_and_on_failure() {
    for case in [
        Case { status: 500, control: "outcome=release", on_failure: "retain", retry: "runs" },
        Case { status: 409, control: "outcome=release", on_failure: "retain", retry: "runs" },
        Case { status: 500, control: "outcome=complete", on_failure: "release", retry: "replayed 500 it" },
        Case { status: 503, control: "outcome=complete", on_failure: "retain", retry: "replayed 503 it" },
        Case { status: 307, control: "outcome=complete", on_failure: "retain", retry: "replayed 307 it" },
        // `response=omit` asks the filter not to store the response, and states no outcome itself.
        Case { status: 500, control: "outcome=complete, response=omit", on_failure: "retain", retry: "409 response-not-kept" },
        Case { status: 201, control: "response=omit", on_failure: "retain", retry: "409 response-not-kept" },
        Case { status: 500, control: "response=omit", on_failure: "retain", retry: "424 failed" },
        Case { status: 200, control: "outcome=fail", on_failure: "release", retry: "424 failed" },
        Case { status: 500, control: "outcome=fail", on_failure: "release", retry: "424 failed" },
        Case { status: 503, control: "outcome=fail", on_failure: "retain", retry: "424 failed" },
        // The filter ignores a name that it doesn't know, so `on_failure` decides.
        Case { status: 500, control: "later=1", on_failure: "release", retry: "runs" },
    ] {
        assert_case(&case);
    }
}

fn assert_case(case: &Case) {
    for mut setup in Setup::each(&json!({"on_failure": case.on_failure})) {
        let first = setup.execute(case.status, case.control);
        setup.assert_retry(case.retry, case.control);

        // The counter and the access log name the header only if it has released the key.
        let is_released = case.control == "outcome=release";
        assert_eq!(
            setup.proxy.count(Counter::ReleasedHeader),
            u64::from(is_released)
        );
        assert_eq!(
            setup.proxy.log(first).starts_with("released.header "),
            is_released
        );
        assert_eq!(setup.warnings(), [""; 0]);
    }
}

/// The rule gives its consent with `release_success`. Without that, the filter overrules the
/// header, counts it, and names the setting in a warning.
#[test]
fn a_success_is_released_only_with_consent() {
    for (consent, retry, overruled) in [(false, "replayed 200 it", 1), (true, "runs", 0)] {
        let rule = json!({"control": {"header": CONTROL, "release_success": consent}});
        for mut setup in Setup::each(&rule) {
            setup.execute(200, "outcome=release");
            setup.assert_retry(retry, "");

            assert_eq!(setup.proxy.count(Counter::ControlOverruled), overruled);
            let has_warned = setup
                .warnings()
                .concat()
                .contains("control.release_success");
            assert_eq!(has_warned, !consent);
        }
    }
}

#[test]
fn a_malformed_header_is_ignored_as_a_whole_and_logged_without_its_value() {
    for mut setup in Setup::each(&json!({})) {
        let id = setup.post();

        // Only the second line is malformed: a TTL must be a number.
        setup.respond(
            id,
            500,
            &[(CONTROL, "outcome=release"), (CONTROL, "ttl=secret")],
            "it",
        );

        setup.assert_retry("424 failed", "");
        assert_eq!(setup.proxy.count(Counter::ControlMalformed), 1);
        let [warning] = &setup.warnings()[..] else {
            panic!("{:?}", setup.warnings())
        };
        assert!(
            warning.ends_with("rule payments") && !warning.contains("secret"),
            "{warning}"
        );
    }
}

#[test]
fn a_rule_without_the_setting_neither_obeys_nor_removes_the_header() {
    let mut proxy = crate::proxy();
    let id = proxy.post("k", "b");
    proxy.respond_with(
        id,
        500,
        &[(CONTROL, "outcome=release"), (SHOULD_RETRY, "true")],
        "it",
    );
    assert_eq!(proxy.received[&id].line(CONTROL), Some("outcome=release"));
    assert_eq!(
        (proxy.retry("b").as_str(), proxy.executions.len()),
        ("424 failed", 1)
    );
}

/// `not_processed` names a header with which the service says that it did nothing.
#[test]
fn the_mark_of_not_processed_releases_all_but_a_success_and_reaches_the_client() {
    let rule = json!({"not_processed": {"header": "Stripe-Should-Retry", "value": "true"},
                      "control": {"header": CONTROL, "release_success": true}});
    let mark = (SHOULD_RETRY, "true");

    for (status, lines, retry) in [
        // A row has the response's status and headers, and what the retry gets.
        (409, &[mark][..], "runs"),
        (500, &[mark, (CONTROL, "ttl=600")], "runs"),
        (200, &[mark], "replayed 200 it"),
        (409, &[(SHOULD_RETRY, "false")], "replayed 409 it"),
        (409, &[mark, (SHOULD_RETRY, "false")], "replayed 409 it"),
        // The control header wins over the mark.
        (
            409,
            &[mark, (CONTROL, "outcome=complete")],
            "replayed 409 it",
        ),
        (409, &[mark, (CONTROL, "outcome=fail")], "424 failed"),
    ] {
        for mut setup in Setup::each(&rule) {
            let id = setup.post();
            setup.respond(id, status, lines, "it");
            assert_eq!(
                setup.proxy.received[&id].line(SHOULD_RETRY),
                Some(lines[0].1)
            );
            setup.assert_retry(retry, &format!("{status} {lines:?}"));
        }
    }
}

/// A proxy between the filter and the service has lost the request. A header on its 503 can't come
/// from the service, so the filter ignores it and fails the key.
#[test]
fn the_error_of_an_intermediary_is_unknown_whatever_its_route_adds() {
    let rule = json!({"not_processed": {"header": SHOULD_RETRY, "value": "true"}});
    for line in [
        (CONTROL, "outcome=release"),
        (CONTROL, "outcome=complete"),
        (CONTROL, "outcome=complete, response=omit"),
        (CONTROL, "outcome=fail, ttl=120"),
        (SHOULD_RETRY, "true"),
    ] {
        for mut setup in Setup::each(&rule) {
            let id = setup.post();
            setup.respond(id, 503, &[line], LOST);
            // Ten minutes outlast `ttl=120`, so the retry would run if that counted.
            setup.skip(600);
            setup.assert_retry("424 failed", line.1);
            assert_eq!(setup.proxy.count(Counter::RetainedIntermediary), 1);
        }
    }
}

/// The body looks like the error of a proxy, for which `on_unknown` would release the key. The
/// stated failure wins.
#[test]
fn a_service_that_states_a_failure_and_quotes_a_proxy_is_not_run_again() {
    for mut setup in Setup::each(&json!({"on_unknown": "release"})) {
        let id = setup.post();
        setup.respond(id, 500, &[(CONTROL, "outcome=fail")], LOST);
        setup.assert_retry("424 failed", "");
    }
}

/// Returns the `x-idempotency-` headers of the 424 with which a filter refuses a failed key.
fn headers_of_a_refusal() -> Vec<(String, String)> {
    let mut proxy = crate::proxy();
    proxy.execute(500, "no");
    let refused = proxy.post("k", "b");

    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    proxy.received[&refused]
        .lines
        .iter()
        .map(|(name, value)| (text(name), text(value)))
        .filter(|(name, _)| name.starts_with("x-idempotency-"))
        .collect()
}

/// A second filter, nearer to the service, refuses the request. A control header on that refusal
/// does not come from the service, so it is ignored.
#[test]
fn an_inner_filters_refusal_does_not_count_as_a_stated_outcome() {
    let refusal = headers_of_a_refusal();
    let marks: Vec<_> = refusal
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect();

    // `(` is malformed. It is not counted as such, which shows that the header is not even parsed.
    for control in ["outcome=release", "outcome=complete", "("] {
        for mut setup in Setup::each(&json!({})) {
            let id = setup.post();
            setup.respond(id, 424, &[&marks[..], &[(CONTROL, control)]].concat(), "it");
            setup.assert_retry("424 failed", control);
            assert_eq!(setup.proxy.count(Counter::ControlMalformed), 0);
        }
    }
}

#[test]
fn a_release_counts_only_from_the_service_and_at_its_only_attempt() {
    let rule = json!({"control": {"header": CONTROL, "release_success": true}});
    let lines = [
        (CONTROL, "outcome=release"),
        ("x-envoy-upstream-service-time", "3"),
    ];

    // Envoy reports who made a response (`via_upstream` is the service), and after how many
    // attempts.
    for (details, attempts, status, retry) in [
        ("via_upstream", 1, 200, "runs"),
        ("via_upstream", 2, 200, "424 failed"),
        ("via_upstream", 2, 500, "424 failed"),
        ("response_timeout", 1, 504, "424 failed"),
        ("lua_response", 1, 200, "424 failed"),
    ] {
        let mut inline = Setup::inline(&rule);
        let id = inline.post();
        inline
            .proxy
            .begin_response(id, (details, Some(attempts)), status, &lines, LAST_PIECE);

        let mut detached = Setup::new(json!({}), "detached", &rule);
        detached.post();
        detached.answer_callout((details, &attempts.to_string()), status, &lines, "");

        // Both workers number their requests alike, so `id` is the first request of each.
        for mut setup in [inline, detached] {
            assert_eq!(setup.proxy.received[&id].line(CONTROL), None);
            setup.assert_retry(retry, &format!("{details} {attempts} {status}"));
        }
    }
}

#[test]
fn a_stated_outcome_stands_if_the_body_is_cut_off() {
    for (status, control, retry) in [
        (201, "outcome=complete", "409 response-not-kept"),
        (500, "outcome=complete", "409 response-not-kept"),
        (200, "outcome=fail", "424 failed"),
        (500, "outcome=release", "runs"),
    ] {
        for details in [
            "downstream_remote_disconnect",
            "upstream_reset_after_response_started{remote_reset}",
        ] {
            // `on_unknown` is set so that it would give the opposite result.
            let on_unknown = if retry == "runs" { "retain" } else { "release" };
            let mut setup = Setup::inline(&json!({"on_unknown": on_unknown}));
            let id = setup.post();
            setup
                .proxy
                .response_head(id, status, &[(CONTROL, control)], MORE_FOLLOWS);
            setup.proxy.response_body(id, "half", MORE_FOLLOWS);
            setup.proxy.cut(id, details, 0);
            setup.assert_retry(retry, &format!("{control} {details}"));
        }
    }
}

/// This 504 may come from the service or from another Envoy, and only its body would tell which.
/// The client leaves before the body arrives, so the filter doesn't trust the release.
#[test]
fn a_release_that_is_cut_off_before_it_can_show_its_sender_is_unknown() {
    let mut setup = Setup::inline(&json!({}));
    let id = setup.post();
    setup.proxy.response_head(
        id,
        504,
        &[(CONTROL, "outcome=release"), ("server", "envoy")],
        MORE_FOLLOWS,
    );
    setup.proxy.disconnect(id);
    setup.assert_retry("424 failed", "");
}

#[test]
fn shadow_mode_counts_what_the_header_would_have_done() {
    // In shadow mode both requests run, and a counter says what `enforce` would have done.
    for (status, control, counter, count) in [
        // The first request and its retry would both have run.
        (500, "outcome=release", Counter::ShadowExecuted, 2),
        (200, "ttl=120", Counter::ShadowExecuted, 2),
        // The retry would have been replayed or refused.
        (500, "outcome=complete", Counter::ShadowReplayed, 1),
        (200, "outcome=fail", Counter::ShadowFailedReplies, 1),
        (200, "response=omit", Counter::ShadowNotKeptReplies, 1),
        // The rule doesn't allow the release of a success.
        (200, "outcome=release", Counter::ControlOverruled, 1),
    ] {
        let mut setup = Setup::inline(&json!({"mode": "shadow", "on_failure": "release"}));
        setup.execute(status, control);
        // Ten minutes outlast `ttl=120`.
        setup.skip(600);
        setup.assert_retry("runs", control);
        assert_eq!(setup.proxy.count(counter), count, "{control}");
    }
}
