//! `idempotency protect`, and the commands that read its last output.
//!
//! `protect` adds the filter to a user's `envoy.yaml`, using the settings in `idempotency.yaml`. It
//! writes the output `protected.yaml`, and the module `idempotency.wasm`.

mod acceptance;
mod acceptance_at_init;
mod capacity;
mod comparison;
mod environments;
mod files;
mod growth;
mod hidden_values;
mod lifetimes;
mod lost_edits;
mod off_switch;
mod operators;
mod own_envoy;
mod pause;
mod postgres;
mod recipes;
mod reload;
mod report;
mod running;
mod secrets;
mod section;
mod snippet;
mod split;
mod stores;
mod tls;

use std::fs;

use serde_json::Value;
use testkit::cli::{Ended, command, run_in};
use testkit::envoy::Builder;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::{Envoy, FakeService, Port, StoreService, move_cluster};

/// A user's bootstrap: the listener `ingress`, whose routes retry twice, and the cluster `shop`.
const SHOP: &str = include_str!("../configuration/into/shops/retrying.yaml");
const RULES: &str = "rules:
- name: payments
  match: { path: { prefix: /payments } }
  scope: shared
  execution: detached
  mode: enforce
";

/// No server listens on these ports, so the tests that name them pass `--offline`.
const REDIS: &str = "store: redis://127.0.0.1:1";
const POSTGRES: &str = "store: postgres://shop@127.0.0.1:1/payments";

/// A folder with `envoy.yaml` and `idempotency.yaml`.
struct Folder(Scratch);

impl Folder {
    /// `settings` are the lines of the section `envoy`, but for `file`.
    fn new(settings: &[&str]) -> Self {
        let section = settings.join("\n  ");
        let file = format!("envoy:\n  file: envoy.yaml\n  {section}\n{RULES}");

        Self(Scratch::with_files(&[
            ("envoy.yaml", SHOP),
            ("idempotency.yaml", &file),
        ]))
    }

    /// A folder in which `protect` has run once.
    fn protected(settings: &[&str]) -> Self {
        let folder = Self::new(settings);
        folder.protect_offline().expect(0, "wrote protected.yaml");
        folder
    }

    /// Runs the command in this folder, with arguments that are quoted as in a shell.
    fn run(&self, line: &str) -> Ended {
        let arguments = shlex::split(line).unwrap();
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();

        run_in(self.0.path(), &arguments)
    }

    fn protect_offline(&self) -> Ended {
        self.run("protect --offline")
    }

    fn edit(&self, name: &str, from: &str, to: &str) {
        self.0.put(name, &edit(&self.text(name), from, to));
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    fn output(&self) -> Value {
        parse_yaml(&self.text("protected.yaml"))
    }

    /// The name and the content of each file.
    fn snapshot(&self) -> Vec<(String, Vec<u8>)> {
        let mut files = Vec::new();
        for entry in fs::read_dir(self.0.path()).unwrap() {
            let path = entry.unwrap().path();
            files.push((
                path.display().to_string(),
                fs::read(path).unwrap_or_default(),
            ));
        }

        files.sort();
        files
    }

    /// Starts Envoy with the last output, in front of `service`.
    async fn start_envoy(&self, service: &FakeService) -> Envoy {
        self.envoy(service).start().await
    }

    /// The same with a fixed port for the admin interface, where the folder's commands find it.
    async fn start_envoy_at(&self, admin: &Port, service: &FakeService) -> Envoy {
        self.envoy(service).ports(0, admin.number()).start().await
    }

    fn envoy(&self, service: &FakeService) -> Builder {
        // The test's Envoy doesn't start in this folder.
        let module = self.0.path().join("idempotency.wasm");
        let text = self.text("protected.yaml");
        let mut bootstrap = parse_yaml(&edit(&text, "idempotency.wasm", module.to_str().unwrap()));
        move_cluster(&mut bootstrap, "shop", service.addr());

        Envoy::shipped(bootstrap).native(false)
    }

    /// Starts the store service in this folder, without a flag that names a store.
    async fn serve_store(&self) -> StoreService {
        let mut command = command(&[
            "serve-store",
            "--admin-listen=127.0.0.1:0",
            "--drain-time=0s",
        ]);
        command.current_dir(self.0.path());

        StoreService::ready(command).await
    }
}

/// Fails unless `run` leaves each file of the folder as it is, and adds none.
#[track_caller]
fn without_writing(folder: &Folder, run: impl FnOnce() -> Ended) -> Ended {
    let before = folder.snapshot();
    let ended = run();

    assert!(before == folder.snapshot(), "it has written: {ended:#?}");
    ended
}
