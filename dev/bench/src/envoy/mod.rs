//! One Envoy with one listener per variant.

mod variant;

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::configuration::blocks::{SkipList, Skipping, Uncovered};
use testkit::envoy::Builder;
use testkit::envoy::config::{cluster, repository};
use testkit::merge::parse_yaml;
use testkit::{
    Envoy, FilterSpec, ListenerSpec, Pace, RedisServer, Wasm, native, with_direct_link,
    with_execution, with_link,
};

pub use self::variant::{Action, Filter, HTTP2_CLUSTER, Variant};
use crate::load::{Counter, Subject};
use crate::upstream::ANSWER;
use crate::wait;

const EXECUTE_CLUSTER: &str = "idempotency-execute";

/// Builds a plugin configuration with one rule. `rule` overrides the defaults.
pub fn plugin(store: Value, rule: Value) -> Value {
    let mut whole = json!({
        "name": "bench", "match": {"path": {"prefix": "/"}}, "scope": [{"header": "x-account-id"}],
        "lock_ttl": "10s", "record_ttl": "1h",
    });
    let mut plugin = json!({"store": store});
    for (name, value) in rule.as_object().into_iter().flatten() {
        whole[name] = value.clone();
    }

    if whole["execution"] == "detached" || whole["execution"] == "detached_direct" {
        whole["execute_timeout"] = json!("20s");
    }
    if whole["execution"] == "detached" {
        plugin["execute_cluster"] = json!(EXECUTE_CLUSTER);
    }

    plugin["rules"] = json!([whole]);
    plugin
}

/// The embedded store with room for all that a run writes.
pub fn embedded() -> Value {
    json!({"shared_data": {"max_records": 2_097_152, "max_bytes": 4_294_967_296_u64}})
}

pub fn on_redis(prefix: &str) -> Value {
    through("redis-link", prefix)
}

/// A Redis store that writes compact records.
pub fn compact(prefix: &str) -> Value {
    let mut store = on_redis(prefix);
    store["redis"]["format"] = json!("compact");
    store
}

/// Configures a Redis store on `cluster`. `redis-direct` bypasses `redis_proxy`.
pub fn through(cluster: &str, prefix: &str) -> Value {
    json!({"redis": {"cluster": cluster, "timeout": "2s", "key_prefix": prefix}})
}

/// The servers behind Envoy.
#[derive(Clone, Copy)]
pub struct Around<'a> {
    pub upstream: SocketAddr,
    pub redis: &'a RedisServer,
}

pub struct Proxy {
    pub envoy: Envoy,
    /// The startup time.
    pub started_in: Duration,
}

impl Proxy {
    pub fn start(workers: u32, around: Around, variants: &[Variant]) -> Self {
        Self::start_with(workers, around, variants, &[])
    }

    /// `clusters` lists the clusters that Lua scripts call.
    pub fn start_with(
        workers: u32,
        around: Around,
        variants: &[Variant],
        clusters: &[(&str, SocketAddr)],
    ) -> Self {
        let clusters = clusters
            .iter()
            .map(|(name, addr)| cluster(name, *addr, false))
            .collect();
        Self::start_with_clusters(workers, around, variants, clusters)
    }

    /// `clusters` are further clusters, as Envoy reads them.
    pub fn start_with_clusters(
        workers: u32,
        around: Around,
        variants: &[Variant],
        clusters: Vec<Value>,
    ) -> Self {
        Self::launch(
            clusters
                .into_iter()
                .fold(builder(workers, around, variants), Builder::extra_cluster),
        )
    }

    /// Starts an Envoy whose execution listener is on a socket, as the native module needs it.
    pub fn start_native(around: Around, variants: &[Variant]) -> Self {
        Self::launch(builder(1, around, variants).native(true))
    }

    fn launch(builder: Builder) -> Self {
        let start = Instant::now();
        let envoy = wait(builder.start());
        Self {
            envoy,
            started_in: start.elapsed(),
        }
    }

    /// Returns a variant as a subject of the benchmark.
    pub fn subject(&self, variant: &Variant) -> Subject {
        let is_filter = matches!(
            variant.filter,
            Filter::Idempotency(_) | Filter::Floor(_) | Filter::Lua(_)
        );
        Subject {
            name: variant.name.to_owned(),
            against: variant.against.to_owned(),
            port: self.envoy.addr_of(variant.name).port(),
            path: variant.path.to_owned(),
            method: variant.method,
            keys: variant.keys,
            expected: variant.expected,
            counter: Counter::Upstream,
            headers: String::new(),
            content: variant.content,
            replay_mark: is_filter.then_some("idempotent-replayed"),
            processes: vec![self.envoy.pid()],
            servers: Vec::new(),
        }
    }

    pub fn subjects(&self, variants: &[Variant]) -> Vec<Subject> {
        variants
            .iter()
            .map(|variant| self.subject(variant))
            .collect()
    }
}

fn builder(workers: u32, around: Around, variants: &[Variant]) -> Builder {
    let many = json!({"max_connections": 100_000, "max_pending_requests": 100_000, "max_requests": 100_000});
    // With thousands of connections, one turn of Envoy's event loop can take most of a second.
    let mut builder = Envoy::builder()
        .without_filter()
        .workers(workers as usize)
        .service_addr(around.upstream)
        .cluster_patch(
            json!({"circuit_breakers": {"thresholds": [many]}, "connect_timeout": "10s"}),
        );

    for variant in variants {
        builder = builder.listener(listener(variant, around.redis.addr()));
    }
    builder = with_execution(builder, &[forward("origin")]);
    builder = with_direct_link(builder, "redis-direct", around.redis.addr());
    with_link(
        builder,
        around.redis.addr(),
        &json!({"settings": {"op_timeout": Pace::PATIENT.op_timeout}}),
    )
}

fn forward(cluster: &str) -> Value {
    json!({"match": {"prefix": "/"}, "route": {"cluster": cluster, "timeout": "0s"}})
}

/// A minimal Wasm module of `target/bench`.
fn floor(name: &str) -> FilterSpec {
    let module = repository()
        .join("target/bench")
        .join(name)
        .with_extension("wasm");
    FilterSpec {
        wasm: Wasm::File(module),
        ..FilterSpec::new(name, json!({}))
    }
}

/// What `envoy-snippet --skip-uncovered` skips for a rule with the prefix `/other`.
fn all_but_other() -> Uncovered {
    let rule = json!({"name": "other", "match": {"path": {"prefix": "/other"}}, "scope": [{"constant": "bench"}]});
    let plugin = json!({"store": {"shared_data": {}}, "rules": [rule]});
    let config = idempotency::config::load(plugin.to_string().as_bytes()).expect("a valid rule");

    Uncovered::by_method_and_path(&config)
}

pub fn listener(variant: &Variant, redis: SocketAddr) -> ListenerSpec {
    let mut listener = ListenerSpec::new(variant.name, None);
    match &variant.filter {
        // Without buffering, Envoy responds after the headers and closes the connection.
        Filter::None if matches!(variant.action, Action::Answer) => {
            listener.filters_before = vec![json!({"name": "buffer", "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters.http.buffer.v3.Buffer",
                "max_request_bytes": 4_194_304}})];
        }
        Filter::None => {}
        Filter::Idempotency(plugin) => {
            let filter = FilterSpec::new(variant.name, plugin.clone());
            let wasm = variant.build.clone().map_or(Wasm::Dist, Wasm::File);
            let secrets = [("KEY", "1"), ("HASH_KEY", "2")]
                .map(|(name, digit)| (name.to_owned(), digit.repeat(64)));
            let filter = FilterSpec {
                wasm,
                vm_env: secrets.into(),
                body_way: variant.body_way,
                ..filter
            };

            if variant.is_native {
                let mut filter = filter.to_json();
                native::convert(
                    &mut filter,
                    Some(&format!("redis://{redis}")),
                    Path::new(""),
                );
                listener.filters_before = vec![filter];
            } else if variant.has_matcher {
                let skipping = Skipping {
                    filter: filter.to_json(),
                    list: SkipList::Plain(all_but_other()),
                };
                listener.filters_before = vec![parse_yaml(&skipping.to_string())];
            } else {
                listener
                    .filters_before
                    .extend(variant.floor_before.map(|name| floor(name).to_json()));
                listener.filter = Some(filter);
            }
        }
        Filter::Floor(name) if variant.is_native => {
            let module = repository()
                .join("target/bench")
                .join(name)
                .with_extension("so");
            listener.filters_before = vec![json!({"name": name, "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters.http.dynamic_modules.v3.DynamicModuleFilter",
                "dynamic_module_config": {"module": {"local": {"filename": module}}}}})];
        }
        Filter::Floor(name) => listener.filter = Some(floor(name)),
        Filter::Lua(script) => {
            listener.filters_before = vec![json!({"name": "lua", "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
                "default_source_code": {"inline_string": script}}})];
        }
    }

    let answer = json!({"match": {"prefix": "/"}, "direct_response": {
        "status": 200, "body": {"inline_string": "a".repeat(ANSWER)}}});
    listener.routes = vec![match variant.action {
        Action::Forward => forward("origin"),
        Action::ForwardHttp2 => forward(HTTP2_CLUSTER),
        Action::ForwardTwice => forward(EXECUTE_CLUSTER),
        Action::Answer => answer,
    }];

    listener.grpc_lua = variant.has_grpc_lua;
    listener.per_connection_buffer_limit_bytes = Some(4_194_304);
    // Disable features that would skew the measurement.
    listener.hcm_patch = json!({"stream_idle_timeout": "0s", "access_log": null});
    listener
}
