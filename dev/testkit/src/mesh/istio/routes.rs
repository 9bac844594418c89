//! The routes of a workload of Istio.

use serde_json::{Value, json};

use super::clusters::{inbound, outbound};
use crate::mesh::fields::{known, list, name, namespace, text};
use crate::mesh::kubernetes::Cluster;
use crate::mesh::workload::{Role, Workload};

const DEFAULT_RETRY_ON: &str =
    "connect-failure,refused-stream,unavailable,cancelled,retriable-status-codes";

/// The name of the first listener's route table, whose port is 8080.
pub fn table_name(role: Role) -> &'static str {
    if role == Role::Gateway {
        "http.8080"
    } else {
        "inbound|8080||"
    }
}

/// [Hosts] [Retries]
pub fn virtual_hosts(cluster: &Cluster, workload: &Workload) -> Vec<Value> {
    let services = cluster.all("VirtualService").map(|service| {
        let gateways = list(&known(&service["spec"], "hosts gateways http")["gateways"]);
        assert!(
            !gateways.is_empty(),
            "the model doesn't know a VirtualService without gateways"
        );
        (service, gateways)
    });
    let own = format!("{}/{}", workload.namespace, workload.serves);
    let bound = services.filter(|(service, gateways)| {
        gateways
            .iter()
            .map(text)
            .any(|gateway| own == gateway || own == format!("{}/{gateway}", namespace(service)))
    });

    let hosts = bound.map(|(service, _)| {
        let routes: Vec<Value> = list(&service["spec"]["http"])
            .iter()
            .flat_map(routes)
            .collect();
        json!({"name": name(service), "domains": service["spec"]["hosts"], "routes": routes})
    });
    let hosts = hosts.collect();
    if workload.role == Role::Gateway {
        return hosts;
    }

    let of_sidecar = json!({"retryOn": "reset-before-request", "attempts": 2});
    let retries = retry_policy(if workload.role == Role::Sidecar {
        &of_sidecar
    } else {
        &Value::Null
    });
    let action =
        json!({"cluster": inbound(cluster, workload), "timeout": "0s", "retry_policy": retries});
    let route = json!({"name": "default", "match": {"prefix": "/"}, "route": action});
    vec![json!({"name": "inbound", "domains": ["*"], "routes": [route]})]
}

fn routes(http: &Value) -> Vec<Value> {
    let [target] = list(&known(http, "match route retries timeout")["route"]) else {
        panic!("the model doesn't know weights: {http}")
    };
    let destination = known(&known(target, "destination")["destination"], "host port");
    let action = json!({
        "cluster": outbound(text(&destination["host"]), &destination["port"]["number"]),
        "timeout": http["timeout"].as_str().unwrap_or("0s"),
        "retry_policy": retry_policy(known(&http["retries"], "attempts retryOn")),
    });

    let prefix = |matcher| text(&known(&known(matcher, "uri")["uri"], "prefix")["prefix"]);
    let prefixes = if http["match"].is_null() {
        vec!["/"]
    } else {
        list(&http["match"]).iter().map(prefix).collect()
    };
    prefixes
        .into_iter()
        .map(|prefix| json!({"match": {"prefix": prefix}, "route": action}))
        .collect()
}

fn retry_policy(retries: &Value) -> Option<Value> {
    let attempts = if retries.is_null() {
        2
    } else {
        retries["attempts"].as_u64().unwrap_or(0)
    };
    let retry_on = retries["retryOn"].as_str().unwrap_or(DEFAULT_RETRY_ON);
    assert!(
        !retry_on.split(',').any(|one| one.parse::<u16>().is_ok()),
        "the model doesn't know statuses in retryOn"
    );

    let other_host = json!({
        "name": "envoy.retry_host_predicates.previous_hosts",
        "typed_config": {"@type": "type.googleapis.com/envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate"},
    });
    (attempts > 0).then(|| json!({"retry_on": retry_on, "num_retries": attempts, "retry_host_predicate": [other_host], "host_selection_retry_max_attempts": 5}))
}
