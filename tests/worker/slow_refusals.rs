//! By default, a 503 or 408 releases its key only if it is prompt or has `Retry-After`. A slow one
//! may come from a timeout handler, behind which the charge goes on.

use std::time::Duration;

use idempotency::metrics::Counter;
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::detached::{ATTEMPTS, DETAILS, Executions as _, KINDS, Kind, SERVICE_TIME};
use crate::{LAST_PIECE, MORE_FOLLOWS, SECOND, proxy, with_remote_store, with_rule};

const LIMIT: Duration = Duration::from_millis(2500);
const SLOW: Duration = Duration::from_millis(2501);

/// How often the service runs for a request and its retry.
const BLOCKED: usize = 1;
const RELEASED: usize = 2;

const APACHE_TYPE: (&str, &str) = ("content-type", "text/html; charset=iso-8859-1");
const APACHE_PAGE: &str = "<h1>Service Unavailable</h1>\n<p>The server is temporarily unable to \
    service your\nrequest due to maintenance downtime or capacity\nproblems. Please try again later.</p>";
const HAPROXY_PAGE: &str = "<html><body><h1>503 Service Unavailable</h1>\n\
    No server is available to handle this request.\n</body></html>\n";
const ENVOY_PAGE: &str =
    "upstream connect error or disconnect/reset before headers. reset reason: connection timeout";

/// The service's answer to the first attempt.
#[derive(Debug, Clone, Copy)]
struct Answer<'a> {
    after: Duration,
    status: u16,
    headers: &'a [(&'a str, &'a str)],
    body: &'a str,
}

const TIMED_OUT: Answer<'_> = Answer {
    after: SLOW,
    status: 503,
    headers: &[],
    body: "timeout",
};

impl Answer<'_> {
    /// Asserts how often the service runs, inline and detached, and that shadow mode predicts it.
    fn assert_runs(self, rule: &Value, runs: usize) {
        let mut inline = with_rule(rule.clone());
        self.answer_inline(&mut inline);
        assert_eq!(runs_with_retry(&mut inline), runs, "inline: {self:?}");

        for kind in KINDS {
            assert_eq!(self.detached_runs(kind, rule), runs, "{kind:?}: {self:?}");
        }

        let mut shadow_rule = rule.clone();
        shadow_rule["mode"] = json!("shadow");
        let mut shadow = with_rule(shadow_rule);
        self.answer_inline(&mut shadow);
        assert_eq!(runs_with_retry(&mut shadow), runs, "shadow: {self:?}");
    }

    fn answer_inline(self, proxy: &mut Proxy) -> StreamId {
        let first = proxy.post("k", "b");
        proxy.pass(self.after);
        proxy.respond_with(first, self.status, self.headers, self.body);
        first
    }

    fn detached_runs(self, kind: Kind, rule: &Value) -> usize {
        let mut proxy = Proxy::new(&Memory::default(), &kind.configuration(&json!({}), rule));
        proxy.post("k", "b");
        proxy.pass(self.after);

        let status = self.status.to_string();
        let mut head = vec![(":status", status.as_str())];
        head.extend(self.headers);
        head.push((SERVICE_TIME, "3"));
        if kind == Kind::Listener {
            let server = self.headers.iter().find(|(name, _)| *name == "server");
            head.extend([(DETAILS, "via_upstream"), (ATTEMPTS, "1")]);
            head.extend(server.map(|(_, value)| ("x-idempotency-execution-server", *value)));
        }
        proxy.answer_callout(&head, self.body);

        proxy.retry("b");
        proxy.runs() as usize
    }
}

/// Sends the retry, and returns how often the service has run, or would have under `enforce`.
fn runs_with_retry(proxy: &mut Proxy) -> usize {
    proxy.retry("b");
    proxy.executions.len() - proxy.count(Counter::ShadowFailedReplies) as usize
}

#[test]
fn a_slow_503_or_408_blocks_its_key_and_a_prompt_one_releases_it() {
    for (status, after, runs) in [
        (503, Duration::ZERO, RELEASED),
        (503, LIMIT, RELEASED),
        (503, SLOW, BLOCKED),
        (408, LIMIT, RELEASED),
        (408, SLOW, BLOCKED),
        (429, SLOW, RELEASED),
    ] {
        for body in ["timeout", ""] {
            let answer = Answer {
                after,
                status,
                body,
                ..TIMED_OUT
            };
            answer.assert_runs(&json!({}), runs);
        }
    }
}

#[test]
fn the_client_gets_the_slow_503_marked_and_the_record_has_the_reason_timeout() {
    let mut proxy = proxy();
    let first = TIMED_OUT.answer_inline(&mut proxy);

    assert_eq!(proxy.outcome(first), "503 timeout");
    let mark = proxy.received[&first].line("idempotent-outcome");
    assert_eq!(mark, Some("unknown"));
    assert_eq!(proxy.count(Counter::RetainedTimeout), 1);
    assert_eq!(proxy.retry("b"), "424 failed");
}

#[test]
#[rustfmt::skip]
fn the_services_word_or_a_written_setting_releases_a_slow_one() {
    let not_processed = json!({"not_processed": {"header": "x-done", "value": "no"}});
    let control = json!({"control": {"header": "x-control"}});
    let other = ("x-other", "1");

    for (rule, header, runs) in [
        (json!({}), ("retry-after", "1"), RELEASED),
        (json!({}), ("grpc-retry-pushback-ms", "100"), RELEASED),
        (json!({}), ("grpc-retry-pushback-ms", "-1"), BLOCKED),
        (json!({"on_failure": "release"}), other, RELEASED),
        (json!({"on_unknown": "release"}), other, RELEASED),
        (json!({"release_statuses": [408, 503]}), other, RELEASED),
        (not_processed.clone(), ("x-done", "no"), RELEASED),
        (not_processed, other, BLOCKED),
        (control.clone(), ("x-control", "outcome=release"), RELEASED),
        (control, other, BLOCKED),
    ] {
        for status in [503, 408] {
            Answer { status, headers: &[header], ..TIMED_OUT }.assert_runs(&rule, runs);
        }
    }
}

#[test]
fn envoys_own_refusal_releases_however_late_it_comes() {
    let mut proxy = proxy();
    let first = proxy.post("k", "b");
    proxy.pass(5 * SECOND);
    let details = "upstream_reset_before_response_started{connection_timeout}";
    proxy.respond_locally(first, (details, Some(1)), 503, ENVOY_PAGE);

    assert_eq!(runs_with_retry(&mut proxy), RELEASED);
}

#[test]
#[rustfmt::skip]
fn a_proxys_page_for_an_unsent_request_releases_unless_the_service_quotes_it() {
    let envoy = ("server", "envoy");
    let quoted = format!(r#"{{"error": "{ENVOY_PAGE}"}}"#);
    let lost = ENVOY_PAGE.replace("timeout", "termination");

    for (headers, body, runs) in [
        (&[][..], HAPROXY_PAGE, RELEASED),
        (&[], ENVOY_PAGE, RELEASED),
        (&[envoy], ENVOY_PAGE, RELEASED),
        (&[envoy], "no healthy upstream", RELEASED),
        (&[envoy], &quoted, RELEASED),
        (&[envoy], &lost, BLOCKED),
        (&[], &quoted, BLOCKED),
        (&[("server", "gunicorn")], ENVOY_PAGE, BLOCKED),
        // A sidecar has passed on the service's response.
        (&[(SERVICE_TIME, "2501"), envoy], ENVOY_PAGE, BLOCKED),
    ] {
        Answer { headers, body, ..TIMED_OUT }.assert_runs(&json!({}), runs);
    }
}

#[test]
#[rustfmt::skip]
fn apaches_own_page_blocks_the_key_however_soon_it_comes() {
    let flasks_page = APACHE_PAGE.replace('\n', " ");

    for (rule, headers, body, runs) in [
        (json!({}), &[APACHE_TYPE][..], APACHE_PAGE, BLOCKED),
        (json!({}), &[APACHE_TYPE, ("retry-after", "60")], APACHE_PAGE, RELEASED),
        (json!({}), &[APACHE_TYPE, ("server", "Apache")], "busy", RELEASED),
        (json!({}), &[], &flasks_page, RELEASED),
        (json!({"release_statuses": [503]}), &[APACHE_TYPE], APACHE_PAGE, RELEASED),
    ] {
        Answer { after: Duration::ZERO, status: 503, headers, body }.assert_runs(&rule, runs);
    }
}

#[test]
fn a_client_that_leaves_before_the_body_releases_neither_apaches_503_nor_a_slow_one() {
    for (after, headers, runs) in [
        (Duration::ZERO, &[APACHE_TYPE][..], BLOCKED),
        (SLOW, &[], BLOCKED),
        (Duration::ZERO, &[], RELEASED),
    ] {
        let mut proxy = proxy();
        let first = proxy.post("k", "b");
        proxy.pass(after);
        proxy.response_head(first, 503, headers, MORE_FOLLOWS);
        let mark = proxy.received[&first].line("idempotent-outcome");
        assert_eq!(mark.is_some(), runs == BLOCKED);

        proxy.disconnect(first);
        assert_eq!(runs_with_retry(&mut proxy), runs, "{after:?} {headers:?}");
    }
}

#[test]
fn the_wait_for_a_connection_does_not_count() {
    for mode in ["enforce", "shadow"] {
        for (service_time, runs) in [(LIMIT, RELEASED), (SLOW, BLOCKED)] {
            let mut proxy = with_rule(json!({"mode": mode}));
            let nanos = 4_000_000_000_u64.to_le_bytes();
            let request = Request::post("k", "b");
            let first = proxy.send(&request.attribute("upstream/cx_pool_ready_duration", nanos));
            proxy.pass(4 * SECOND + service_time);
            proxy.respond(first, 503, "busy");

            assert_eq!(runs_with_retry(&mut proxy), runs, "{mode}");
        }
    }
}

/// Rules that hold a body, that let it stream, and that take any size, each in both modes.
fn rules_for_uploads() -> Vec<Value> {
    let mut rules = Vec::new();
    for mode in ["enforce", "shadow"] {
        let streams = json!({"mode": mode, "fingerprint": {"body": false}});
        let mut any_size = streams.clone();
        any_size["max_request_body_bytes"] = json!("unlimited");
        rules.extend([json!({"mode": mode}), streams, any_size]);
    }
    rules
}

#[test]
fn the_time_of_an_upload_does_not_count() {
    for rule in rules_for_uploads() {
        for (service_time, runs) in [(LIMIT, RELEASED), (SLOW, BLOCKED)] {
            for status in [503, 408] {
                let mut proxy = with_rule(rule.clone());
                let first = proxy.begin(&Request::post("k", ""));
                proxy.pass(4 * SECOND);
                proxy.request_body(first, "b", LAST_PIECE);
                proxy.pass(service_time);
                proxy.respond(first, status, "busy");

                assert_eq!(runs_with_retry(&mut proxy), runs, "{rule} {status}");
            }
        }
    }
}

#[test]
fn a_stalled_upload_is_released_by_a_408_but_not_by_a_503() {
    for (status, runs) in [(408, RELEASED), (503, BLOCKED)] {
        let mut proxy = with_rule(json!({"fingerprint": {"body": false}}));
        let first = proxy.begin(&Request::post("k", ""));
        proxy.request_body(first, "b", MORE_FOLLOWS);
        proxy.pass(4 * SECOND);
        proxy.respond(first, status, "timeout");

        assert_eq!(runs_with_retry(&mut proxy), runs, "{status}");
    }
}

#[test]
fn a_body_that_ends_during_the_claim_is_no_stalled_upload() {
    for has_trailers in [false, true] {
        let mut proxy = with_remote_store(json!({"fingerprint": {"body": false}}));
        let mut store = ReferenceStore::default();
        let first = proxy.begin(&Request::post("k", ""));
        proxy.request_body(first, "b", !has_trailers);
        if has_trailers {
            proxy.request_trailers(first, &[("x-sum", "1")]);
        }
        proxy.serve_from(&mut store);
        proxy.pass(SLOW);
        proxy.respond(first, 408, "timeout");
        proxy.serve_from(&mut store);

        let retry = proxy.claim_from(&mut store, "b");
        assert_eq!(proxy.outcome(retry), "424 failed");
        assert_eq!(proxy.executions.len(), BLOCKED);
    }
}

/// The callout takes four seconds in each row.
#[test]
fn the_execution_listeners_report_replaces_the_time_of_the_callout() {
    for (kind, report, runs) in [
        (Kind::Listener, "ms=2500 -", RELEASED),
        (Kind::Listener, "ms=2501 -", BLOCKED),
        // The transcoder has made the 503 of late trailers.
        (Kind::Listener, "ms=1 2501", BLOCKED),
        (Kind::Listener, "ms=- -", BLOCKED),
        // Here the line is the service's own.
        (Kind::Direct, "ms=1 1", BLOCKED),
    ] {
        let configuration = kind.configuration(&json!({}), &json!({}));
        let mut proxy = Proxy::new(&Memory::default(), &configuration);
        proxy.post("k", "b");
        proxy.pass(4 * SECOND);
        let head = [
            (":status", "503"),
            (SERVICE_TIME, "3"),
            (DETAILS, "via_upstream"),
            (ATTEMPTS, "1"),
            (ATTEMPTS, report),
        ];
        proxy.answer_callout(&head, "busy");

        proxy.retry("b");
        assert_eq!(proxy.runs() as usize, runs, "{kind:?} {report}");
    }
}
