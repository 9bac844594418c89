//! Each listener of `execute_else` is checked like that of `execute_cluster`.
//!
//! `execute_else` lists further execution listeners, each with the conditions under which it is
//! used. The tests break only the second one.

use serde_json::{Value, json};
use testkit::merge::parse_yaml;

use crate::harness::Cases;
use crate::read;

const MANAGER: &str = "/filter_chains/0/filters/0/typed_config";
const PLUGIN: &str = "/http_filters/0/typed_config/config/configuration/value";
const ROUTE: &str = "/route_config/virtual_hosts/0/routes/0/route";

/// `envoy/embedded.yaml` with a second execution listener, and the cluster that leads to it.
struct Bootstrap {
    rest: Value,
    listener: Value,
    cluster: Value,
}

impl Bootstrap {
    /// The clients' filter chain has this name. The first execution listener is for the chain `a`,
    /// and the second for `b`.
    fn new(chain: Option<&str>) -> Self {
        let mut rest = parse_yaml(&read("envoy/embedded.yaml"));
        let resources = &mut rest["static_resources"];

        let main = &mut resources["listeners"][0];
        if let Some(name) = chain {
            main["filter_chains"][0]["name"] = json!(name);
        }
        let plugin = main.pointer_mut(&format!("{MANAGER}{PLUGIN}")).unwrap();
        let mut config = parse_yaml(plugin.as_str().unwrap());
        config["execute_if"] = conditions("a");
        config["execute_else"] =
            json!([{ "execute_cluster": "second", "execute_if": conditions("b") }]);
        *plugin = json!(config.to_string());

        let mut listener = resources["listeners"][1].clone();
        listener["name"] = json!("second");

        let clusters = resources["clusters"].as_array().unwrap();
        let first = clusters
            .iter()
            .find(|cluster| cluster["name"] == config["execute_cluster"]);
        let mut cluster = first.unwrap().clone();
        cluster["name"] = json!("second");
        cluster["load_assignment"]["endpoints"][0]["lb_endpoints"][0]["endpoint"]["address"] =
            json!({ "envoy_internal_address": { "server_listener_name": "second" } });

        Self {
            rest,
            listener,
            cluster,
        }
    }

    fn set_in_listener(mut self, path: &str, name: &str, value: Value) -> Self {
        self.listener.pointer_mut(path).unwrap()[name] = value;
        self
    }

    fn set_in_cluster(mut self, name: &str, value: Value) -> Self {
        self.cluster[name] = value;
        self
    }

    fn text(mut self) -> String {
        let resources = &mut self.rest["static_resources"];
        resources["listeners"]
            .as_array_mut()
            .unwrap()
            .push(self.listener);
        resources["clusters"]
            .as_array_mut()
            .unwrap()
            .push(self.cluster);
        format!("{:#}", self.rest)
    }
}

fn conditions(chain: &str) -> Value {
    json!([{ "property": ["xds", "filter_chain_name"], "equals": chain }])
}

#[test]
fn a_further_listener_gets_the_findings_of_the_first() {
    let new = || Bootstrap::new(None);
    let report = format!("{MANAGER}/http_filters/0/typed_config/mutations");

    let mut cases = Cases::default();

    // Each row has a mistake in the second listener or its cluster, and the findings. The last row
    // empties `execution_report`, and each missing mutation is a finding of its own.
    #[rustfmt::skip]
    let rows = [
        (new(), &[][..]),
        (new().set_in_cluster("name", json!("other")), &["error/execute-cluster execute_else[0].execute_cluster names second"]),
        (new().set_in_listener("", "name", json!("other")), &["error/execute-listener"]),
        (new().set_in_listener(MANAGER, "stream_idle_timeout", json!("1s")), &["error/stream-idle-timeout"]),
        (
            new().set_in_listener(&report, "response_mutations", json!([])),
            &["error/execute-report"; 3],
        ),
    ];
    for (bootstrap, findings) in rows {
        cases.add(bootstrap.text(), findings);
    }
    cases.check();
}

#[test]
fn a_further_listeners_routes_are_compared_with_its_filter_chain() {
    let mut cases = Cases::default();

    // The second listener's route gets a rewrite that the clients' route lacks. A chain without a
    // name may lead to either listener.
    for (chain, findings) in [
        (None, &["error/execute-routes"][..]),
        (Some("b"), &["error/execute-routes"]),
        (Some("a"), &[]),
    ] {
        let route = format!("{MANAGER}{ROUTE}");
        let bootstrap =
            Bootstrap::new(chain).set_in_listener(&route, "prefix_rewrite", json!("/other"));
        cases.add(bootstrap.text(), findings);
    }

    cases.check();
}
