//! One Envoy with one listener per variant.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::configuration::{Parts, SNIPPET};
use testkit::envoy::config::{cluster, repository};
use testkit::merge::value_of;
use testkit::{
    Envoy, FilterSpec, ListenerSpec, RedisServer, Wasm, native, with_direct_link, with_execution, with_link,
};

use crate::load::{Content, Counter, Expected, Keys, Subject};
use crate::upstream::ANSWER;
use crate::{text, wait};

/// What a listener does with a request.
#[derive(Debug, Clone)]
pub enum Action {
    /// Forwards it to the service.
    Forward,
    /// Imitates the service with `direct_response`.
    Answer,
}

/// The filter that runs before the action.
#[derive(Debug, Clone)]
pub enum Filter {
    None,
    /// The idempotency filter and its configuration.
    Idempotency(Value),
    /// A minimal module in `target/bench` that measures the base cost of any filter.
    Floor(&'static str),
    /// A script for Envoy's Lua filter.
    Lua(String),
}

/// One listener, and the load that it gets.
#[derive(Debug, Clone)]
pub struct Variant {
    pub name: &'static str,
    /// The name of the baseline variant.
    pub against: &'static str,
    pub filter: Filter,
    pub action: Action,
    pub method: &'static str,
    pub keys: Keys,
    pub content: Content,
    pub expected: Expected,
    /// A module to load instead of the current build.
    pub build: Option<PathBuf>,
    /// The native module in place of the Wasm module.
    pub is_native: bool,
    pub has_matcher: bool,
}

impl Variant {
    /// Envoy without the filter.
    pub fn plain() -> Self {
        Self {
            name: "plain",
            against: "plain",
            filter: Filter::None,
            action: Action::Forward,
            method: "POST",
            keys: Keys::New,
            content: Content::Text,
            expected: Expected::Executions,
            build: None,
            is_native: false,
            has_matcher: false,
        }
    }

    /// Switches to GET requests.
    pub fn get(mut self) -> Self {
        self.method = "GET";
        self
    }

    /// Sets the request body.
    pub fn of(mut self, content: Content) -> Self {
        self.content = content;
        self
    }

    /// Returns a copy that uses another Wasm module, if `OLD` names one.
    pub fn old(&self, name: &'static str) -> Option<Self> {
        Some(Self { name, build: Some(text("OLD")?.into()), ..self.clone() })
    }

    /// Returns a copy that uses the native module.
    pub fn native(&self, name: &'static str) -> Self {
        Self { name, is_native: true, ..self.clone() }
    }

    /// A `direct_response` with the same bytes as a replay.
    pub fn direct() -> Self {
        Self {
            name: "direct_response",
            against: "direct_response",
            action: Action::Answer,
            expected: Expected::NoExecutions,
            ..Self::plain()
        }
    }

    /// First executions under this plugin configuration.
    pub fn first(name: &'static str, plugin: Value) -> Self {
        Self { name, filter: Filter::Idempotency(plugin), ..Self::plain() }
    }

    /// First executions behind a filter that does nothing, or only holds.
    pub fn floor(name: &'static str) -> Self {
        Self { name, filter: Filter::Floor(name), ..Self::plain() }
    }

    /// Replays under this plugin configuration.
    pub fn replay(name: &'static str, plugin: Value) -> Self {
        Self {
            name,
            against: "direct_response",
            keys: Keys::Executed,
            expected: Expected::NoExecutions,
            ..Self::first(name, plugin)
        }
    }

    /// Returns a copy behind the matcher of `envoy-snippet --skip-uncovered` for the prefix `/other`.
    pub fn matched(&self, name: &'static str) -> Self {
        Self { name, has_matcher: true, ..self.clone() }
    }

    /// Sets the baseline variant.
    pub fn against(mut self, name: &'static str) -> Self {
        self.against = name;
        self
    }
}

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
    if whole["execution"] == "detached" {
        whole["execute_timeout"] = json!("20s");
        plugin["execute_cluster"] = json!("idempotency-execute");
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
        let many =
            json!({"max_connections": 100_000, "max_pending_requests": 100_000, "max_requests": 100_000});
        let mut builder = Envoy::builder()
            .without_filter()
            .workers(workers as usize)
            .origin_addr(around.upstream)
            .cluster_patch(json!({"circuit_breakers": {"thresholds": [many]}}));
        for variant in variants {
            builder = builder.listener(listener(variant, around.redis.addr()));
        }
        for (name, addr) in clusters {
            builder = builder.extra_cluster(cluster(name, *addr, false));
        }
        builder = with_execution(builder, &[forward()]);
        builder = with_direct_link(builder, "redis-direct", around.redis.addr());
        builder = with_link(builder, around.redis.addr(), &json!({"settings": {"op_timeout": "0.5s"}}));
        let start = Instant::now();
        let envoy = wait(builder.start());
        Self { envoy, started_in: start.elapsed() }
    }

    /// Returns a variant as a subject of the benchmark.
    pub fn subject(&self, variant: &Variant) -> Subject {
        let is_filter = matches!(variant.filter, Filter::Idempotency(_) | Filter::Floor(_) | Filter::Lua(_));
        Subject {
            name: variant.name.to_owned(),
            against: variant.against.to_owned(),
            port: self.envoy.addr_of(variant.name).port(),
            path: "/pay".to_owned(),
            method: variant.method,
            keys: variant.keys,
            expected: variant.expected,
            counter: Counter::Upstream,
            headers: String::new(),
            content: variant.content,
            replay_mark: is_filter.then_some("idempotent-replayed"),
            processes: vec![self.envoy.pid()],
        }
    }

    pub fn subjects(&self, variants: &[Variant]) -> Vec<Subject> {
        variants.iter().map(|variant| self.subject(variant)).collect()
    }
}

fn forward() -> Value {
    json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "0s"}})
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
            let secrets =
                [("KEY", "1"), ("HASH_KEY", "2")].map(|(name, digit)| (name.to_owned(), digit.repeat(64)));
            let filter = FilterSpec { wasm, vm_env: secrets.into(), ..filter };
            if variant.is_native {
                let mut filter = filter.to_json();
                native::convert(&mut filter, Some(&format!("redis://{redis}")), Path::new(""));
                listener.filters_before = vec![filter];
            } else if variant.has_matcher {
                let mut parts = Parts::new(&[SNIPPET]);
                parts.set("filter", filter.to_json().to_string()).set("covered_prefix", "/other");
                parts.set("covered_paths", parts.text("covered_path"));
                parts.set("other_paths", parts.text("skip_other_paths"));
                listener.filters_before = vec![value_of(&parts.text("http_filter"))];
            } else {
                listener.filter = Some(filter);
            }
        }
        Filter::Floor(name) if variant.is_native => {
            let module = repository().join("target/bench").join(name).with_extension("so");
            listener.filters_before = vec![json!({"name": name, "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters.http.dynamic_modules.v3.DynamicModuleFilter",
                "dynamic_module_config": {"module": {"local": {"filename": module}}}}})];
        }
        Filter::Floor(name) => {
            let module = repository().join("target/bench").join(name).with_extension("wasm");
            let filter = FilterSpec::new(variant.name, json!({}));
            listener.filter = Some(FilterSpec { wasm: Wasm::File(module), ..filter });
        }
        Filter::Lua(script) => {
            listener.filters_before = vec![json!({"name": "lua", "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
                "default_source_code": {"inline_string": script}}})];
        }
    }
    let answer = json!({"match": {"prefix": "/"}, "direct_response": {
        "status": 200, "body": {"inline_string": "a".repeat(ANSWER)}}});
    listener.routes = vec![if matches!(variant.action, Action::Answer) { answer } else { forward() }];
    listener.per_connection_buffer_limit_bytes = Some(4_194_304);
    // Disable features that would skew the measurement.
    listener.hcm_patch = json!({"stream_idle_timeout": "0s", "access_log": null});
    listener
}
