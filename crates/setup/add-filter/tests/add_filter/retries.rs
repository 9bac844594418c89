//! What `insert` does to routes that would send a covered request twice. Where the retry guard is
//! not enough, it splits the route: a new one for covered requests comes first, and the original
//! second. The guard is a Lua filter that stops Envoy's own retries of a claimed request.

use idempotency_add_filter::Error;
use serde_json::{Value, json};

use crate::harness::{
    FOR_CLIENTS, FOR_EXECUTIONS, detached, first_route, http1, http2, protect, routes, shop,
};

/// The conditions for a retry under which the service has not run the request.
const SAFE_CONDITIONS: &str = "connect-failure,refused-stream,reset-before-request";

/// Whether the route has the mark that tells the guard that it retries no unsafe reset.
fn has_only_safe_resets(route: &Value) -> bool {
    route["metadata"]["filter_metadata"]["idempotency_retry_guard"]["only_safe_resets"] == true
}

#[test]
fn a_route_whose_retries_the_guard_covers_keeps_them_and_is_marked() {
    let policy = json!({"retry_on": "5xx"});

    let inserted = protect(&shop(&policy, &http1()), json!({})).unwrap();

    let metadata = json!({"filter_metadata": {"idempotency_retry_guard": {"guarded": ""}}});
    let expected = json!({"match": {"prefix": "/"}, "route": {"cluster": "shop", "retry_policy": policy}, "metadata": metadata});
    assert_eq!(routes(&inserted, FOR_CLIENTS), [expected]);

    // The guard is an upstream filter.
    assert!(inserted.text.contains("upstream_http_filters"));
}

#[test]
fn a_route_on_which_the_guard_does_not_run_is_not_marked() {
    let policy = json!({"retry_on": "5xx"});
    let mut unseen_cluster = shop(&policy, &http1());
    unseen_cluster["static_resources"]["clusters"][0]["name"] = json!("another");
    let options = json!({"http_filters": [{"name": "envoy.filters.http.upstream_codec"}]});
    let own_filters = json!({"typed_extension_protocol_options": {"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": options}});

    for (source, rule) in [
        (shop(&policy, &own_filters), json!({})),
        (unseen_cluster, json!({})),
        // The router of this file's listener for clients has no guard.
        (shop(&policy, &http1()), detached()),
    ] {
        let inserted = protect(&source, rule).unwrap();

        let routes = json!(routes(&inserted, FOR_CLIENTS)).to_string();
        assert!(!routes.contains("guarded"), "{routes}");
    }
}

#[test]
fn a_limit_for_each_try_splits_the_route_of_an_enforced_rule_only() {
    let policy = json!({"retry_on": "5xx", "per_try_timeout": "1s"});
    let bootstrap = shop(&policy, &http1());

    let enforced = routes(&protect(&bootstrap, json!({})).unwrap(), FOR_CLIENTS);
    // The first copy is for a PUT or DELETE with a key.
    let policies = Vec::from_iter(enforced.iter().map(|route| &route["route"]["retry_policy"]));
    let none = json!({"num_retries": 0});
    assert_eq!(policies, [&none, &none, &policy]);

    let shadow = routes(
        &protect(&bootstrap, json!({"mode": "shadow"})).unwrap(),
        FOR_CLIENTS,
    );

    // Under a shadow rule, only the original route exists.
    assert_eq!(shadow, enforced[2..]);
}

#[test]
fn the_line_on_a_split_says_if_detached_requests_keep_their_safe_retries() {
    // Each row has the conditions, the rule, and whether safe retries remain. `retriable-4xx` has
    // no safe part.
    for (retry_on, rule, is_kept) in [
        ("5xx", detached(), true),
        ("retriable-4xx", detached(), false),
        ("5xx", json!({}), false),
    ] {
        let policy = json!({"retry_on": retry_on, "per_try_timeout": "1s"});

        let inserted = protect(&shop(&policy, &http1()), rule).unwrap();

        let changes = format!("{:?}", inserted.changes);
        assert!(changes.contains("the route is split"), "{changes}");
        assert_eq!(changes.contains("is still retried"), is_kept, "{changes}");

        let copies = routes(&inserted, FOR_EXECUTIONS);
        let has_safe_retries =
            |copy: &Value| copy["route"]["retry_policy"]["retry_on"] == SAFE_CONDITIONS;
        assert_eq!(copies.iter().any(has_safe_retries), is_kept, "{copies:?}");
    }
}

#[test]
fn a_split_gets_a_warning_only_if_uncovered_requests_lose_their_retries() {
    let limited = json!({"retry_on": "5xx", "per_try_timeout": "1s"});

    // Only a route that is split, and is wider than `/payments/`, gets the warning.
    for (prefix, policy, is_warned) in [
        ("/", &limited, true),
        ("/pay", &limited, true),
        ("/payments/cards", &limited, false),
        ("/search", &limited, false),
        ("/", &json!({"retry_on": "5xx"}), false),
    ] {
        let mut bootstrap = shop(policy, &http1());
        first_route(&mut bootstrap, FOR_CLIENTS)["match"]["prefix"] = json!(prefix);

        let warnings = protect(&bootstrap, json!({})).unwrap().warnings;

        let has_warning = format!("{warnings:?}").contains("no rule covers are no longer retried");
        assert_eq!(has_warning, is_warned, "{prefix} {policy}");
    }
}

#[test]
fn a_route_that_retries_refused_streams_is_marked_only_if_it_has_http2() {
    let policy = json!({"retry_on": "refused-stream"});

    for (cluster, is_marked) in [(http1(), false), (http2(), true)] {
        let routes = routes(
            &protect(&shop(&policy, &cluster), json!({})).unwrap(),
            FOR_CLIENTS,
        );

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

    let inline = routes(&protect(&bootstrap, json!({})).unwrap(), FOR_CLIENTS);

    let (for_covered, original) = (&inline[0], &inline[1]);
    assert_eq!(for_covered["route"]["retry_policy"], narrowed);
    assert_eq!(
        for_covered["match"]["headers"][1]["string_match"]["prefix"],
        "/payments/"
    );
    assert!(has_only_safe_resets(for_covered) && !has_only_safe_resets(original));
}

#[test]
fn a_detached_route_over_http2_is_not_split_and_its_copy_has_the_safe_retries() {
    let bootstrap = shop(&json!({"retry_on": "5xx", "num_retries": 3}), &http2());
    let original = routes(&protect(&bootstrap, json!({})).unwrap(), FOR_CLIENTS).remove(1);

    let inserted = protect(&bootstrap, detached()).unwrap();

    // The original route only gains metadata with the ID that its copy matches.
    let copy = &routes(&inserted, FOR_EXECUTIONS)[0];
    let id = &copy["match"]["headers"][0]["string_match"]["exact"];
    let mark = json!({"execution": "detached", "route_id": id.as_str().unwrap()});
    let mut expected = original;
    expected["metadata"] = json!({"filter_metadata": {"idempotency_execution": mark}});
    assert_eq!(routes(&inserted, FOR_CLIENTS), [expected]);

    assert_eq!(
        copy["route"]["retry_policy"],
        json!({"retry_on": SAFE_CONDITIONS, "num_retries": 3})
    );
}

/// A shop with `retry_on: 5xx`, whose cluster has these members. It also has the clusters `one` and
/// `two`, named by their versions of HTTP.
fn shop_with_members(members: &Value) -> Value {
    let kind = json!({"name": "envoy.clusters.aggregate", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.clusters.aggregate.v3.ClusterConfig",
        "clusters": members,
    }});

    let mut bootstrap = shop(&json!({"retry_on": "5xx"}), &http1());
    bootstrap["static_resources"]["clusters"] = json!([
        {"name": "shop", "lb_policy": "CLUSTER_PROVIDED", "cluster_type": kind},
        {"name": "one", "connect_timeout": "1s"},
        {"name": "two", "connect_timeout": "1s", "http2_protocol_options": {}},
    ]);
    bootstrap
}

#[test]
fn a_cluster_with_members_is_judged_by_them_and_is_unknown_if_one_is() {
    let no_retries = json!({"num_retries": 0});

    // `discovered` is not in the file, a variable can't be read, and `shop` is the cluster itself.
    for (members, policy) in [
        (json!(["one"]), &json!({"retry_on": "5xx"})),
        (json!(["one", "two"]), &json!({"retry_on": SAFE_CONDITIONS})),
        (json!(["one", "discovered"]), &no_retries),
        (json!("${MEMBERS}"), &no_retries),
        (json!(["shop"]), &no_retries),
    ] {
        let inserted = protect(&shop_with_members(&members), json!({})).unwrap();

        assert_eq!(
            &routes(&inserted, FOR_CLIENTS)[0]["route"]["retry_policy"],
            policy,
            "{members}"
        );
    }
}

/// The warning about idle connections names the member with HTTP/1, and not the aggregate.
#[test]
fn the_idle_timeout_warning_names_the_member_cluster() {
    let inserted = protect(&shop_with_members(&json!(["one", "two"])), json!({})).unwrap();

    let warnings = format!("{:?}", inserted.warnings);
    assert_eq!(
        warnings.matches("[idle-connections]").count(),
        1,
        "{warnings}"
    );
    assert!(warnings.contains("idle connections to one"), "{warnings}");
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
