//! `idempotency init --envoy`, and what `protect` makes of its file.
//!
//! `init --envoy` reads a user's bootstrap, and writes `idempotency.yaml`. `protect` makes
//! `protected.yaml` of the two.

mod advice;
mod changes;
mod credentials;
mod defaults;
mod ejection;
mod mistakes;
mod routing_headers;
mod settings;
mod tokens;

use serde_json::Value;
use testkit::cli::{Ended, run_in};
use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::{Envoy, FakeService, move_cluster};

/// It has `jwt_authn` without `payload_in_metadata`, and no admin interface.
const SHOP: &str = include_str!("../into/shop.yaml");
/// Nothing connects to these two.
const REDIS: &str = "--store redis://127.0.0.1:1";
const POSTGRES: &str = "--store postgres://shop@127.0.0.1:1/shop";
const PAYMENTS: &str = "--scope jwt:sub --path /payments";

/// A user's folder with `envoy.yaml`.
struct Folder(Scratch);

impl Folder {
    fn with(bootstrap: &str) -> Self {
        Self(Scratch::with_files(&[("envoy.yaml", bootstrap)]))
    }

    fn run(&self, line: &str) -> Ended {
        run_in(self.0.path(), &Vec::from_iter(line.split_whitespace()))
    }

    fn init(&self, options: &str) -> Ended {
        self.run(&format!("init --envoy envoy.yaml {options}"))
    }

    fn text(&self, name: &str) -> String {
        read(self.0.path().join(name))
    }

    /// Runs `init`, and returns the settings of the file that it has written.
    #[track_caller]
    fn settings(&self, options: &str) -> Value {
        self.init(options).expect(0, "next: idempotency protect\n");
        parse_yaml(&self.text("idempotency.yaml"))
    }

    /// Makes the edit with which the manual ends shadow mode.
    fn enforce(&self) {
        let shadowing = self.text("idempotency.yaml");
        assert_eq!(shadowing.matches("mode: shadow").count(), 1, "{shadowing}");

        let enforcing = shadowing.replace("mode: shadow", "mode: enforce");
        self.0.put("idempotency.yaml", &enforcing);
    }

    /// Runs `protect`, and returns its output.
    #[track_caller]
    fn protect(&self) -> Value {
        self.run("protect --offline")
            .expect(0, "wrote protected.yaml");
        parse_yaml(&self.text("protected.yaml"))
    }

    /// Runs `protect`, and starts its output with these clusters and their services.
    async fn start(&self, clusters: &[(&str, &FakeService)]) -> Envoy {
        let mut bootstrap = self.protect();
        let module = self.0.path().join("idempotency.wasm");
        testkit::replace_text(&mut bootstrap, "idempotency.wasm", module.to_str().unwrap());
        for (name, service) in clusters {
            move_cluster(&mut bootstrap, name, service.addr());
        }

        Envoy::shipped(bootstrap).native(false).start().await
    }
}

/// The filter's configuration in a bootstrap.
fn plugin_of(bootstrap: &Value) -> Value {
    let manager = &bootstrap["static_resources"]["listeners"][0]["filter_chains"][0]["filters"][0];
    let filters = manager["typed_config"]["http_filters"].to_string();

    // The configuration is a text with JSON, somewhere inside the filters.
    let mut pending = vec![parse_yaml(&filters)];
    while let Some(value) = pending.pop() {
        match value {
            Value::String(text) if text.contains("\"rules\"") => return parse_yaml(&text),
            Value::Array(items) => pending.extend(items),
            Value::Object(members) => pending.extend(members.into_values()),
            Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    panic!("no configuration in {filters}");
}

/// The shop with a second listener, `public` on port 9901.
fn with_second_listener() -> String {
    let start = SHOP.find("  - name: ingress").unwrap();
    let end = SHOP.find("\n  clusters:").unwrap();
    let public = SHOP[start..end]
        .replace("ingress", "public")
        .replace("10000", "9901")
        .replace("*shop", "*public")
        .replace("&shop", "&public");

    format!("{}{public}{}", &SHOP[..end], &SHOP[end..])
}
