//! Which clusters get the mark that forbids probes.

use idempotency_add_filter::Inserted;
use serde_json::{Value, json};

use crate::harness::{FOR_CLIENTS, detached, host, http1, protect, shop};

#[test]
fn a_cluster_is_marked_if_no_options_can_reach_it() {
    let only_posts = route("/payments/", &exact("POST"));
    let unsafe_methods = json!({"string_match": {"safe_regex": {"regex": "POST|PUT"}}});
    let all_but_options = json!({"string_match": {"exact": "OPTIONS"}, "invert_match": true});
    let everything = json!({"match": {"prefix": "/"}, "route": {"cluster": "shop"}});
    let to_any_cluster = json!({"match": {"prefix": "/any"}, "route": {"cluster_header": "x-to"}});
    let elsewhere = json!({"match": {"prefix": "/"}, "route": {"cluster": "site"}});

    let rows = [
        (json!([only_posts]), true),
        (json!([route("/", &unsafe_methods)]), true),
        (json!([route("/", &all_but_options)]), true),
        (json!([route("/", &json!({"prefix_match": "PO"}))]), true),
        (json!([only_posts, route("/health", &exact("GET"))]), true),
        (json!([only_posts, elsewhere]), true),
        (json!([answer_options("/"), everything]), true),
        (json!([everything]), false),
        (json!([only_posts, everything]), false),
        (json!([only_posts, route("/", &exact("OPTIONS"))]), false),
        (json!([answer_options("/payments/"), everything]), false),
        (json!([only_posts, to_any_cluster]), false),
    ];

    for (routes, is_marked) in rows {
        let inserted = protect(&shop_with(&routes), waiting()).unwrap();

        let expected = json!(is_marked.then(|| json!({"idempotency_probe": {"skip": true}})));
        assert_eq!(metadata_of(&inserted, 0), expected, "{routes}");
        assert_eq!(metadata_of(&inserted, 1), Value::Null, "{routes}");
        let mut changes = inserted.changes.iter();
        let is_reported = changes.any(|change| change.message.contains("probing"));
        assert_eq!(is_reported, is_marked, "{routes}");
    }
}

#[test]
fn a_cluster_that_nobody_waits_for_is_not_marked() {
    let inserted = protect(&shop_with_posts(), detached()).unwrap();

    assert_eq!(metadata_of(&inserted, 0), Value::Null);
}

#[test]
fn the_users_metadata_stays_and_their_own_mark_wins() {
    let own_mark = json!({"idempotency_probe": {"skip": false}});
    let both = json!({"team": {"name": "shop"}, "idempotency_probe": {"skip": true}});

    for (written, expected) in [
        (&own_mark, &own_mark),
        (&json!({"team": {"name": "shop"}}), &both),
    ] {
        let mut source = shop_with_posts();
        source["static_resources"]["clusters"][0]["metadata"] = json!({"filter_metadata": written});

        let inserted = protect(&source, waiting()).unwrap();

        assert_eq!(metadata_of(&inserted, 0), *expected);
    }
}

#[test]
fn a_cluster_from_a_control_plane_gets_a_warning_with_the_mark() {
    let mut source = shop_with_posts();
    source["static_resources"]["clusters"][0]["name"] = json!("control-plane");
    source["dynamic_resources"] = json!({"cds_config": {"ads": {}}});

    let warnings = protect(&source, waiting()).unwrap().warnings;

    let mark = "{ idempotency_probe: { skip: true } }";
    let has_mark = warnings
        .iter()
        .any(|warning| warning.message.contains(mark));
    assert!(has_mark, "{warnings:?}");
}

fn waiting() -> Value {
    let mut rule = detached();
    rule["wait_for_service"] = json!("10s");
    rule
}

fn exact(method: &str) -> Value {
    json!({"string_match": {"exact": method}})
}

/// A route to the cluster `shop`, with this condition on the method.
fn route(prefix: &str, condition: &Value) -> Value {
    let mut header = condition.clone();
    header["name"] = json!(":method");
    json!({"match": {"prefix": prefix, "headers": [header]}, "route": {"cluster": "shop"}})
}

fn answer_options(prefix: &str) -> Value {
    json!({"match": route(prefix, &exact("OPTIONS"))["match"], "direct_response": {"status": 204}})
}

/// A bootstrap with these routes, and the clusters `shop` and `site`.
fn shop_with(routes: &Value) -> Value {
    let mut source = shop(&json!({}), &http1());
    host(&mut source, FOR_CLIENTS)["routes"] = routes.clone();

    let clusters = source["static_resources"]["clusters"].as_array_mut();
    clusters.unwrap().push(json!({"name": "site"}));
    source
}

fn shop_with_posts() -> Value {
    shop_with(&json!([route("/", &exact("POST"))]))
}

fn metadata_of(inserted: &Inserted, cluster: usize) -> Value {
    let bootstrap: Value = serde_json::from_str(&inserted.text).unwrap();
    bootstrap["static_resources"]["clusters"][cluster]["metadata"]["filter_metadata"].clone()
}
