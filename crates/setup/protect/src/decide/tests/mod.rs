//! Plans configurations in memory, with either bootstrap, for the tests of `decide`.

mod rules;
mod ways;

use std::path::Path;
use std::time::Duration;

use envoy_templates::run::{Paths, Run};
use envoy_yaml::File;
use idempotency_settings::{Client, ConfigFile, Given, Settings};
use serde_json::{Value, json};

use super::{Next, Running, Verdict, Way, decide};
use crate::built_in::{Options, Rules};
use crate::notes::Notes;
use crate::own::Own;
use crate::{Accepted, Bootstrap, History, Protected, plan};

/// Cargo sets them, so they can stand for the variables with the keys of `protect`.
const VARIABLES: [&str; 3] = ["CARGO_PKG_NAME", "CARGO_PKG_VERSION", "CARGO_MANIFEST_DIR"];

fn file(name: &str, content: &Value) -> File {
    File {
        name: name.to_owned(),
        bytes: format!("{content:#}").into_bytes(),
    }
}

fn with(object: &Value, name: &str, value: Value) -> Value {
    let mut object = object.clone();
    object[name] = value;
    object
}

/// The user's bootstrap, with these `settings` and this `store`.
fn own(settings: &Value, store: &str) -> Protected {
    own_with(&testkit::files::sample_bootstrap(), settings, store)
}

fn own_with(bootstrap: &str, settings: &Value, store: &str) -> Protected {
    let section = json!({ "file": "envoy.yaml", "store": store, "admin": "unix:admin.sock" });
    let settings = ConfigFile::parse(
        file("idempotency.yaml", &with(settings, "envoy", section)),
        None,
    )
    .unwrap();
    let section = settings.envoy.as_ref().unwrap();
    let bootstrap = File {
        name: "envoy.yaml".to_owned(),
        bytes: bootstrap.as_bytes().to_vec(),
    };

    plan(Bootstrap::Own(Own {
        settings: &settings,
        section,
        completed: &section.load(&settings.plugin).unwrap(),
        bootstrap: &bootstrap,
        xds_files: &[],
        notes: &Notes::new(section, &settings, &bootstrap),
        allow: &[],
        module: "idempotency.wasm",
        output: Path::new("protected.yaml"),
    }))
    .unwrap()
}

/// An Envoy with the built-in bootstrap, which has started with some settings.
struct BuiltIn {
    options: Options,
    envoy: Run,
}

impl BuiltIn {
    fn start(settings: &Value, store: &str) -> Self {
        let file = ConfigFile::parse(Self::file(settings, store), None).unwrap();
        let settings =
            Settings::resolve(&Given::default(), file.run.as_ref(), Client::Envoy).unwrap();
        let options = Options {
            proxy: settings.proxy().ok().unwrap(),
            settings,
            path: Some("idempotency.yaml".into()),
            allow: Vec::new(),
            store_findings: Vec::new(),
        };

        let envoy = Run {
            config: Rules::load(&file.file, &options).unwrap().settings.config,
            listen: options.proxy.listen,
            tls: None,
            trust: options.proxy.trust.clone(),
            jwt: None,
            is_transparent: false,
            normalizes_paths: true,
            forwarded_key: None,
            admin: None,
            upstream: options.proxy.upstream.clone(),
            redis: None,
            idle_timeout: Duration::from_mins(1),
            max_connections: 100,
            is_envoy_old: false,
            paths: Paths {
                module: "/private/idempotency.wasm".into(),
                certificate: "/private/certificate.yaml".into(),
                renewals: "/private/renewals".into(),
                admin_socket: "/private/admin.sock".into(),
                store_socket: "/private/store.sock".into(),
                roots: "/private/roots.pem".into(),
            },
        };
        Self { options, envoy }
    }

    fn plan(&self, settings: &Value, store: &str) -> Protected {
        let rules = Rules::load(&Self::file(settings, store), &self.options).unwrap();
        let envoy = &self.envoy;
        plan(Bootstrap::BuiltIn { envoy, rules }).unwrap()
    }

    fn file(settings: &Value, store: &str) -> File {
        let section = json!({ "upstream": "http://127.0.0.1:3000", "store": store });
        file("idempotency.yaml", &with(settings, "run", section))
    }
}

/// Offers `next` to a `run` that serves `running`.
fn offer(
    way: Way,
    running: &Protected,
    next: &Protected,
    history: &History<'_>,
    accepted: &Accepted,
) -> Verdict {
    let split = running.split(Path::new("/private"), &[]).unwrap();
    let running = Running {
        protected: running,
        split: Ok(&split),
    };
    decide(way, Some(running), Next::Planned(next), history, accepted)
}
