//! What `validate` says of pinned routes that their user has edited since.

use idempotency_lint::{Severity, findings};
use idempotency_manifest::File;
use serde_json::{Value, json};

use crate::harness::{detached, first_route, http1, manager, protect, shop};

const FOR_CLIENTS: usize = 0;
const FOR_EXECUTIONS: usize = 1;

/// The codes of the errors after this change of a generated file.
fn errors_after(change: impl FnOnce(&mut Value)) -> Vec<String> {
    let inserted = protect(&shop(&json!({}), &http1()), detached()).unwrap();
    let mut bootstrap: Value = serde_json::from_str(&inserted.text).unwrap();
    change(&mut bootstrap);

    let file = File {
        name: "envoy.json".to_owned(),
        bytes: format!("{bootstrap:#}").into_bytes(),
    };
    let mut found = findings(file).unwrap();
    found.retain(|finding| finding.severity == Severity::Error);
    found
        .iter()
        .map(|finding| finding.code.to_string())
        .collect()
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
