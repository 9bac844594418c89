//! An error that asks for a retry is replayed by default, and the operator is told.
//!
//! By default, 2xx and 409 are stored, 429 and 503 release the key, and 500 fails it.

use idempotency::metrics::Counter;
use serde_json::json;
use simulation::proxy::{Memory, Proxy, Request};

use crate::detached::{ATTEMPTS, DETAILS, Executions as _, KINDS, Kind, SERVICE_TIME};
use crate::{SECOND, proxy, with_rule};

const RETRY_AFTER: (&str, &str) = ("retry-after", "3");

/// A row has the response, and how often it is counted and warned about. The last three rows are no
/// stored client errors: 202 is a success, 429 releases the key, and 500 fails it.
#[test]
fn only_a_stored_client_error_that_asks_for_a_retry_is_counted() {
    for (status, header, expected) in [
        (409, RETRY_AFTER, 1),
        (423, ("x-should-retry", "true"), 1),
        (400, ("stripe-should-retry", "true"), 1),
        (409, ("x-should-retry", "false"), 0),
        (202, RETRY_AFTER, 0),
        (429, RETRY_AFTER, 0),
        (500, RETRY_AFTER, 0),
    ] {
        let mut proxy = proxy();
        let first = proxy.post("k", "b");
        proxy.respond_with(first, status, &[header], "later");

        let counted = proxy.count(Counter::StoredWithRetryAfter);
        assert_eq!(counted, expected, "{status} {header:?}");
        assert_eq!(proxy.host().warnings.len() as u64, expected);
    }
}

#[test]
fn the_lists_in_the_log_let_the_retry_run_but_not_after_a_timeout_handler() {
    let mut proxy = proxy();
    for key in ["k", "other"] {
        let first = proxy.post(key, "b");
        proxy.respond_with(first, 409, &[RETRY_AFTER], "conflict");
    }
    assert_eq!(proxy.retry("b"), "replayed 409 conflict");
    assert_eq!(proxy.executions.len(), 2);

    // The two errors cause one warning, which has both lists and their price.
    let [line] = &proxy.host().warnings[..] else {
        panic!("expected one line");
    };
    assert!(line.contains("rule payments, status 409"), "{line}");
    assert!(line.contains("even a prompt 503 or 408"), "{line}");
    let advised = json!({
        "release_statuses": list_after("release_statuses", line),
        "replay_statuses": list_after("replay_statuses", line),
    });

    for (status, retry, runs) in [
        (409, "forwarded", 2),
        (429, "forwarded", 2),
        (404, "replayed 404 later", 1),
        (503, "424 failed", 1),
        (408, "424 failed", 1),
    ] {
        let mut proxy = with_rule(advised.clone());
        let first = proxy.post("k", "b");
        proxy.pass(5 * SECOND);
        proxy.respond(first, status, "later");
        assert_eq!(proxy.retry("b"), retry);
        assert_eq!(proxy.executions.len(), runs, "{status}");
    }
}

fn list_after<'a>(setting: &str, line: &'a str) -> Vec<&'a str> {
    let (_, rest) = line.split_once(&format!("{setting}: [")).unwrap();
    let (list, _) = rest.split_once(']').unwrap();
    list.split(", ").collect()
}

/// If the rule lists 409 in `replay_statuses`, the warning also says to remove it from there.
#[test]
fn a_status_that_is_listed_for_replay_has_to_leave_that_list() {
    let mut proxy = with_rule(json!({"replay_statuses": ["2xx", 409]}));
    let first = proxy.post("k", "b");
    proxy.respond_with(first, 409, &[RETRY_AFTER], "conflict");
    assert!(proxy.host().warnings[0].contains("replay_statuses: [2xx],"));
}

/// With `outcome=complete` in its control header, the service says that the 409 is to be stored.
#[test]
fn a_service_that_asks_for_the_replay_is_not_reported() {
    let mut proxy = with_rule(json!({"control": {"header": "x-control"}}));
    let first = proxy.post("k", "b");
    let headers = [RETRY_AFTER, ("x-control", "outcome=complete")];
    proxy.respond_with(first, 409, &headers, "conflict");
    assert_eq!(proxy.count(Counter::StoredWithRetryAfter), 0);
}

#[test]
fn a_detached_execution_is_counted_too() {
    // The worker sends the request itself, through the execution listener or directly.
    for kind in KINDS {
        let configuration = kind.configuration(&json!({}), &json!({}));
        let mut proxy = Proxy::new(&Memory::default(), &configuration);
        proxy.post("k", "b");

        // The execution listener adds headers that say who made the response, and after how many
        // attempts.
        let mut head = vec![(":status", "409"), (SERVICE_TIME, "3"), RETRY_AFTER];
        if kind == Kind::Listener {
            head.extend([(DETAILS, "via_upstream"), (ATTEMPTS, "1")]);
        }
        proxy.answer_callout(&head, "conflict");

        assert_eq!(proxy.retry("b"), "replayed 409 conflict");
        assert_eq!(proxy.runs(), 1);
        assert_eq!(proxy.count(Counter::StoredWithRetryAfter), 1);
    }
}

#[test]
fn a_stored_grpc_error_with_a_pushback_is_counted() {
    const OK: u32 = 0;
    const ABORTED: u32 = 10;
    const ADVICE: &str = "status ABORTED. If such a call has no effect, \
        set grpc_release_statuses: [UNIMPLEMENTED, UNAUTHENTICATED, ABORTED]";

    // A pushback asks for a retry after so many milliseconds, and a negative one forbids it.
    for (code, pushback, expected) in [(ABORTED, "100", 1), (ABORTED, "-1", 0), (OK, "100", 0)] {
        let mut proxy = with_rule(json!({"grpc": "protect"}));
        let call = proxy.send(&Request::grpc("k", "pay"));
        proxy.respond_trailers_only(call, code, &[("grpc-retry-pushback-ms", pushback)]);

        assert_eq!(proxy.count(Counter::StoredWithRetryAfter), expected);
        let warnings = &proxy.host().warnings;
        let lines = warnings.iter().filter(|line| line.contains(ADVICE));
        assert_eq!(lines.count() as u64, expected);
    }
}
