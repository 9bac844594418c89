//! The module and the shipped files of a release or of today, and an Envoy that runs them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use testkit::cli::Cli;
use testkit::files::project;
use testkit::{Envoy, FakeService, Pace, Wasm, documents_of, move_cluster, on_redis, replace_text};

/// The releases whose stored data must open.
pub const VERSIONS: [&str; 12] = [
    "0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0",
    "0.11.0", "0.12.0",
];
/// The only release whose interface is pinned, and the only one that is built.
pub const NEWEST: &str = VERSIONS[VERSIONS.len() - 1];
/// The values of the environment variables that [`sealing`] names.
pub const SECRETS: [(&str, &str); 2] = [
    (
        "SEAL_KEY",
        "1111111111111111111111111111111111111111111111111111111111111111",
    ),
    (
        "HASH_KEY",
        "2222222222222222222222222222222222222222222222222222222222222222",
    ),
];

/// The working tree, or the release of this version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Build {
    Today,
    Released(&'static str),
}

/// A file that `scripts/build-releases.sh` has built.
pub fn built_file(version: &str, file: &str) -> PathBuf {
    let path = project(format!("target/released/{version}/{file}"));
    path.canonicalize()
        .unwrap_or_else(|error| panic!("{path:?}: {error}: run scripts/build-releases.sh"))
}

/// A build's command in `folder`. `line` has its arguments, quoted as in a shell.
pub fn prepared(build: Build, folder: &Path, line: &str) -> Command {
    let program = match build {
        Build::Today => PathBuf::from(Cli::path()),
        Build::Released(version) => built_file(version, "idempotency"),
    };
    let mut command = Command::new(program);
    command
        .args(shlex::split(line).unwrap())
        .current_dir(folder)
        .env_clear()
        .envs(SECRETS);
    command
}

/// Adds encryption to a plugin configuration.
pub fn sealing(mut plugin: Value) -> Value {
    plugin["protect"] = json!({"keys": [{"id": "1", "env": "SEAL_KEY"}], "seal_with": "1", "hash_key_env": "HASH_KEY"});
    plugin
}

/// Gives each label to the open records of a plugin configuration.
pub fn labelled(mut plugin: Value) -> Value {
    plugin["rules"][0]["labels"] = json!(["method", "path", "key", "caller", "error"]);
    plugin
}

/// Makes a plugin configuration write compact records.
pub fn compact(mut plugin: Value) -> Value {
    plugin["store"] = json!({"redis": {"format": "compact"}});
    plugin
}

/// A plugin configuration on the link to Redis, with its own format of records.
pub fn linked(plugin: &Value, pace: Pace) -> Value {
    let mut linked = on_redis(plugin.clone(), pace);
    if let Some(format) = plugin.pointer("/store/redis/format") {
        linked["store"]["redis"]["format"] = format.clone();
    }
    linked
}

impl Build {
    /// The root of its files.
    pub fn source(self) -> PathBuf {
        match self {
            Self::Today => project(""),
            Self::Released(version) => built_file(version, "source"),
        }
    }

    pub fn module(self) -> PathBuf {
        match self {
            Self::Today => Wasm::Dist.path(),
            Self::Released(version) => built_file(version, "idempotency.wasm"),
        }
    }

    /// One of its bootstraps, with the module of `module`, in front of `fake_service`.
    pub fn bootstrap(self, file: &str, module: Self, fake_service: &FakeService) -> Value {
        let mut bootstrap = documents_of(self.source().join(file).to_str().unwrap()).remove(0);
        replace_text(
            &mut bootstrap,
            "dist/idempotency.wasm",
            module.module().to_str().unwrap(),
        );
        move_cluster(&mut bootstrap, "payments", fake_service.addr());
        bootstrap
    }

    /// Runs its own module with its own link to Redis.
    pub async fn envoy(
        self,
        plugin: &Value,
        pace: Pace,
        redis: SocketAddr,
        fake_service: &FakeService,
    ) -> Envoy {
        start_linked(
            self.bootstrap("envoy/redis.yaml", self, fake_service),
            plugin,
            pace,
            redis,
        )
        .await
    }
}

/// A build's `envoy/redis.yaml` with HTTP/2 to the service. Envoy drops the trailers of a service
/// that it reaches by HTTP/1.1.
pub fn with_http2(build: Build, fake_service: &FakeService) -> Value {
    const OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
    let mut bootstrap = build.bootstrap("envoy/redis.yaml", build, fake_service);
    let clusters = bootstrap["static_resources"]["clusters"]
        .as_array_mut()
        .unwrap();
    let service = clusters
        .iter_mut()
        .find(|cluster| cluster["name"] == "payments")
        .unwrap();
    service["typed_extension_protocol_options"][OPTIONS] = json!({
        "@type": format!("type.googleapis.com/{OPTIONS}"),
        "explicit_http_config": {"http2_protocol_options": {}},
    });
    bootstrap
}

/// Starts an `envoy/redis.yaml` with another plugin configuration, and with [`SECRETS`].
pub async fn start_linked(
    mut bootstrap: Value,
    plugin: &Value,
    pace: Pace,
    redis: SocketAddr,
) -> Envoy {
    move_cluster(&mut bootstrap, "redis", redis);

    // The listener "ingress" has the filter first. Another one is the link, which has the timeout.
    for listener in bootstrap["static_resources"]["listeners"]
        .as_array_mut()
        .unwrap()
    {
        let is_ingress = listener["name"] == "ingress";
        let filter = &mut listener["filter_chains"][0]["filters"][0]["typed_config"];
        if is_ingress {
            let config = &mut filter["http_filters"][0]["typed_config"]["config"];
            config["configuration"]["value"] = json!(linked(plugin, pace).to_string());
            config["vm_config"]["environment_variables"] =
                json!({"key_values": Value::from_iter(SECRETS)});
        } else if let Some(timeout) = filter.pointer_mut("/settings/op_timeout") {
            *timeout = json!(pace.op_timeout);
        }
    }
    Envoy::shipped(bootstrap).native(false).start().await
}
