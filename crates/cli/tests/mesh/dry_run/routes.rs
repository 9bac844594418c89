//! Routes that can run a request twice: a first install refuses them, and an upgrade warns.

use std::process::Command;

use serde_json::{Value, json};

use super::api_server::ApiServer;
use super::helm::{assert_refused, output, render};
use crate::release::COMMAND;

const CASES: &str = include_str!("routes.txt");

struct Case {
    target: &'static str,
    values: Value,
    /// The entry of `allowWarnings` that the chart names.
    finding: Option<&'static str>,
    validate_agrees: bool,
    manifests: &'static str,
}

impl Case {
    fn parse(text: &'static str) -> Case {
        let (title, manifests) = text.split_once('\n').unwrap();
        let words: Vec<_> = title.split(' ').collect();
        let (target, values) = match words[0] {
            "istio" => (
                "istio-gateway",
                json!({"detached": true, "routeTable": "http.8080"}),
            ),
            "gateway-api" => (
                "istio-gateway",
                json!({"detached": true, "routeTable": "http.80", "gateway": "public", "selector": null, "serviceAccounts": []}),
            ),
            "waypoint" => ("istio-waypoint", json!({})),
            "envoy" => (
                "envoy-gateway",
                json!({"detached": true, "routeTable": "default/eg/http"}),
            ),
            "envoy-grpc" => (
                "envoy-gateway",
                json!({
                    "detached": true, "routeTable": "default/eg/http", "routes": [], "grpcRoutes": ["calls"],
                    "paths": ["/shop.Payments/"], "filter": {"defaults": {"grpc": "protect"}},
                    "envoyGateway": {"lua": true},
                }),
            ),
            other => panic!("unknown setup {other}"),
        };

        Case {
            target,
            values,
            finding: Some(words[1]).filter(|word| *word != "passes"),
            validate_agrees: words[2] == "both",
            manifests,
        }
    }

    fn values_with(&self, name: &str, value: Value) -> String {
        let mut values = self.values.clone();
        values[name] = value;
        values.to_string()
    }

    /// Whether 0.5.0 looked up the resource of the finding, so that an upgrade may.
    fn is_read_by_an_upgrade(&self) -> bool {
        self.target != "istio-waypoint" && !self.finding.unwrap().starts_with("bypassed@")
    }
}

fn cases() -> impl Iterator<Item = Case> {
    CASES.split("=== ").skip(2).map(Case::parse)
}

#[test]
fn a_first_install_refuses_a_route_that_runs_twice_and_an_upgrade_warns() {
    let server = ApiServer::start();
    let create = ["create", "--validate=false", "-f", "-"];
    let cluster = CASES.split("=== ").nth(1).unwrap();
    server
        .kubectl(&create, cluster.strip_prefix("cluster").unwrap())
        .unwrap();
    server.install("istio-gateway", "{}").unwrap();

    for case in cases() {
        server.kubectl(&create, case.manifests).unwrap();
        let installed = server.render(case.target, &case.values_with("enabled", json!(false)));
        match case.finding {
            Some(finding) => {
                assert_refused(installed, &format!("[{finding}]"));
                let allowed = case.values_with("allowWarnings", json!([finding]));
                server.render(case.target, &allowed).unwrap();
                an_upgrade_warns(&server, &case, finding);
            }
            None => _ = installed.unwrap(),
        }
        server
            .kubectl(&["delete", "--wait=false", "-f", "-"], case.manifests)
            .unwrap();
    }

    a_missing_definition_is_no_error(&server);
}

fn an_upgrade_warns(server: &ApiServer, case: &Case, finding: &str) {
    let notes = server
        .install(case.target, &case.values.to_string())
        .unwrap();
    if case.is_read_by_an_upgrade() {
        assert!(notes.contains(finding), "{notes}");
    } else {
        assert!(
            notes.contains("Not checked") && !notes.contains(finding),
            "{notes}"
        );
    }
}

fn a_missing_definition_is_no_error(server: &ApiServer) {
    let delete = [
        "delete",
        "crd",
        "httproutes.gateway.networking.k8s.io",
        "virtualservices.networking.istio.io",
    ];
    server.kubectl(&delete, "").unwrap();
    server.render("istio-waypoint", "{}").unwrap();
}

#[test]
fn validate_decides_the_same_about_those_routes() {
    for case in cases().filter(|case| case.validate_agrees) {
        let chart = render(case.target, &case.values.to_string()).unwrap();
        let manifests = format!("{chart}\n---\n{}", case.manifests);
        let validate = |allowed: Option<&str>| {
            let mut command = Command::new(COMMAND);
            command.args(["validate", "--strict", "-"]);
            command.args(allowed.map(|finding| format!("--allow={finding}")));
            output(&mut command, &manifests)
        };

        let passes = validate(None).is_ok();
        assert_eq!(passes, case.finding.is_none(), "{}", case.manifests);
        assert!(validate(case.finding).is_ok(), "{}", case.manifests);
    }
}
