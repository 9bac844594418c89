//! What `validate` says of a file with the retry guard that its user has edited since.
//!
//! The guard consists of two upstream filters of the router: the first counts the bytes that were
//! sent, and the second is a script that stops a retry after any. `SHOP` retries twice on 5xx, and
//! `RULES` detaches the payments. `UNGUARDED` has the same routes and rules, and no guard.

use serde_json::{Value, json};
use testkit::cli::run;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::shipped::manager;

use super::{insert, needing_guard};

const SHOP: &str = include_str!("shops/retrying.yaml");
const UNGUARDED: &str = include_str!("shops/shared-connection.yaml");
const RULES: &str = include_str!("shops/retrying-rules.yaml");

/// The index of the user's listener.
const FOR_CLIENTS: usize = 0;
/// The index of the execution listener.
const FOR_EXECUTIONS: usize = 1;
/// The codes that concern retries and the way to the execution listener.
const CODES: [&str; 5] = [
    "route-retries",
    "trust-route-retries",
    "refused-streams",
    "hedging",
    "execute-http2",
];

/// A file whose two listeners have the guard, and need it for `retry_on: 5xx`.
fn protected() -> Value {
    let protected = parse_yaml(&insert(RULES, &needing_guard(SHOP), &[]).expect(0, "").out);

    with_routes(protected, |route| {
        if let Some(retry_on) = route.pointer_mut("/route/retry_policy/retry_on") {
            *retry_on = json!("5xx");
        }
    })
}

fn router(bootstrap: &mut Value, listener: usize) -> &mut Value {
    let filters = manager(bootstrap, listener)["http_filters"]
        .as_array_mut()
        .unwrap();

    &mut filters.last_mut().unwrap()["typed_config"]
}

/// Changes each forwarding route of both listeners.
fn with_routes(mut bootstrap: Value, change: impl Fn(&mut Value)) -> Value {
    for listener in [FOR_CLIENTS, FOR_EXECUTIONS] {
        let routes =
            &mut manager(&mut bootstrap, listener)["route_config"]["virtual_hosts"][0]["routes"];
        routes
            .as_array_mut()
            .unwrap()
            .iter_mut()
            .filter(|route| route["route"].is_object())
            .for_each(&change);
    }

    bootstrap
}

/// Lets each route add this header to its requests.
fn with_header(bootstrap: Value, name: &str, value: &str) -> Value {
    with_routes(bootstrap, |route| {
        route["request_headers_to_add"] = json!([{"header": {"key": name, "value": value}}])
    })
}

/// Gives the service's cluster these protocol options. It stays on HTTP/1.1 unless they name a
/// protocol.
fn with_cluster_options(mut bootstrap: Value, options: &Value) -> Value {
    let mut options = options.clone();
    if options["explicit_http_config"].is_null() {
        options["explicit_http_config"] = json!({"http_protocol_options": {}});
    }

    let service = &mut bootstrap["static_resources"]["clusters"][0];
    service["typed_extension_protocol_options"] =
        json!({"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": options});

    bootstrap
}

/// Asserts the distinct findings with one of [`CODES`]. Each is written as `SEVERITY CODE: a part
/// of its message`.
#[track_caller]
fn assert_findings(bootstrap: &Value, expected: &[&str]) {
    let scratch = Scratch::new();
    let report = run(&[
        "--json",
        "validate",
        &scratch.put("envoy.json", &format!("{bootstrap:#}")),
    ])
    .json();

    let mut found = Vec::new();
    let lists = ["findings", "notes"].map(|list| report["files"][0][list].as_array().unwrap());
    for finding in lists.into_iter().flatten() {
        let [severity, code, message] =
            ["severity", "code", "message"].map(|field| finding[field].as_str().unwrap());
        let entry = (format!("{severity} {code}"), message);

        if CODES.contains(&code) && !found.contains(&entry) {
            found.push(entry);
        }
    }

    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for wanted in expected {
        let (kind, words) = wanted.split_once(": ").unwrap();
        assert!(
            found
                .iter()
                .any(|(own, message)| own == kind && message.contains(words)),
            "{wanted}\n{found:#?}"
        );
    }
}

#[test]
fn retries_that_the_guard_covers_are_not_reported() {
    let cluster_policy = json!({"retry_policy": {"retry_on": "reset"}});

    assert_findings(&protected(), &[]);
    assert_findings(&with_header(protected(), "x-envoy-retry-on", "reset"), &[]);
    assert_findings(&with_cluster_options(protected(), &cluster_policy), &[]);
}

#[test]
fn a_shared_connection_and_a_retry_header_without_the_guard_are_reported() {
    let shared = "warning execute-http2: the running requests of all other callers";
    assert_findings(&parse_yaml(UNGUARDED), &[shared]);

    let asking = with_header(parse_yaml(UNGUARDED), "X-Envoy-Retry-On", "5xx");
    assert_findings(
        &asking,
        &[
            shared,
            "error route-retries: the header X-Envoy-Retry-On: 5xx may send",
        ],
    );
}

#[test]
fn a_guard_that_is_incomplete_or_edited_in_either_listener_counts_as_none() {
    let unguarded = ["error route-retries: retry_on: 5xx may send a request again"];

    // Beside the two upstream filters, the guard needs one HTTP filter in each listener.
    for (listener, needed_filter) in [
        (FOR_CLIENTS, "idempotency_retry_report"),
        (FOR_EXECUTIONS, "idempotency_claimed"),
    ] {
        let mut without_byte_counter = protected();
        router(&mut without_byte_counter, listener)["upstream_http_filters"]
            .as_array_mut()
            .unwrap()
            .remove(0);
        assert_findings(&without_byte_counter, &unguarded);

        let mut edited = protected();
        let script = &mut router(&mut edited, listener)["upstream_http_filters"][1];
        *script = parse_yaml(&edit(&script.to_string(), "sent == ", "sent ~= "));
        assert_findings(&edited, &unguarded);

        let mut incomplete = protected();
        manager(&mut incomplete, listener)["http_filters"]
            .as_array_mut()
            .unwrap()
            .retain(|filter| filter["name"] != needed_filter);
        assert_findings(&incomplete, &unguarded);
    }
}

#[test]
fn retries_that_the_guard_does_not_cover_are_reported_with_the_reason() {
    let limited = with_header(protected(), "x-envoy-upstream-rq-per-try-timeout-ms", "100");
    let limit_warning =
        "warning route-retries: x-envoy-upstream-rq-per-try-timeout-ms gives up on an attempt";
    assert_findings(
        &limited,
        &[
            "error route-retries: because each try has a time limit",
            limit_warning,
        ],
    );
}

#[test]
fn the_guard_does_not_cover_a_route_that_hedges() {
    let hedged = with_header(protected(), "x-envoy-hedge-on-per-try-timeout", "true");
    assert_findings(
        &hedged,
        &[
            "error route-retries: because the route hedges",
            "error hedging: a second request",
        ],
    );
}

#[test]
fn the_guard_does_not_cover_a_route_that_disables_it() {
    let disabled = with_routes(protected(), |route| {
        route["typed_per_filter_config"] = json!({"idempotency_retry_guard": {"disabled": true}});
    });
    assert_findings(
        &disabled,
        &["error route-retries: because the route has settings for the guard's filters"],
    );
}

#[test]
fn the_guard_does_not_cover_a_cluster_with_other_upstream_filters() {
    let own_filters = json!({"http_filters": [{"name": "envoy.filters.http.upstream_codec"}]});
    let replaced = with_cluster_options(protected(), &own_filters);
    assert_findings(
        &replaced,
        &["error route-retries: because the route's cluster has http_filters"],
    );

    // A cluster's filters replace the router's, which is harmless if they are the guard.
    let guard_in_cluster =
        json!({"http_filters": router(&mut protected(), FOR_CLIENTS)["upstream_http_filters"]});
    assert_findings(&with_cluster_options(protected(), &guard_in_cluster), &[]);
}

#[test]
fn the_guard_does_not_cover_a_chain_with_two_idempotency_filters() {
    let mut two_filters = protected();
    let filters = manager(&mut two_filters, FOR_CLIENTS)["http_filters"]
        .as_array_mut()
        .unwrap();
    let position = filters
        .iter()
        .position(|filter| filter["name"] == "idempotency")
        .unwrap();
    filters.insert(position, filters[position].clone());
    assert_findings(
        &two_filters,
        &["error route-retries: because the chain has a second idempotency filter"],
    );
}

/// A refused HTTP/2 stream has not run. The mark `only_safe_resets` lets its retry pass the guard,
/// which is right only if the route retries no other reset.
#[test]
fn only_a_route_with_safe_resets_may_tell_the_guard_to_pass_a_refused_stream() {
    let http2 = with_cluster_options(
        protected(),
        &json!({"explicit_http_config": {"http2_protocol_options": {}}}),
    );
    let retry_refused =
        |route: &mut Value| route["route"]["retry_policy"]["retry_on"] = json!("refused-stream");
    let mark = |route: &mut Value| {
        route["metadata"] =
            json!({"filter_metadata": {"idempotency_retry_guard": {"only_safe_resets": true}}});
    };

    // With `retry_on: 5xx`, the mark would be wrong, and its lack is only a note.
    assert_findings(
        &http2,
        &["note refused-streams: blocked, although nothing ran"],
    );
    assert_findings(
        &with_routes(http2.clone(), mark),
        &["error route-retries: says only_safe_resets"],
    );

    // With `retry_on: refused-stream`, the mark is right, and its lack is a warning.
    let safe = with_routes(http2, retry_refused);
    assert_findings(
        &safe,
        &["warning refused-streams: blocked, although nothing ran"],
    );
    assert_findings(&with_routes(safe, mark), &[]);
}
