//! Writes the bootstrap with all scenarios, and protects it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};

use super::case::{FOLDER, load};
use super::scenario::Scenario;
use super::services::Services;
use crate::merge::parse_yaml;
use crate::scratch::Scratch;
use crate::{Port, Tls};

const RULES: &str = "rules:
- name: payments
  match: { methods: [POST], path: { prefix: /payments } }
  scope: [{ header: x-account-id }]
  execution: detached
  grpc: protect
";

/// What the two Envoys use one after the other, so that no address or path differs between them.
pub struct SharedFixture {
    pub services: Services,
    pub tls: Tls,
    ports: BTreeMap<String, Port>,
    folder: Scratch,
}

impl SharedFixture {
    pub async fn start(scenarios: &[Scenario]) -> Self {
        let tls = Tls::new("DNS:shop.test");
        let ports = scenarios
            .iter()
            .map(|scenario| (scenario.name.clone(), Port::new()))
            .collect();

        Self {
            services: Services::start(&tls).await,
            tls,
            ports,
            folder: Scratch::with_files(&[("rules.yaml", RULES)]),
        }
    }

    pub fn address_of(&self, scenario: &Scenario) -> SocketAddr {
        self.ports[&scenario.name].addr()
    }

    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.folder.path().join(name)).unwrap()
    }

    /// Returns the user's bootstrap, and writes the files that it refers to.
    pub fn bootstrap(&self, scenarios: &[Scenario]) -> Value {
        let mut bootstrap: Value = load(&format!("{FOLDER}/bootstrap.yaml"));
        let resources = &mut bootstrap["static_resources"];

        for scenario in scenarios {
            let mut listener = scenario.listener();
            listener["address"] = socket_address(self.address_of(scenario));
            let listeners = resources["listeners"].as_array_mut().unwrap();
            listeners.push(listener);

            let clusters = resources["clusters"].as_array_mut().unwrap();
            clusters.extend(scenario.clusters());

            if let Some(discovered) = scenario.discovered() {
                let file = self.fill_in(&json!({"resources": discovered}));
                let name = format!("{}.json", scenario.name);
                self.folder.put(&name, &file.to_string());
            }
        }

        self.fill_in(&bootstrap)
    }

    /// Returns what `--into` makes of the bootstrap.
    pub fn protect(&self, bootstrap: &Value, scenarios: &[Scenario], module: &Path) -> Value {
        self.folder.put("envoy.json", &format!("{bootstrap:#}"));

        let mut command = crate::cli::command(&[]);
        command
            .current_dir(self.folder.path())
            .args(["envoy-snippet", "rules.yaml", "--into", "envoy.json"])
            .arg("--module")
            .arg(module);
        for scenario in scenarios {
            command.args(["--listener", &scenario.name]);
            for name in scenario.cases.iter().flat_map(|case| &case.vouch_for) {
                command.args(["--vouch-for", name]);
            }
        }

        let output = command.output().unwrap();
        let messages = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{messages}");
        parse_yaml(&String::from_utf8(output.stdout).unwrap())
    }

    /// Replaces the placeholders that `base.yaml` explains.
    fn fill_in(&self, settings: &Value) -> Value {
        let mut text = settings
            .to_string()
            .replace("$FOLDER", self.folder.path().to_str().unwrap())
            .replace("$CERTIFICATE", &self.tls.certificate())
            .replace("$KEY", &self.tls.key());

        for (name, address) in self.services.addresses() {
            let endpoint = json!({"address": socket_address(address)});
            text = text
                .replace(&format!("\"$ENDPOINT({name})\""), &endpoint.to_string())
                .replace(&format!("\"$PORT({name})\""), &address.port().to_string())
                .replace(&format!("$ADDRESS({name})"), &address.to_string());
        }

        serde_json::from_str(&text).unwrap()
    }
}

fn socket_address(address: SocketAddr) -> Value {
    json!({"socket_address": {"address": address.ip(), "port_value": address.port()}})
}
