//! The execution listener of detached rules: the shipped one, with a test's routes.

use serde_json::{Value, json};

use crate::configuration::blocks::{Execution, Service, Socket};
use crate::envoy::Builder;
use crate::merge::parse_yaml;

/// The route table that the tests' listeners have by default.
pub fn default_routes() -> Vec<Value> {
    vec![json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "15s"}})]
}

/// Adds the execution listener with these routes.
pub fn with_execution(builder: Builder, routes: &[Value]) -> Builder {
    with_changed_execution(builder, routes, |_, _| {})
}

/// Lets the cluster `service` remove `x-envoy-internal`, as a direct rule needs it.
pub fn with_direct_execution(builder: Builder) -> Builder {
    let mut service = Service::new(Socket::local(0));
    service.removes_internal_mark = true;
    let cluster = parse_yaml(&service.to_string());
    builder.cluster_patch(
        json!({"typed_extension_protocol_options": cluster["typed_extension_protocol_options"]}),
    )
}

/// Like `with_execution`, but `change` edits the `listener` and `cluster` parts.
pub fn with_changed_execution(
    builder: Builder,
    routes: &[Value],
    change: impl Fn(&str, &mut Value),
) -> Builder {
    let mut listener = execution_listener(routes, json!([]));
    let mut cluster = execution_cluster();
    change("listener", &mut listener);
    change("cluster", &mut cluster);
    builder
        .extra_listener(listener)
        .extra_cluster(cluster)
        .internal_listeners()
}

pub fn execution_cluster() -> Value {
    parse_yaml(&Execution::default().cluster().to_string())
}

/// Inserts `filters` between the outcome-reporting filter and the router. Access logging is off
/// because tests read the log.
pub fn execution_listener(routes: &[Value], filters: Value) -> Value {
    let mut listener = parse_yaml(&Execution::default().to_string());
    let manager = &mut listener["filter_chains"][0]["filters"][0]["typed_config"];
    manager["access_log"] = json!([]);
    manager["route_config"]["virtual_hosts"] =
        json!([{"name": "all", "domains": ["*"], "routes": routes}]);
    let chain = manager["http_filters"].as_array_mut().expect("filters");
    let router = chain.len() - 1;
    chain.splice(
        router..router,
        filters
            .as_array()
            .expect("a list of filters")
            .iter()
            .cloned(),
    );
    listener
}
