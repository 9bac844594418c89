//! What `validate` says of pinned routes that their user has edited since.

use idempotency_lint::{Code, Finding, Severity, findings};
use idempotency_manifest::File;
use serde_json::{Value, json};

use crate::harness::{detached, first_route, http1, manager, protect, shop};

const FOR_CLIENTS: usize = 0;
const FOR_EXECUTIONS: usize = 1;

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
    let inserted = protect(&shop(&json!({}), &http1()), detached()).unwrap();
    let mut bootstrap: Value = serde_json::from_str(&inserted.text).unwrap();
    change(&mut bootstrap);

    let file = File {
        name: "envoy.json".to_owned(),
        bytes: format!("{bootstrap:#}").into_bytes(),
    };
    findings(file).unwrap()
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

#[test]
fn a_client_must_not_be_able_to_send_the_context() {
    let errors = errors_after(|bootstrap| {
        manager(bootstrap, FOR_CLIENTS)["http_filters"]
            .as_array_mut()
            .unwrap()
            .remove(0);
    });

    assert_eq!(errors, ["execute-context"]);
}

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
    const HOST: &str = "/route_config/virtual_hosts/0";
    const ROUTE: &str = "/route_config/virtual_hosts/0/routes/0";
    let action = format!("{ROUTE}/route");
    let namespaces = format!("{ROUTE}/metadata/filter_metadata");
    let router = "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router";
    let stdout = "type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog";
    assert_eq!(stale_after(|_| {}), []);

    #[rustfmt::skip]
    let edits = [
        (ROUTE, "name", json!("pay")),
        (ROUTE, "stat_prefix", json!("pay")),
        (ROUTE, "match", json!({"prefix": "/payments"})),
        (&action, "retry_policy", json!({"retry_on": "connect-failure", "num_retries": 2})),
        (&action, "host_rewrite_literal", json!("other")),
        (&action, "hash_policy", json!([{"header": {"header_name": "x-user"}}])),
        (&namespaces, "team", json!({"name": "payments"})),
        (HOST, "name", json!("other")),
        (HOST, "domains", json!(["shop.test"])),
        (HOST, "request_headers_to_remove", json!(["x-user"])),
        ("/route_config", "response_headers_to_remove", json!(["x-debug"])),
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

    let stale = stale_after(|bootstrap| {
        let filters = manager(bootstrap, FOR_CLIENTS)["http_filters"].as_array_mut();
        let settings = &mut filters.unwrap().last_mut().unwrap()["typed_config"];
        settings["@type"] = json!(router);
        settings["suppress_envoy_headers"] = json!(true);
    });
    assert_eq!(stale, [Severity::Warning]);

    let stale = stale_after(|bootstrap| {
        let url =
            "type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation";
        let filters = manager(bootstrap, FOR_EXECUTIONS)["http_filters"].as_array_mut();
        let left_over = json!({"name": "headers", "typed_config": {"@type": url}});
        filters.unwrap().insert(1, left_over);
    });
    assert_eq!(stale, [Severity::Warning]);
}

#[test]
fn a_route_that_is_edited_on_both_sides_needs_a_new_id() {
    let stale = stale_after(|bootstrap| {
        for listener in [FOR_CLIENTS, FOR_EXECUTIONS] {
            first_route(bootstrap, listener)["route"]["host_rewrite_literal"] = json!("other");
        }
    });

    assert_eq!(stale, [Severity::Warning]);
}

#[test]
fn the_positions_of_a_released_file_get_a_note() {
    let stale = stale_after(|bootstrap| {
        let mark = &first_route(bootstrap, FOR_CLIENTS)["metadata"]["filter_metadata"];
        let id = mark["idempotency_execution"]["route_id"].to_string();
        let text = bootstrap.to_string().replace(&id, "\"host0-route0\"");
        *bootstrap = serde_json::from_str(&text).unwrap();
    });

    assert_eq!(stale, [Severity::Note]);
}
