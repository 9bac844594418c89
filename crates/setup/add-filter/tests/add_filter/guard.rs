//! Where `insert` leaves the retry guard out, and that `validate` finds an edit which needs it.
//!
//! The guard is a Lua filter that keeps Envoy's own retries from sending a claimed request twice. A
//! pinned route is a detached one, which has a copy in the execution listener.

use idempotency_check::Code;
use serde_json::{Value, json};

use crate::harness::{
    FOR_CLIENTS, FOR_EXECUTIONS, detached, findings_in, first_route, guards, host, http1, manager,
    protect, protect_vouching, routes, shop,
};

/// The conditions for a retry under which the service has not run the request.
const SAFE_CONDITIONS: &str = "connect-failure,refused-stream,reset-before-request";

/// Changes the listener with this index, or the whole bootstrap.
type Edit = fn(&mut Value, usize);

/// Edits after which a route's own policy no longer says alone what Envoy retries.
const NEEDING_GUARD: [Edit; 7] = [
    |file, listener| first_route(file, listener)["request_headers_to_add"] = retry_on_header(),
    |file, listener| {
        host(file, listener)["requestHeadersToRemove"] = json!(["X-ENVOY-MAX-RETRIES"])
    },
    |file, listener| {
        manager(file, listener)["route_config"]["request_headers_to_add"] = retry_on_header()
    },
    |file, listener| {
        let cluster =
            json!({"name": "shop", "weight": 1, "request_headers_to_add": retry_on_header()});
        first_route(file, listener)["route"] =
            json!({"weighted_clusters": {"clusters": [cluster]}});
    },
    // A covered request can reach this route too, with a path such as /static/../payments.
    |file, listener| {
        let route = json!({"match": {"prefix": "/static"}, "route": {"cluster": "shop"}, "request_headers_to_add": retry_on_header()});
        host(file, listener)["routes"]
            .as_array_mut()
            .unwrap()
            .insert(0, route);
    },
    |file, _| {
        const OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
        file["static_resources"]["clusters"][0]["typed_extension_protocol_options"] = json!({OPTIONS: {
            "@type": format!("type.googleapis.com/{OPTIONS}"),
            "explicit_http_config": {"http_protocol_options": {}},
            "retry_policy": {"retry_on": "5xx"},
        }});
    },
    // This renames the `x-envoy-` headers that control retries.
    |file, _| file["header_prefix"] = json!("x-edge"),
];

/// Headers to add, which ask Envoy's router to retry after a 5xx.
fn retry_on_header() -> Value {
    json!([{"header": {"key": "X-Envoy-Retry-On", "value": "5xx"}}])
}

fn retrying_shop() -> Value {
    shop(&json!({"retry_on": "5xx"}), &http1())
}

/// Whether `validate` reports unsafe retries after this edit of a protected file without guards.
fn is_reported(edit: impl FnOnce(&mut Value)) -> bool {
    let inserted = protect(&retrying_shop(), detached()).unwrap();
    let mut bootstrap: Value = serde_json::from_str(&inserted.text).unwrap();
    edit(&mut bootstrap);

    findings_in(&bootstrap)
        .iter()
        .any(|finding| finding.code == Code::RouteRetries)
}

#[test]
fn only_a_route_that_runs_inline_gives_the_listener_for_clients_a_guard() {
    let mut source = retrying_shop();
    assert_eq!(
        guards(&protect(&source, detached()).unwrap()),
        [false, false]
    );

    // The execution listener lacks the client's protocol, so this header makes the route inline.
    let header = json!({"header": {"key": "x-protocol", "value": "%PROTOCOL%"}});
    first_route(&mut source, FOR_CLIENTS)["request_headers_to_add"] = json!([header]);
    assert_eq!(
        guards(&protect(&source, detached()).unwrap()),
        [true, false]
    );
}

#[test]
fn any_setting_that_can_affect_retries_keeps_the_guard_in_both_listeners() {
    // The file doesn't show what these do: a cluster that it lacks, and an unknown field.
    let unseen: [Edit; 2] = [
        |file, _| first_route(file, FOR_CLIENTS)["route"]["cluster"] = json!("elsewhere"),
        |file, _| first_route(file, FOR_CLIENTS)["route"]["new_field"] = json!(true),
    ];

    for (index, edit) in NEEDING_GUARD.into_iter().chain(unseen).enumerate() {
        let mut source = retrying_shop();
        edit(&mut source, FOR_CLIENTS);

        // Vouching keeps the route detached.
        let vouched = ["retry_policy", "elsewhere", "new_field"];
        let inserted = protect_vouching(&source, detached(), &vouched).unwrap();
        assert_eq!(guards(&inserted), [true, true], "edit {index}");
    }
}

#[test]
fn a_rule_that_trusts_route_retries_keeps_the_guard_in_both_listeners() {
    let mut trusting = detached();
    trusting["trust_route_retries"] = json!(true);
    assert_eq!(
        guards(&protect(&retrying_shop(), trusting).unwrap()),
        [true, true]
    );
}

#[test]
fn validate_finds_a_later_edit_that_needs_the_guard() {
    let script_before_router: Edit = |file, listener| {
        let filters = manager(file, listener)["http_filters"]
            .as_array_mut()
            .unwrap();
        filters.insert(filters.len() - 1, json!({"name": "envoy.filters.http.lua"}));
    };

    assert!(!is_reported(|_| {}));
    for (index, edit) in NEEDING_GUARD
        .into_iter()
        .chain([script_before_router])
        .enumerate()
    {
        for listener in [FOR_CLIENTS, FOR_EXECUTIONS] {
            assert!(
                is_reported(|file| edit(file, listener)),
                "edit {index} in listener {listener}"
            );
        }
    }
}

#[test]
fn validate_finds_unsafe_retries_on_the_copy_of_a_route() {
    assert!(is_reported(
        |file| first_route(file, FOR_EXECUTIONS)["route"]["retry_policy"]["retry_on"] =
            json!("5xx")
    ));
}

/// The filter `idempotency_once` denies a claimed inline request its retries.
#[test]
fn validate_finds_a_host_that_disables_the_limit_of_one_attempt() {
    assert!(is_reported(
        |file| host(file, FOR_CLIENTS)["typed_per_filter_config"] =
            json!({"idempotency_once": {"disabled": true}})
    ));
}

#[test]
fn validate_finds_an_early_header_mutation_that_asks_for_retries() {
    assert!(is_reported(|file| {
        let early = &mut manager(file, FOR_EXECUTIONS)["early_header_mutation_extensions"][0];
        early["typed_config"]["mutations"] = json!([{"append": retry_on_header()[0]}]);
    }));
}

#[test]
fn validate_finds_a_renamed_filter_state_for_claimed_requests() {
    assert!(is_reported(|file| {
        let other_state = file.to_string().replace("idempotency.claimed", "claimed");
        *file = serde_json::from_str(&other_state).unwrap();
    }));
}

#[test]
fn a_pinned_route_retries_only_the_safe_part_of_its_policy() {
    // Each row has the route's `retry_on`, and that of its copy in the execution listener.
    for (written, pinned) in [
        ("gateway-error", SAFE_CONDITIONS),
        ("retriable-4xx, connect-failure", "connect-failure"),
        ("unavailable", ""),
    ] {
        let source = shop(&json!({"retry_on": written, "num_retries": 4}), &http1());

        let inserted = protect(&source, detached()).unwrap();

        let expected = json!({"retry_on": pinned, "num_retries": 4});
        assert_eq!(
            routes(&inserted, FOR_EXECUTIONS)[0]["route"]["retry_policy"],
            expected
        );
    }
}

#[test]
fn a_pinned_route_keeps_its_safe_retries_without_the_limits_for_a_try() {
    let policy = json!({"retry_on": "5xx", "per_try_timeout": "1s", "perTryIdleTimeout": "1s"});
    let mut source = shop(&policy, &http1());
    first_route(&mut source, FOR_CLIENTS)["route"]["hedge_policy"] =
        json!({"hedge_on_per_try_timeout": true});

    for mode in ["enforce", "shadow"] {
        let mut rule = detached();
        rule["mode"] = json!(mode);

        let inserted = protect(&source, rule).unwrap();

        let pinned = &routes(&inserted, FOR_EXECUTIONS)[0]["route"];
        assert_eq!(pinned["retry_policy"], json!({"retry_on": SAFE_CONDITIONS}));
        assert!(!format!("{:?}", inserted.warnings).contains("[execute-routes]"));
    }
}

#[test]
fn a_pinned_route_with_a_limit_keeps_no_retries_if_a_header_steers_them() {
    let mut source = shop(
        &json!({"retry_on": "5xx", "per_try_timeout": "1s"}),
        &http1(),
    );
    first_route(&mut source, FOR_CLIENTS)["request_headers_to_add"] = retry_on_header();

    let inserted = protect(&source, detached()).unwrap();

    let pinned = &routes(&inserted, FOR_EXECUTIONS)[0]["route"];

    // `retry_on_header()` could widen even a safe policy, so none is left.
    assert_eq!(pinned["retry_policy"]["num_retries"], 0);
}

#[test]
fn a_pinned_route_inherits_nothing_that_copies_a_request_in_any_mode() {
    let mut source = shop(&Value::Null, &http1());
    host(&mut source, FOR_CLIENTS)["retry_policy"] =
        json!({"retry_on": "5xx", "per_try_timeout": "1s"});
    host(&mut source, FOR_CLIENTS)["hedge_policy"] = json!({"hedge_on_per_try_timeout": true});
    manager(&mut source, FOR_CLIENTS)["route_config"]["request_mirror_policies"] =
        json!([{"cluster": "shop"}]);

    for mode in ["enforce", "shadow"] {
        let mut rule = detached();
        rule["mode"] = json!(mode);
        let mut protected = serde_json::from_str(&protect(&source, rule).unwrap().text).unwrap();

        let table = manager(&mut protected, FOR_EXECUTIONS)["route_config"].to_string();
        for word in ["5xx", "per_try", "hedge", "mirror"] {
            assert!(!table.contains(word), "{mode}: {table}");
        }
    }
}
