//! Plants operator mistakes in valid files and checks that each finding names the changed line.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde_json::Value;
use testkit::exit;

use crate::harness::{Cases, Check};
use crate::{Scratch, project, read};

/// A file of `envoy/`, a text in it, the replacement, and the finding's severity and code. An empty
/// code means that the edit is harmless.
type Mistake = (
    &'static str,
    &'static str,
    &'static str,
    &'static str,
    &'static str,
);

#[rustfmt::skip]
const MISTAKES: &[Mistake] = &[
    ("embedded", "allow_on_headers_stop_iteration: true", "allow_on_headers_stop_iteration: false", "error", "stop-iteration"),
    ("embedded", "failure_policy: FAIL_RELOAD", "failure_policy: FAIL_OPEN", "error", "fail-open"),
    ("embedded", "failure_policy: FAIL_RELOAD", "failure_policy: FAIL_CLOSED", "warning", "failure-policy"),
    ("embedded", "per_connection_buffer_limit_bytes: 2097152", "per_connection_buffer_limit_bytes: 65536", "error", "buffer-limit"),
    ("embedded", "normalize_path: true", "normalize_path: true\n          http2_protocol_options: { initial_stream_window_size: 65536 }", "error", "buffer-limit"),
    ("embedded", "- match: { prefix: \"/\" }", "- match: { prefix: \"/\" }\n                request_body_buffer_limit: 65536", "error", "buffer-limit"),
    ("embedded", "normalize_path: true", "normalize_path: false", "note", "path-normalization"),
    ("embedded", "normalize_path: true", "normalize_path: true\n          upgrade_configs: [{ upgrade_type: websocket, filters: [{ name: router }] }]", "warning", "upgrade-filters"),
    ("embedded", "{ idle_timeout: 1s }", "{}", "warning", "idle-connections"),
    ("embedded", "UNESCAPE_AND_REDIRECT", "KEEP_UNCHANGED", "note", "path-normalization"),
    ("embedded", "\"lock_ttl\": \"60s\"", "\"lock_tll\": \"60s\"", "error", "config"),
    ("embedded", "retry_on: connect-failure", "retry_on: 5xx,connect-failure", "error", "route-retries"),
    ("embedded", "num_retries: 1", "num_retries: 1\n                    per_try_timeout: 1s", "warning", "route-retries"),
    ("embedded", "timeout: 119.9s", "timeout: 119.9s\n                  hedge_policy: { hedge_on_per_try_timeout: true }", "error", "hedging"),
    ("embedded", "timeout: 119.9s", "timeout: 119.9s\n                  request_mirror_policies: [{ cluster: payments }]", "warning", "mirroring"),
    ("embedded", "timeout: 119.9s", "timeout: 119.9s\n                  hedge_policy: ${HEDGING}", "warning", "unread-value"),
    ("embedded", "timeout: 119.9s", "timeout: 119.9s\n                  prefix_rewrite: !ENV PREFIX", "warning", "unread-value"),
    ("embedded", "\"trust_route_retries\": true", "\"trust_route_retries\": false", "warning", "trust-route-retries"),
    ("embedded", "- match: { prefix: \"/\" }", "- match: { prefix: \"/\" }\n                metadata: { filter_metadata: { idempotency: { rule: nobody } } }", "error", "route-rule"),
    ("embedded", "{ \"header\": \"x-account-id\" }", "{ \"jwt_claim\": \"sub\", \"metadata_key\": \"p\" }", "error", "scope-jwt"),
    ("embedded", "- name: envoy.filters.http.router\n", "- name: authz\n            typed_config: { \"@type\": type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz }\n          - name: envoy.filters.http.router\n", "error", "filter-order"),
    ("embedded", "- name: envoy.filters.http.router\n", "- name: gzip\n            typed_config: { \"@type\": type.googleapis.com/envoy.extensions.filters.http.compressor.v3.Compressor }\n          - name: envoy.filters.http.router\n", "warning", "filter-order"),
    ("embedded", "- name: idempotency\n", "- name: limit\n            typed_config: { \"@type\": type.googleapis.com/envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit }\n          - name: idempotency\n", "warning", "filter-order"),
    ("embedded", "common_http_protocol_options: { idle_timeout: 1s }", "common_http_protocol_options: { idle_timeout: 1s }\n        retry_policy: { retry_on: reset }", "error", "route-retries"),
    ("redis", "\"cluster\": \"redis-link\"", "\"cluster\": \"redis-lnik\"", "error", "redis-cluster"),
    ("redis", "\"cluster\": \"redis-link\"", "\"cluster\": \"redis\"", "error", "redis-cluster"),
    ("redis", "\"cluster\": \"redis-link\"", "\"url\": \"redis://redis:6379\"", "error", "redis-url"),
    ("redis", "server_listener_name: redis_proxy", "server_listener_name: other", "error", "redis-link-listener"),
    ("redis", "envoy.extensions.bootstrap.internal_listener.v3.InternalListener", "x.Other", "error", "internal-listener"),
    ("redis", "envoy_internal_address: { server_listener_name: redis_proxy }", "pipe: { path: \"@redis\" }", "warning", "redis-socket"),
    ("redis", "inline_bytes: \"AGFz", "inline_bytes: \"BGFz", "error", "redis-link-framing"),
    ("redis", "tcp.v3.TcpConnectionPoolProto", "http.v3.HttpConnectionPoolProto", "error", "redis-link-tcp"),
    ("redis", "redis_proxy.v3.RedisProxy", "tcp_proxy.v3.TcpProxy", "error", "redis-link-listener"),
    ("redis", "op_timeout: 0.1s", "op_timeout: 0.2s", "error", "redis-op-timeout"),
    ("redis", "before_flush: 128", "before_flush: 0", "warning", "redis-failover"),
    ("redis", "flush_timeout: 60s", "flush_timeout: 0.003s", "warning", "redis-failover"),
    ("redis", "catch_all_route: { cluster: redis }", "catch_all_route: { cluster: rediss }", "error", "redis-upstream"),
    ("redis", "- name: redis_proxy\n", "- name: redis_proxy\n    traffic_direction: INBOUND\n", "warning", "link-drained"),
    ("detached", "\"execute_cluster\": \"idempotency-execute\"", "\"execute_cluster\": \"nobody\"", "error", "execute-cluster"),
    ("detached", "server_listener_name: idempotency_execute", "server_listener_name: nobody", "error", "execute-listener"),
    ("detached", "value: \"%RESPONSE_CODE_DETAILS%\" } }", "value: \"%RESPONSE_CODE_DETAILS%\" } }\n                - remove: x", "", ""),
    ("detached", "header: { key: x-idempotency-execution-details", "header: { key: x-idempotency-execution-detials", "error", "execute-report"),
    ("detached", "max_requests_per_connection: 1, max_headers_count: 10000", "max_headers_count: 10000", "warning", "execute-http2"),
    ("detached", "explicit_http_config: { http_protocol_options: { enable_trailers: true } }", "explicit_http_config: { http_protocol_options: { enable_trailers: true } }\n        retry_policy: { retry_on: reset }", "error", "execute-retries"),
    ("detached", "stream_idle_timeout: 130s", "stream_idle_timeout: 30s", "error", "stream-idle-timeout"),
    ("detached", "virtual_hosts: *payments_hosts", "virtual_hosts: [{ name: other, domains: [\"*\"], routes: [] }]", "error", "execute-routes"),
    ("detached", "    # filter limits them.\n    circuit_breakers:\n      thresholds:\n      - { max_connections: 100000, max_pending_requests: 100000, max_requests: 100000 }\n", "", "warning", "execute-circuit-breakers"),
    // Rules that cover less than they seem to.
    ("embedded", "\"prefix\": \"/atomic/\"", "\"prefix\": \"/atomic/*\"", "warning", "rule-path"),
    ("embedded", "\"prefix\": \"/atomic/\"", "\"exact\": \"/orders/{id}\"", "warning", "rule-path"),
    ("embedded", "\"prefix\": \"/atomic/\"", "\"regex\": \"payments/[0-9]+\"", "warning", "rule-path"),
    ("embedded", "\"prefix\": \"/atomic/\"", "\"regex\": \"/payments[?]id=.*\"", "warning", "rule-path"),
    ("embedded", "\"path\": { \"prefix\": \"/atomic/\" } },", "\"path\": { \"regex\": \"/.*\" } },", "warning", "rule-unreachable"),
    ("embedded", "match: { prefix: \"/\" }", "match: { prefix: \"/orders\" }", "warning", "rule-unrouted"),
    ("embedded", "domains: [\"*\"]", "domains: [\"orders.example.com\"]", "", ""),
    // Plugin settings, reported by their line in the enclosing YAML.
    ("embedded", "\"lock_ttl\": \"60s\"", "\"lock_ttl\": \"1d\"", "error", "config"),
    ("embedded", "\"lock_ttl\": \"60s\",", "\"lock_ttl\": \"60s\", // a minute", "error", "config"),
    // The parser reports a trailing comma at the next bracket, so this edit includes that line.
    ("embedded", "\"on_failure\": \"retain\"\n                        }\n", "\"on_failure\": \"retain\",\n                        }", "error", "config"),
    ("embedded", "\"prefix\": \"/atomic/\" }", "\"prefix\": \"/atomic/\", }", "error", "config"),
    ("embedded", "\"record_ttl\": \"24h\"", "\"record_ttl\": \"90s\"", "error", "config"),
    ("embedded", "\"wait_timeout\": \"30s\"", "\"wait_timeout\": \"3m\"", "error", "stream-idle-timeout"),
    ("detached", "timeout: 119.9s", "timeout: 145s", "error", "execute-timeout"),
    // Referenced xDS files.
    ("ecds", "path: envoy/ecds/idempotency.yaml", "path: envoy/ecds/idempotence.yaml", "warning", "unread-file"),
    ("least-privilege", "proxy_get_header_map_pairs: {}, ", "", "error", "capabilities"),
    // Meshes.
    ("istio/envoyfilter-redis", "operation: INSERT_BEFORE", "operation: INSERT_FIRST", "error", "filter-order"),
    ("istio/envoyfilter-redis", "allow_on_headers_stop_iteration: true", "allow_on_headers_stop_iteration: false", "error", "stop-iteration"),
    ("istio/envoyfilter-redis", "per_connection_buffer_limit_bytes: 2097152", "per_connection_buffer_limit_bytes: 32768", "error", "buffer-limit"),
    ("istio/envoyfilter-redis", "namespace: istio-system", "namespace: default", "error", "namespace"),
    ("istio/envoyfilter-redis", "attempts: 2, retryOn: \"connect-failure", "attempts: 2, retryOn: \"5xx,connect-failure", "error", "route-retries"),
    ("istio/envoyfilter-redis", "initial_stream_window_size: 2097152", "initial_stream_window_size: 65536", "error", "buffer-limit"),
    ("istio/envoyfilter-redis", "\"on_abandoned\": \"retain\"", "\"on_abandoned\": \"takeover\"", "warning", "rollout"),
    ("istio/wasmplugin", "  priority: 0\n", "  match: [{ mode: SERVER }]\n", "error", "not-inserted"),
    ("istio/wasmplugin", "  priority: 1\n", "  priority: 0\n", "error", "reader-order"),
    ("istio/wasmplugin", "phase: UNSPECIFIED_PHASE", "phase: AUTHN", "error", "filter-order"),
    ("istio/trafficextension", "phase: UNSPECIFIED", "phase: AUTHZ", "error", "filter-order"),
    ("istio/trafficextension", "failStrategy: FAIL_RELOAD", "failStrategy: FAIL_OPEN", "error", "fail-open"),
    ("istio/trafficextension", "  body_from: reader\n", "  body_from: envoy\n", "error", "stop-iteration"),
    ("envoy-gateway/redis", "path: /allow_on_headers_stop_iteration", "path: /allow_on_header_stop_iteration", "error", "stop-iteration"),
    ("envoy-gateway/redis", "envoyextensionpolicy/default/", "envoyextensionpolicy/payments/", "error", "patch-target"),
    ("envoy-gateway/redis", "name: default/eg/http", "name: envoy-gateway-system/eg/http", "error", "patch-target"),
    ("envoy-gateway/redis", "failOpen: false", "failOpen: true", "error", "fail-open"),
    ("envoy-gateway/embedded", "path: /initial_stream_window_size\n      value: 2097152", "path: /initial_stream_window_size\n      value: 65536", "error", "buffer-limit"),
    ("envoy-gateway/redis", "timeout: 250ms", "timeout: 150ms", "error", "redis-op-timeout"),
];

/// Findings reported at another line, because the edited one was removed or is half of a pair. Each
/// has the code, the replacement, and a text of the line that is reported.
#[rustfmt::skip]
const ELSEWHERE: &[(&str, &str, &str)] = &[
    ("internal-listener", "x.Other", "bootstrap_extensions:"),
    ("execute-circuit-breakers", "", "- name: idempotency-execute"),
    ("capabilities", "", "allowed_capabilities: {"),
    ("rule-unreachable", "\"path\": { \"regex\": \"/.*\" } },", "\"name\": \"payments\""),
    ("rule-unrouted", "match: { prefix: \"/orders\" }", "\"prefix\": \"/atomic/\""),
    ("stream-idle-timeout", "\"wait_timeout\": \"3m\"", "stream_idle_timeout: 130s"),
    ("execute-routes", "virtual_hosts: [{ name: other, domains: [\"*\"], routes: [] }]", "- match: { prefix: \"/\" }"),
    ("redis-op-timeout", "timeout: 150ms", "op_timeout: 0.1s"),
];

/// Returns the 1-based range of changed lines: all but those that both texts begin or end with.
fn changed_lines(original: &str, changed: &str) -> RangeInclusive<usize> {
    let same = |(one, two): &(&str, &str)| one == two;
    let before = original
        .lines()
        .zip(changed.lines())
        .take_while(same)
        .count();
    let after = original
        .lines()
        .rev()
        .zip(changed.lines().rev())
        .take_while(same)
        .count();
    let total = changed.lines().count();

    // After a removal, the common beginning and the common end may overlap.
    before + 1..=total - after.min(total - before)
}

/// The lines of the edited file in which the finding for this mistake may be reported.
fn expected_lines(&(file, from, to, _, code): &Mistake) -> RangeInclusive<usize> {
    let original = read(format!("envoy/{file}.yaml"));
    let changed = original.replacen(from, to, 1);
    let elsewhere = ELSEWHERE
        .iter()
        .find(|(its_code, replacement, _)| (*its_code, *replacement) == (code, to));

    match elsewhere {
        Some((.., text)) => {
            let line = changed
                .lines()
                .position(|line| line.contains(text))
                .unwrap()
                + 1;
            line..=line
        }
        None => changed_lines(&original, &changed),
    }
}

/// Says what is wrong with the report on a file that has this mistake, if anything is.
fn complaint(mistake: &Mistake, report: &Value) -> Option<String> {
    let &(file, from, to, severity, code) = mistake;
    let lines = expected_lines(mistake);
    let findings = report["findings"].as_array().unwrap();

    let is_expected = |finding: &Value| {
        let line = finding["line"].as_u64().unwrap_or_default() as usize;
        finding["code"] == code && finding["severity"] == severity && lines.contains(&line)
    };
    let is_right = if code.is_empty() {
        findings.is_empty()
    } else {
        let notes = report["notes"].as_array().unwrap();
        findings.iter().chain(notes).any(is_expected)
    };

    (!is_right).then(|| {
format!("{file}: {from:?} -> {to:?}: wanted {severity} {code} in lines {lines:?}, got {findings:#?}")
})
}

/// Validates each file by itself, and returns their reports in the same order. The run must have
/// errors. The two allowed warnings are those that the shipped files have anyway.
fn reports_of(files: Vec<String>) -> Vec<Value> {
    let output = Check::new(files)
        .separately()
        .allow("on_failure")
        .allow("scope-forgeable")
        .run_json()
        .expect(exit::FINDINGS, "")
        .json();
    output["files"].as_array().unwrap().clone()
}

#[test]
fn every_mistake_is_found_at_the_line_to_change_and_none_in_the_right_file() {
    let scratch = Scratch::new();
    let mut files = vec![];
    for (number, (file, from, to, ..)) in MISTAKES.iter().enumerate() {
        let text = read(format!("envoy/{file}.yaml"));
        assert!(text.contains(from), "envoy/{file}.yaml has no {from:?}");
        files.push(scratch.put(&format!("{number}.yaml"), &text.replacen(from, to, 1)));
    }
    let unchanged: BTreeSet<&str> = MISTAKES.iter().map(|(file, ..)| *file).collect();
    for file in &unchanged {
        let path = project(format!("envoy/{file}.yaml"));
        files.push(path.to_str().unwrap().to_owned());
    }

    let reports = reports_of(files);
    let (of_changed, of_unchanged) = reports.split_at(MISTAKES.len());

    let complaints: Vec<String> = MISTAKES
        .iter()
        .zip(of_changed)
        .filter_map(|(mistake, report)| complaint(mistake, report))
        .collect();
    assert!(complaints.is_empty(), "{}", complaints.join("\n\n"));

    for (index, file) in unchanged.iter().enumerate() {
        let findings = of_unchanged[index]["findings"].as_array().unwrap();
        assert!(findings.is_empty(), "{file}: {findings:#?}");
    }
}

#[test]
fn the_table_of_mistakes_does_not_shrink_unnoticed() {
    let kinds: BTreeSet<&str> = MISTAKES.iter().map(|(.., code)| *code).collect();
    assert!(
        MISTAKES.len() >= 70 && kinds.len() >= 40,
        "{} mistakes of {} kinds",
        MISTAKES.len(),
        kinds.len()
    );
}

/// `envoy/detached.yaml` has an `execute_timeout` of 120 s, and a `stream_idle_timeout` in each of
/// its two listeners. That for clients comes first.
#[test]
fn only_the_listener_for_clients_may_close_a_request_after_its_respond_timeout() {
    let with = |respond: &str| {
        let (text, limit) = (
            read("envoy/detached.yaml"),
            format!(r#""respond_timeout": "{respond}""#),
        );
        text.replace(r#""respond_timeout": "30s""#, &limit)
            .replace(r#""wait_timeout": "30s""#, r#""wait_timeout": "5s""#)
    };

    // Lowers the idle timeout to 20 s in the first listener, or in both.
    let shorten = |text: &str, listeners| {
        text.replacen(
            "stream_idle_timeout: 130s",
            "stream_idle_timeout: 20s",
            listeners,
        )
    };

    // While the store is down, this lets a request run inline, without a `respond_timeout`.
    let allowing = with("5s").replace(
        r#""execute_cluster""#,
        r#""on_store_error": "allow", "execute_cluster""#,
    );

    let mut cases = Cases::default();
    cases.add(shorten(&with("5s"), 1), &[]);
    cases.add(
        shorten(&with("25s"), 1),
        &["error/stream-idle-timeout respond_timeout of 25 s"],
    );
    cases.add(
        shorten(&with("5s"), 2),
        &["error/stream-idle-timeout cancels the execution"],
    );
    cases.add(
        shorten(&allowing, 1),
        &["error/stream-idle-timeout execute_timeout of 120 s"],
    );
    cases.check();
}
