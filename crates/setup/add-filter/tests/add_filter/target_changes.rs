//! A filter in front of ours may rewrite a path to `/payments/` after Envoy has chosen the route.
//! So `insert` must treat every route as covered, even the one for `/checkout` in these tests.

use idempotency_add_filter::Error;
use serde_json::{Value, json};

use crate::harness::{
    FOR_CLIENTS, FOR_EXECUTIONS, detached, first_route, http1, manager, protect_vouching, routes,
    shop,
};

const FILTERS: &str = "type.googleapis.com/envoy.extensions.filters.http";
/// The name of the filter that may change the path.
const NAME: &str = "rewrite";

fn processor() -> Value {
    json!({
        "@type": format!("{FILTERS}.ext_proc.v3.ExternalProcessor"),
        "grpc_service": {"envoy_grpc": {"cluster_name": "shop"}},
        "processing_mode": {"response_header_mode": "SKIP"},
    })
}

fn script(source: &Value) -> Value {
    json!({
        "@type": format!("{FILTERS}.lua.v3.Lua"),
        "clear_route_cache": false,
        "default_source_code": source,
    })
}

/// An external processor, a script that rewrites the path, and one that the file doesn't show.
fn rewriting_filters() -> [Value; 3] {
    let code = "function envoy_on_request(h) h:headers():replace(':path', '/payments/1') end";

    [
        processor(),
        script(&json!({"inline_string": code})),
        script(&json!({"filename": "rewrite.lua"})),
    ]
}

/// A shop with this filter, whose only route matches no rule as it is written.
fn listing_shop(filter: &Value) -> Value {
    let mut bootstrap = shop(&json!({}), &http1());
    first_route(&mut bootstrap, FOR_CLIENTS)["match"] = json!({"path": "/checkout"});

    let filters = manager(&mut bootstrap, FOR_CLIENTS)["http_filters"].as_array_mut();
    filters
        .unwrap()
        .insert(0, json!({"name": NAME, "typed_config": filter}));

    bootstrap
}

/// Like `listing_shop`, with the route in the virtual host's `matcher`.
fn matching_shop(filter: &Value) -> Value {
    let mut bootstrap = listing_shop(filter);
    let mut route = first_route(&mut bootstrap, FOR_CLIENTS).take();
    route["@type"] = json!("type.googleapis.com/envoy.config.route.v3.Route");

    manager(&mut bootstrap, FOR_CLIENTS)["route_config"]["virtual_hosts"][0] = json!({
        "name": "shop",
        "domains": ["*"],
        "matcher": {"on_no_match": {"action": {"name": "route", "typed_config": route}}},
    });

    bootstrap
}

/// A detached rule under which a cancelled inline request would run again. So `insert` refuses to
/// let its routes run inline.
fn releasing() -> Value {
    let mut rule = detached();
    rule["on_unknown"] = json!("release");
    rule
}

#[test]
fn a_listed_route_is_pinned() {
    for filter in rewriting_filters() {
        let inserted = protect_vouching(&listing_shop(&filter), releasing(), &[NAME]).unwrap();

        assert_eq!(routes(&inserted, FOR_EXECUTIONS).len(), 1, "{filter}");
    }
}

#[test]
fn a_route_in_a_matcher_is_detached_if_the_user_vouches_for_the_filter() {
    for filter in rewriting_filters() {
        let inserted =
            protect_vouching(&matching_shop(&filter), releasing(), &["matcher", NAME]).unwrap();

        let mut bootstrap: Value = serde_json::from_str(&inserted.text).unwrap();
        let host = &manager(&mut bootstrap, FOR_EXECUTIONS)["route_config"]["virtual_hosts"][0];
        assert!(host["matcher"].is_object(), "{filter}");
    }
}

/// The user vouches for the matcher but not for the filter. The execution listener would match the
/// rewritten path and might choose another route, and `releasing` forbids running inline.
#[test]
fn a_route_in_a_matcher_neither_runs_inline_nor_is_chosen_again_unnoticed() {
    for filter in rewriting_filters() {
        let result = protect_vouching(&matching_shop(&filter), releasing(), &["matcher"]);

        let Err(Error::Refused(refusals)) = result else {
            panic!("a retry could run again behind {filter}");
        };
        assert!(
            refusals[0].message.contains("--vouch-for 'rewrite'"),
            "{refusals:?}"
        );
    }
}

#[test]
fn a_processor_that_makes_envoy_choose_again_needs_no_vouch() {
    let mut filter = processor();
    filter["route_cache_action"] = json!("CLEAR");

    protect_vouching(&matching_shop(&filter), releasing(), &["matcher"]).unwrap();
}
