//! The IDs of pinned routes, and what `validate` says of routes that their user has edited since.
//!
//! A pinned route is a detached one. It has a copy in the execution listener, and an ID that links
//! the two and hashes their settings. Under a `header_prefix`, the whole table is repeated under
//! one ID instead.

use idempotency_check::{Code, Finding, Severity};
use serde_json::{Value, json};

use crate::harness::{
    FOR_CLIENTS, FOR_EXECUTIONS, detached, findings_in, first_route, http1, manager, protect,
    remove_pause_routes, shop,
};

/// This and the next three are JSON pointers into a connection manager, which itself is `""`.
const TABLE: &str = "/route_config";
const HOST: &str = "/route_config/virtual_hosts/0";
const ROUTE: &str = "/route_config/virtual_hosts/0/routes/0";
const ACTION: &str = "/route_config/virtual_hosts/0/routes/0/route";

/// The codes of the errors after this change of a generated file.
fn errors_after(change: impl FnOnce(&mut Value)) -> Vec<String> {
    let mut found = findings_after(change);
    found.retain(|finding| finding.severity == Severity::Error);
    found
        .iter()
        .map(|finding| finding.code.to_string())
        .collect()
}

fn findings_after(change: impl FnOnce(&mut Value)) -> Vec<Finding> {
    let mut bootstrap = generate(&shop(&json!({}), &http1()));
    change(&mut bootstrap);

    findings_in(&bootstrap)
}

fn generate(source: &Value) -> Value {
    serde_json::from_str(&protect(source, detached()).unwrap().text).unwrap()
}

#[test]
fn a_route_and_its_copy_must_stay_the_same() {
    assert_eq!(errors_after(|_| {}), [""; 0]);

    for listener in [FOR_CLIENTS, FOR_EXECUTIONS] {
        let errors = errors_after(|bootstrap| {
            first_route(bootstrap, listener)["request_headers_to_remove"] = json!(["x-user"])
        });
        assert_eq!(errors, ["execute-routes"]);
    }
}

#[test]
fn a_route_that_is_added_later_runs_inline_whatever_it_needs() {
    let errors = errors_after(|bootstrap| {
        let header = json!({"header": {"key": "x-user", "value": "%DOWNSTREAM_PEER_SUBJECT%"}});
        let route = json!({"match": {"prefix": "/payments/new"}, "route": {"cluster": "shop"}, "request_headers_to_add": [header]});

        let routes =
            &mut manager(bootstrap, FOR_CLIENTS)["route_config"]["virtual_hosts"][0]["routes"];
        routes.as_array_mut().unwrap().insert(0, route);
    });

    assert_eq!(errors, [""; 0]);
}

/// The context is what the listener for clients tells the execution listener about a request.
#[test]
fn a_client_must_not_be_able_to_send_the_context() {
    // The edit removes the first filter, with which `insert` keeps a client from sending the
    // context.
    let errors = errors_after(|bootstrap| {
        manager(bootstrap, FOR_CLIENTS)["http_filters"]
            .as_array_mut()
            .unwrap()
            .remove(0);
    });

    assert_eq!(errors, ["execute-context"]);
}

/// The execution listener takes the client's address from the listener for clients. The edit gives
/// it a route that is the copy of no route.
#[test]
fn a_listener_that_trusts_the_clients_address_has_only_pinned_routes() {
    let errors = errors_after(|bootstrap| {
        let routes =
            &mut manager(bootstrap, FOR_EXECUTIONS)["route_config"]["virtual_hosts"][0]["routes"];
        let unpinned = json!({"match": {"prefix": "/"}, "route": {"cluster": "shop"}});
        routes.as_array_mut().unwrap().insert(0, unpinned);
    });

    assert_eq!(errors, ["execute-routes"]);
}

#[test]
fn a_copy_is_checked_for_the_requests_of_its_original() {
    // The copy's timeout is above the rule's `execute_timeout`.
    let errors = errors_after(|bootstrap| {
        first_route(bootstrap, FOR_EXECUTIONS)["route"]["timeout"] = json!("61s")
    });

    assert_eq!(errors, ["execute-timeout"]);
}

/// The severities of `execute-routes` after this change of a generated file.
fn stale_after(change: impl FnOnce(&mut Value)) -> Vec<Severity> {
    findings_after(change)
        .iter()
        .filter(|finding| finding.code == Code::ExecuteRoutes)
        .map(|finding| finding.severity)
        .collect()
}

#[test]
fn no_setting_that_the_execution_listener_reads_goes_stale_unnoticed() {
    let namespaces = format!("{ROUTE}/metadata/filter_metadata");
    let stdout = "type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog";
    assert_eq!(stale_after(|_| {}), []);

    // Each row has a place in the listener for clients, and a field that is set only there.
    #[rustfmt::skip]
    let edits = [
        (ROUTE, "name", json!("pay")),
        (ROUTE, "stat_prefix", json!("pay")),
        (ROUTE, "match", json!({"prefix": "/payments"})),
        (ACTION, "retry_policy", json!({"retry_on": "connect-failure", "num_retries": 2})),
        (ACTION, "host_rewrite_literal", json!("other")),
        (ACTION, "hash_policy", json!([{"header": {"header_name": "x-user"}}])),
        (namespaces.as_str(), "team", json!({"name": "payments"})),
        (HOST, "name", json!("other")),
        (HOST, "domains", json!(["shop.test"])),
        (HOST, "request_headers_to_remove", json!(["x-user"])),
        (TABLE, "response_headers_to_remove", json!(["x-debug"])),
        ("", "scheme_header_transformation", json!({"scheme_to_overwrite": "https"})),
        ("", "server_header_transformation", json!("APPEND_IF_ABSENT")),
        ("", "local_reply_config", json!({"body_format": {"json_format": {"error": "x"}}})),
        ("", "access_log", json!([{"name": "log", "typed_config": {"@type": stdout}}])),
    ];
    for (parent, name, value) in edits {
        let stale = stale_after(|bootstrap| {
            manager(bootstrap, FOR_CLIENTS).pointer_mut(parent).unwrap()[name] = value;
        });
        assert!(
            matches!(stale[..], [Severity::Error | Severity::Warning]),
            "{parent}/{name}: {stale:?}"
        );
    }
}

#[test]
fn a_router_that_changes_only_in_the_listener_for_clients_gets_a_warning() {
    let router = "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router";

    // The router is the last filter.
    let stale = stale_after(|bootstrap| {
        let filters = manager(bootstrap, FOR_CLIENTS)["http_filters"].as_array_mut();
        let settings = &mut filters.unwrap().last_mut().unwrap()["typed_config"];
        settings["@type"] = json!(router);
        settings["suppress_envoy_headers"] = json!(true);
    });
    assert_eq!(stale, [Severity::Warning]);
}

#[test]
fn a_filter_that_only_the_execution_listener_has_gets_a_warning() {
    let stale = stale_after(|bootstrap| {
        let url =
            "type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation";
        let filters = manager(bootstrap, FOR_EXECUTIONS)["http_filters"].as_array_mut();
        let left_over = json!({"name": "headers", "typed_config": {"@type": url}});
        filters.unwrap().insert(1, left_over);
    });
    assert_eq!(stale, [Severity::Warning]);
}

/// Settings that change what a request or its response is like, each with its place in a manager.
fn message_edits() -> Vec<(&'static str, &'static str, Value)> {
    let added = json!([{"header": {"key": "x-role", "value": "guest"}}]);

    let mut message_edits = vec![
        (ACTION, "host_rewrite_literal", json!("other")),
        (ACTION, "append_x_forwarded_host", json!(true)),
        (TABLE, "most_specific_header_mutations_wins", json!(true)),
    ];
    for level in [ROUTE, HOST, TABLE] {
        message_edits.extend([
            (level, "request_headers_to_remove", json!(["x-role"])),
            (level, "request_headers_to_add", added.clone()),
            (level, "response_headers_to_remove", json!(["x-role"])),
            (level, "response_headers_to_add", added.clone()),
        ]);
    }
    message_edits
}

#[test]
fn a_route_that_is_edited_on_both_sides_needs_a_new_id() {
    for (parent, name, value) in message_edits() {
        let stale = stale_after(|bootstrap| {
            // Without the pause route, one pointer fits both listeners.
            remove_pause_routes(bootstrap);

            for listener in [FOR_CLIENTS, FOR_EXECUTIONS] {
                manager(bootstrap, listener).pointer_mut(parent).unwrap()[name] = value.clone();
            }
        });

        assert_eq!(stale, [Severity::Warning], "{parent}/{name}");
    }
}

#[test]
fn a_route_id_of_an_unknown_form_gets_a_warning() {
    for unknown_id in ["host0-route0", "route-bfff41f03939780e"] {
        let stale = stale_after(|bootstrap| {
            let text = bootstrap.to_string();
            let text = text.replace(&first_id(bootstrap), unknown_id);
            *bootstrap = serde_json::from_str(&text).unwrap();
        });

        assert_eq!(stale, [Severity::Warning], "{unknown_id}");
    }
}

#[test]
fn a_generated_table_id_gets_no_finding() {
    let mut source = shop(&json!({}), &http1());
    source["header_prefix"] = json!("x-shop");

    assert_eq!(stale_after(|bootstrap| *bootstrap = generate(&source)), []);
}

/// The first ID of a route or of a table in a generated file.
fn first_id(bootstrap: &Value) -> String {
    let text = bootstrap.to_string();
    let mut words = text.split('"');

    let id = words.find(|word| word.starts_with("pinned-") || word.starts_with("repeated-"));
    id.unwrap().to_owned()
}

/// A shop that has this field at the pointer `parent` of its connection manager.
fn shop_with(parent: &str, name: &str, value: Value) -> Value {
    let mut source = shop(&json!({}), &http1());
    let manager = manager(&mut source, FOR_CLIENTS);

    manager.pointer_mut(parent).unwrap()[name] = value;
    source
}

#[test]
fn an_id_changes_with_all_that_the_execution_listener_does() {
    let url = |name: &str| format!("type.googleapis.com/envoy.extensions.filters.http.{name}");
    let removal = json!({"request_mutations": [{"remove": "x-role"}]});
    let mutation = json!({"@type": url("header_mutation.v3.HeaderMutation"), "mutations": removal});
    let codec = json!({"@type": url("upstream_codec.v3.UpstreamCodec")});
    let upstream_filters = json!([
        {"name": "role", "typed_config": mutation},
        {"name": "codec", "typed_config": codec},
    ]);
    let router =
        json!({"@type": url("router.v3.Router"), "upstream_http_filters": upstream_filters});
    let per_route =
        json!({"@type": url("header_mutation.v3.HeaderMutationPerRoute"), "mutations": removal});

    let mut edits = message_edits();
    #[rustfmt::skip]
    edits.extend([
        (ROUTE, "metadata", json!({"filter_metadata": {"team": {"timeout": "1s"}}})),
        (HOST, "typed_per_filter_config", json!({"role": per_route})),
        (ACTION, "retry_policy", json!({"retry_on": "connect-failure"})),
        (ACTION, "hash_policy", json!([{"header": {"header_name": "x-user"}}])),
        ("/http_filters/0", "typed_config", router),
        ("", "scheme_header_transformation", json!({"scheme_to_overwrite": "https"})),
        ("", "local_reply_config", json!({"body_format": {"json_format": {"error": "x"}}})),
    ]);

    // A route's ID begins with `pinned-`, and that of a whole table with `repeated-`.
    for (kind, header_prefix) in [("pinned-", Value::Null), ("repeated-", json!("x-shop"))] {
        let id_of = |mut source: Value| {
            source["header_prefix"] = header_prefix.clone();
            first_id(&generate(&source))
        };
        let id = id_of(shop(&json!({}), &http1()));

        for (parent, name, value) in &edits {
            let changed = id_of(shop_with(parent, name, value.clone()));
            assert!(changed.starts_with(kind), "{parent}/{name}: {changed}");
            assert_ne!(changed, id, "{parent}/{name}");
        }
    }
}

#[test]
fn a_template_validates_like_its_filled_in_file() {
    let codes = |bootstrap: &Value| -> Vec<Code> {
        let found = findings_in(bootstrap);
        found.iter().map(|finding| finding.code).collect()
    };

    for variable in ["${VALUE}", "$VALUE", "$value", "__VALUE__", "{{ value }}"] {
        let secret = json!([{"header": {"key": "x-token", "value": format!("Bearer {variable}")}}]);

        for (parent, name, value) in [
            (ACTION, "host_rewrite_literal", json!(variable)),
            (ROUTE, "request_headers_to_add", secret.clone()),
            (TABLE, "request_headers_to_add", secret),
            (HOST, "domains", json!([variable])),
        ] {
            let fill_in = |template: &Value| -> Value {
                serde_json::from_str(&template.to_string().replace(variable, "shop.test")).unwrap()
            };
            let source = shop_with(parent, name, value);
            let template = generate(&source);

            // Filling the variable in before or after `protect`, or never, gives the same findings.
            let expected = codes(&generate(&fill_in(&source)));
            assert_eq!(codes(&template), expected, "{variable} in {name}");
            assert_eq!(codes(&fill_in(&template)), expected, "{variable} in {name}");
        }
    }
}

#[test]
fn chains_that_a_matcher_chooses_have_ids_of_their_own() {
    // The two chains have the same filters, and differ only in their names.
    let mut source = shop(&json!({}), &http1());
    let listener = &mut source["static_resources"]["listeners"][0];
    let filters = listener["filter_chains"][0]["filters"].clone();
    let chain_name =
        json!({"@type": "type.googleapis.com/google.protobuf.StringValue", "value": "a"});
    listener["filter_chains"] =
        json!([{"name": "a", "filters": filters}, {"name": "b", "filters": filters}]);
    listener["filter_chain_matcher"] =
        json!({"on_no_match": {"action": {"name": "a", "typed_config": chain_name}}});

    let generated = generate(&source);
    let chains = &generated["static_resources"]["listeners"][0]["filter_chains"];
    assert_ne!(first_id(&chains[0]), first_id(&chains[1]));

    let found = findings_in(&generated);
    assert!(
        found
            .iter()
            .all(|finding| finding.code != Code::ExecuteRoutes)
    );
}
