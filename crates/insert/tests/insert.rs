//! What `insert` does to the routes of a user's bootstrap. The tests of the CLI run the results in Envoy.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

use envoy_config::snippet::Entries;
use idempotency_insert::{Error, Inserted, Insertion, insert};
use idempotency_manifest::File;
use serde_json::{Value, json};

const SAFE_CONDITIONS: &str = "connect-failure,refused-stream,reset-before-request";

/// A bootstrap with one route, which has this retry policy, to a cluster with these further fields.
fn shop(retry_policy: &Value, cluster_fields: &Value) -> Value {
    let route = json!({"match": {"prefix": "/"}, "route": {"cluster": "shop", "retry_policy": retry_policy}});
    let manager = json!({
        "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "shop",
        "route_config": {"virtual_hosts": [{"name": "shop", "domains": ["*"], "routes": [route]}]},
        "http_filters": [{"name": "envoy.filters.http.router"}],
    });
    let listener = json!({
        "name": "ingress",
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": 10000}},
        "filter_chains": [{"filters": [{"name": "manager", "typed_config": manager}]}],
    });

    let mut cluster = cluster_fields.clone();
    cluster["name"] = json!("shop");
    cluster["load_assignment"] = json!({"cluster_name": "shop", "endpoints": []});
    json!({"static_resources": {"listeners": [listener], "clusters": [cluster]}})
}

fn http1() -> Value {
    json!({})
}

fn http2() -> Value {
    json!({"http2_protocol_options": {}})
}

/// Adds a rule for `/payments/` with these further settings.
fn protect(bootstrap: &Value, mut rule: Value) -> Result<Inserted, Error> {
    rule["name"] = json!("payments");
    rule["match"] = json!({"path": {"prefix": "/payments/"}});
    rule["scope"] = json!("shared");
    let mut plugin = json!({"store": {"shared_data": {}}, "rules": [rule]});
    if plugin["rules"][0]["execution"] == "detached" {
        plugin["execute_cluster"] = json!("idempotency-execute");
    }

    let json = plugin.to_string();
    let config = idempotency::config::load(json.as_bytes()).unwrap();
    let filter = Entries {
        config: &config,
        json: &json,
        is_native: false,
        module: "idempotency.wasm",
        skips_uncovered: false,
    };
    let file = File {
        name: "envoy.json".to_owned(),
        bytes: format!("{bootstrap:#}").into_bytes(),
    };

    insert(
        &file,
        &Insertion {
            filter,
            store: None,
            listeners: &[],
        },
    )
}

/// The routes of the listener for clients, which is the first, or of the execution listener.
fn routes(inserted: &Inserted, listener: usize) -> Vec<Value> {
    let bootstrap: Value = serde_json::from_str(&inserted.text).unwrap();
    let manager =
        &bootstrap["static_resources"]["listeners"][listener]["filter_chains"][0]["filters"][0];

    manager["typed_config"]["route_config"]["virtual_hosts"][0]["routes"]
        .as_array()
        .unwrap()
        .clone()
}

fn has_only_safe_resets(route: &Value) -> bool {
    route["metadata"]["filter_metadata"]["idempotency_retry_guard"]["only_safe_resets"] == true
}

#[test]
fn a_route_whose_retries_the_guard_covers_stays_as_it_is() {
    let policy = json!({"retry_on": "5xx"});

    let inserted = protect(&shop(&policy, &http1()), json!({})).unwrap();

    let expected =
        json!({"match": {"prefix": "/"}, "route": {"cluster": "shop", "retry_policy": policy}});
    assert_eq!(routes(&inserted, 0), [expected]);
    assert!(inserted.text.contains("upstream_http_filters"));
}

#[test]
fn a_limit_for_each_try_splits_the_route_of_an_enforced_rule_only() {
    let policy = json!({"retry_on": "5xx", "per_try_timeout": "1s"});
    let bootstrap = shop(&policy, &http1());

    let enforced = routes(&protect(&bootstrap, json!({})).unwrap(), 0);
    assert_eq!(
        enforced[0]["route"]["retry_policy"],
        json!({"num_retries": 0})
    );
    assert_eq!(enforced[1]["route"]["retry_policy"], policy);

    let shadow = routes(&protect(&bootstrap, json!({"mode": "shadow"})).unwrap(), 0);
    assert_eq!(shadow, enforced[1..]);
}

#[test]
fn a_route_that_retries_refused_streams_is_marked_only_if_it_has_http2() {
    let policy = json!({"retry_on": "refused-stream"});

    for (cluster, is_marked) in [(http1(), false), (http2(), true)] {
        let routes = routes(&protect(&shop(&policy, &cluster), json!({})).unwrap(), 0);

        assert_eq!(
            (routes.len(), has_only_safe_resets(&routes[0])),
            (1, is_marked)
        );
    }
}

#[test]
fn only_covered_requests_lose_the_retry_of_a_reset_over_http2() {
    let bootstrap = shop(&json!({"retry_on": "5xx", "num_retries": 3}), &http2());
    let narrowed = json!({"retry_on": SAFE_CONDITIONS, "num_retries": 3});

    let inline = routes(&protect(&bootstrap, json!({})).unwrap(), 0);
    assert_eq!(inline[0]["route"]["retry_policy"], narrowed);
    assert_eq!(
        inline[0]["match"]["headers"][1]["string_match"]["prefix"],
        "/payments/"
    );
    assert!(has_only_safe_resets(&inline[0]) && !has_only_safe_resets(&inline[1]));

    let detached = protect(
        &bootstrap,
        json!({"execution": "detached", "execute_timeout": "60s"}),
    )
    .unwrap();
    assert_eq!(routes(&detached, 0), inline[1..]);
    assert_eq!(routes(&detached, 1)[0]["route"]["retry_policy"], narrowed);
}

#[test]
fn a_file_that_has_the_filter_is_refused() {
    let inserted = protect(&shop(&json!({}), &http1()), json!({})).unwrap();

    let again = protect(&serde_json::from_str(&inserted.text).unwrap(), json!({}));

    let Err(Error::Refused(diagnostics)) = again else {
        panic!("{again:?}");
    };
    assert!(
        diagnostics[0]
            .message
            .contains("has the idempotency filter already")
    );
}
