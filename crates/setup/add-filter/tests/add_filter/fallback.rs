//! A route falls back to inline execution unless each of its settings is known to work the same in
//! the execution listener. The user may vouch for an unknown setting by its name (`--vouch-for`),
//! but not for one that is known to be lost.

use idempotency_add_filter::{Error, Inserted};
use serde_json::{Value, json};

use crate::harness::{
    FOR_CLIENTS, FOR_EXECUTIONS, detached, first_route, http1, manager, protect, protect_vouching,
    routes, shop,
};

/// A shop whose cluster has an unknown setting, `lb_subset_config`.
fn with_subsets() -> Value {
    shop(
        &json!({}),
        &json!({"lb_subset_config": {"fallback_policy": "ANY_ENDPOINT"}}),
    )
}

/// Whether the execution listener has a route.
fn is_detached(inserted: &Inserted) -> bool {
    !routes(inserted, FOR_EXECUTIONS).is_empty()
}

fn has_warning(inserted: &Inserted, text: &str) -> bool {
    inserted
        .warnings
        .iter()
        .any(|warning| warning.message.contains(text))
}

#[test]
fn an_unknown_field_makes_its_route_inline_and_the_warning_has_the_cause_and_the_price() {
    let inserted = protect(&with_subsets(), detached()).unwrap();

    assert!(!is_detached(&inserted));
    assert!(has_warning(
        &inserted,
        "this route runs inline because of `lb_subset_config`. If a client disconnects, Envoy cancels its request, and a retry gets 424"
    ));
}

#[test]
fn the_warning_says_that_an_inline_route_does_not_wait_for_the_service() {
    let mut waiting = detached();
    waiting["wait_for_service"] = json!("1s");

    for (rule, is_mentioned) in [(waiting, true), (detached(), false)] {
        let inserted = protect(&with_subsets(), rule).unwrap();
        assert_eq!(has_warning(&inserted, "wait_for_service"), is_mentioned);
    }
}

#[test]
fn a_user_vouches_for_one_unknown_thing_by_its_name() {
    let mut bootstrap = with_subsets();
    let filters = manager(&mut bootstrap, FOR_CLIENTS)["http_filters"]
        .as_array_mut()
        .unwrap();
    filters.insert(
        0,
        json!({"name": "audit", "typed_config": {"@type": "example.Audit"}}),
    );

    // The filter `audit` and the cluster's setting are both unknown, so one name is not enough.
    for names in [["audit"], ["lb_subset_config"]] {
        assert!(!is_detached(
            &protect_vouching(&bootstrap, detached(), &names).unwrap()
        ));
    }

    let inserted =
        protect_vouching(&bootstrap, detached(), &["audit", "lb_subset_config"]).unwrap();
    assert!(is_detached(&inserted));
    assert!(
        !has_warning(&inserted, "[execute-context]"),
        "{:?}",
        inserted.warnings
    );
}

#[test]
fn vouching_has_no_effect_on_a_setting_that_is_known_to_be_lost() {
    let mut bootstrap = shop(&json!({}), &http1());

    // With a `ttl`, Envoy generates the cookie, which is known to be lost.
    first_route(&mut bootstrap, FOR_CLIENTS)["route"]["hash_policy"] =
        json!([{"cookie": {"name": "host", "ttl": "0s"}}]);

    let inserted = protect_vouching(&bootstrap, detached(), &["ttl", "hash_policy"]).unwrap();

    assert!(!is_detached(&inserted));
    assert!(has_warning(&inserted, "--vouch-for ttl has no effect"));
}

#[test]
fn a_rule_that_releases_an_unknown_outcome_falls_back_only_if_the_user_allows_it() {
    let mut rule = detached();
    rule["on_unknown"] = json!("release");

    let Err(Error::Refused(refusals)) = protect(&with_subsets(), rule.clone()) else {
        panic!("a retry would run a cancelled request again");
    };
    assert!(refusals[0].message.contains("--vouch-for 'rule:payments'"));

    let inserted = protect_vouching(&with_subsets(), rule, &["rule:payments"]).unwrap();
    assert!(!is_detached(&inserted));
    assert!(has_warning(&inserted, "a retry runs again"));
}

#[test]
fn a_route_that_falls_back_loses_the_retry_of_a_reset_over_http2_as_under_an_inline_rule() {
    let cluster = json!({"http2_protocol_options": {}, "lb_subset_config": {"fallback_policy": "ANY_ENDPOINT"}});
    let bootstrap = shop(&json!({"retry_on": "5xx"}), &cluster);

    let fallen_back = protect(&bootstrap, detached()).unwrap();

    assert_eq!(
        routes(&fallen_back, FOR_CLIENTS),
        routes(&protect(&bootstrap, json!({})).unwrap(), FOR_CLIENTS)
    );
}

/// A shop whose first route takes only PUT, behind a script that makes a POST of it and keeps the
/// route.
fn with_method_override() -> Value {
    let mut bootstrap = shop(&json!({}), &http1());
    let by_method = json!([{"name": ":method", "string_match": {"exact": "PUT"}}]);
    first_route(&mut bootstrap, FOR_CLIENTS)["match"]["headers"] = by_method;

    let script = "function envoy_on_request(h) h:headers():replace(':METHOD', 'POST') end";
    first_route(&mut bootstrap, FOR_CLIENTS)["typed_per_filter_config"] = json!({"override": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.LuaPerRoute",
        "source_code": {"inline_string": script},
    }});

    let lua = json!({"name": "override", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
        "clear_route_cache": false,
    }});
    manager(&mut bootstrap, FOR_CLIENTS)["http_filters"]
        .as_array_mut()
        .unwrap()
        .insert(0, lua);

    bootstrap
}

/// The route for PUT gets covered requests, since the script makes a POST of them. It would run
/// inline, which a rule with `on_unknown: release` forbids, unless the user vouches for the script.
#[test]
fn no_route_runs_inline_unnoticed_behind_a_script_that_changes_what_a_rule_matches() {
    let mut rule = detached();
    rule["on_unknown"] = json!("release");

    let refused = protect(&with_method_override(), rule.clone());
    assert!(matches!(refused, Err(Error::Refused(_))), "{refused:?}");

    let inserted = protect_vouching(&with_method_override(), rule, &["override"]).unwrap();
    assert!(is_detached(&inserted));
}

/// The execution listener logs a detached request, so the listener for clients usually skips its
/// own line. This log selects delayed requests (`DI`), and only the listener with the fault filter
/// sees the delay.
#[test]
fn a_log_with_a_filter_keeps_its_own_line_behind_a_fault() {
    let mut bootstrap = shop(&json!({}), &http1());
    manager(&mut bootstrap, FOR_CLIENTS)["access_log"] = json!([{
        "filter": {"response_flag_filter": {"flags": ["DI"]}},
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog",
            "log_format": {"json_format": {"flags": "%RESPONSE_FLAGS%"}},
        },
    }]);

    // The condition that skips the line reads `idempotency_executed`.
    let skips_line = |bootstrap: &Value| {
        protect(bootstrap, detached())
            .unwrap()
            .text
            .contains("idempotency_executed")
    };
    assert!(skips_line(&bootstrap));

    let filters = manager(&mut bootstrap, FOR_CLIENTS)["http_filters"]
        .as_array_mut()
        .unwrap();
    filters.insert(0, json!({"name": "envoy.filters.http.fault"}));
    assert!(!skips_line(&bootstrap));
}

#[test]
fn a_new_field_of_a_message_that_chooses_a_host_is_unknown() {
    let balancer = |config: Value| {
        let policy = json!({"typed_extension_config": {"name": "own", "typed_config": config}});
        shop(
            &json!({}),
            &json!({"load_balancing_policy": {"policies": [policy]}}),
        )
    };
    let with_retries = |policy: Value| shop(&policy, &http1());
    let with_cluster = |fields: Value| shop(&json!({}), &fields);
    let own = json!({"name": "own", "typed_config": {"@type": "example.Own"}});

    // Each row has a bootstrap with one unknown setting, and the name that vouches for it.
    for (bootstrap, name) in [
        (
            with_retries(json!({"refresh_cluster_on_retry": true})),
            "refresh_cluster_on_retry",
        ),
        (with_retries(json!({"retry_host_predicate": [own]})), "own"),
        (with_cluster(json!({"common_lb_config": {"new": 1}})), "new"),
        (with_cluster(json!({"cluster_type": own})), "cluster_type"),
        (
            balancer(json!({"@type": "v3.RoundRobin", "new": 1})),
            "load_balancing_policy",
        ),
        (
            balancer(json!({"@type": "v3.OverrideHost"})),
            "load_balancing_policy",
        ),
    ] {
        let unvouched = protect(&bootstrap, detached()).unwrap();
        let vouched = protect_vouching(&bootstrap, detached(), &[name]).unwrap();

        assert!(!is_detached(&unvouched), "{name}");
        assert!(is_detached(&vouched), "{name}");
    }
}
