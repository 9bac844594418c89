//! The bootstrap and the listeners that the tests' Envoys run with.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::configuration::blocks::{Plugin, Vm, WasmFilter};
use crate::merge::deep_merge;
use crate::merge::parse_yaml;
use crate::provided::built;

pub const DEFAULT_ACCESS_LOG: &str =
    "%RESPONSE_CODE% %RESPONSE_CODE_DETAILS% %FILTER_STATE(wasm.idempotency:PLAIN)% %REQ(:PATH)%";

/// Which build of the filter runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wasm {
    /// The release build.
    Dist,
    /// The build with the `test-hooks` feature.
    TestHooks,
    File(PathBuf),
}

impl Wasm {
    /// Returns the module's path.
    pub fn path(&self) -> PathBuf {
        static DIST: LazyLock<PathBuf> =
            LazyLock::new(|| built("IDEMPOTENCY_WASM", "build", "dist/idempotency.wasm"));
        static TEST_HOOKS: LazyLock<PathBuf> = LazyLock::new(|| {
            built(
                "IDEMPOTENCY_TEST_WASM",
                "build-test-hooks",
                "target/test-hooks/idempotency.wasm",
            )
        });

        let path: &Path = match self {
            Wasm::Dist => &DIST,
            Wasm::TestHooks => &TEST_HOOKS,
            Wasm::File(path) => return path.clone(),
        };
        assert!(path.is_file(), "no Wasm module at {}", path.display());
        path.canonicalize().expect("the module's path")
    }
}

pub fn repository() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

/// How a Wasm filter gets the bodies of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyWay {
    /// With `allow_on_headers_stop_iteration`.
    Envoy,
    /// From a reader in its own VM, as under Istio.
    Reader,
    /// From a reader in another VM, as under Envoy Gateway.
    ReaderApart,
}

impl BodyWay {
    /// The way that `IDEMPOTENCY_BODY` selects.
    fn asked_for() -> BodyWay {
        match std::env::var("IDEMPOTENCY_BODY").as_deref() {
            Err(_) | Ok("" | "envoy") => BodyWay::Envoy,
            Ok("reader") => BodyWay::Reader,
            Ok("reader-apart") => BodyWay::ReaderApart,
            Ok(way) => panic!("IDEMPOTENCY_BODY={way}: expected envoy, reader or reader-apart"),
        }
    }
}

/// One instance of the filter in a chain.
#[derive(Clone, Debug)]
pub struct FilterSpec {
    /// The HTTP filter's name; also the plugin's, unless that is set.
    pub name: String,
    pub plugin: Value,
    pub plugin_as_struct: bool,
    pub plugin_name: Option<String>,
    pub root_id: String,
    /// Default: the filter's name. Filters with the same id, module and VM configuration share a VM
    /// on each worker.
    pub vm_id: Option<String>,
    pub wasm: Wasm,
    pub headers_stop_iteration: bool,
    /// A listener puts the reader right in front of the filter, sets `body_from`, and leaves out
    /// `allow_on_headers_stop_iteration`.
    pub body_way: BodyWay,
    /// Environment of the VM. The first filter of a VM decides.
    pub vm_env: BTreeMap<String, String>,
    /// Merged into the plugin's `PluginConfig` message.
    pub patch: Value,
}

impl FilterSpec {
    pub fn new(name: &str, plugin: Value) -> FilterSpec {
        FilterSpec {
            name: name.to_owned(),
            plugin,
            plugin_as_struct: false,
            plugin_name: None,
            root_id: "idempotency".to_owned(),
            vm_id: None,
            wasm: Wasm::Dist,
            headers_stop_iteration: true,
            body_way: BodyWay::asked_for(),
            vm_env: BTreeMap::new(),
            patch: json!({}),
        }
    }

    /// A body reader in this filter's VM, or in one of its own.
    pub fn reader(&self, is_apart: bool) -> FilterSpec {
        let name = format!("{}-reader", self.name);
        let vm_id = if is_apart {
            &name
        } else {
            self.vm_id.as_ref().unwrap_or(&self.name)
        };
        FilterSpec {
            vm_id: Some(vm_id.clone()),
            plugin: json!({"role": "body_reader"}),
            plugin_name: None,
            headers_stop_iteration: false,
            name,
            ..self.clone()
        }
    }

    /// This filter, set to get bodies from a reader.
    pub fn behind_reader(&self) -> FilterSpec {
        let mut filter = FilterSpec {
            headers_stop_iteration: false,
            ..self.clone()
        };
        if let Some(plugin) = filter.plugin.as_object_mut() {
            plugin.insert("body_from".to_owned(), json!("reader"));
        }
        filter
    }

    /// The HTTP filters that `body_way` needs.
    fn chain(&self) -> Vec<Value> {
        match self.body_way {
            BodyWay::Envoy => vec![self.to_json()],
            BodyWay::Reader | BodyWay::ReaderApart => {
                let reader = self.reader(self.body_way == BodyWay::ReaderApart);
                vec![reader.to_json(), self.behind_reader().to_json()]
            }
        }
    }

    /// The HTTP filter as Envoy reads it.
    pub fn to_json(&self) -> Value {
        let plugin = &self.plugin;
        let configuration = if self.plugin_as_struct {
            json!({"@type": "type.googleapis.com/google.protobuf.Struct", "value": plugin})
        } else {
            // A string is passed verbatim, so that tests can supply invalid JSON.
            let text = plugin
                .as_str()
                .map_or_else(|| plugin.to_string(), str::to_owned);
            json!({"@type": "type.googleapis.com/google.protobuf.StringValue", "value": text})
        };

        let mut filter = parse_yaml(&WasmFilter::new(Vm::default(), Plugin::new("{}")).to_string());
        filter["name"] = json!(self.name);
        let plugin = &mut filter["typed_config"]["config"];
        let own = json!({
            "name": self.plugin_name.as_ref().unwrap_or(&self.name),
            "root_id": self.root_id,
            "failure_policy": "FAIL_RELOAD",
            "allow_on_headers_stop_iteration": self.headers_stop_iteration.then_some(true),
            "vm_config": {
                "vm_id": self.vm_id.as_ref().unwrap_or(&self.name),
                "code": {"local": {"filename": self.wasm.path()}},
                "environment_variables": (!self.vm_env.is_empty()).then(|| json!({"key_values": self.vm_env})),
            },
        });

        deep_merge(plugin, &own);
        plugin["configuration"] = configuration;
        deep_merge(plugin, &self.patch);
        filter
    }
}

/// One listener with an HTTP connection manager.
#[derive(Clone, Debug)]
pub struct ListenerSpec {
    pub name: String,
    pub filter: Option<FilterSpec>,
    pub filters_before: Vec<Value>,
    /// Puts the Lua filter that the Wasm module needs for gRPC right behind the filter. The native
    /// module gets none.
    pub grpc_lua: bool,
    pub filters_after: Vec<Value>,
    pub routes: Vec<Value>,
    pub virtual_host: Value,
    pub hcm_patch: Value,
    pub listener_patch: Value,
    pub access_log_format: String,
    pub per_connection_buffer_limit_bytes: Option<u32>,
}

impl ListenerSpec {
    pub fn new(name: &str, filter: Option<FilterSpec>) -> ListenerSpec {
        ListenerSpec {
            name: name.to_owned(),
            filter,
            filters_before: vec![],
            grpc_lua: false,
            filters_after: vec![],
            routes: vec![
                json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "15s"}}),
            ],
            virtual_host: json!({}),
            hcm_patch: json!({}),
            listener_patch: json!({}),
            access_log_format: DEFAULT_ACCESS_LOG.to_owned(),
            per_connection_buffer_limit_bytes: None,
        }
    }

    /// Panics if the listener has no filter.
    pub fn filter_mut(&mut self) -> &mut FilterSpec {
        self.filter.as_mut().expect("a listener with the filter")
    }

    pub fn to_json(&self, addr: SocketAddr, access_log: &Path) -> Value {
        let mut filters = self.filters_before.clone();
        filters.extend(self.filter.iter().flat_map(FilterSpec::chain));
        filters.extend(self.grpc_lua.then(grpc_lua));
        filters.extend(self.filters_after.iter().cloned());
        filters.push(json!({
            "name": "envoy.filters.http.router",
            "typed_config": {"@type": "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router"}
        }));

        let mut host = json!({"name": "all", "domains": ["*"], "routes": self.routes});
        deep_merge(&mut host, &self.virtual_host);
        let mut hcm = json!({
            "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
            "stat_prefix": self.name,
            "codec_type": "AUTO",
            "route_config": {"name": self.name, "virtual_hosts": [host]},
            "http_filters": filters,
            "access_log": [{
                "name": "envoy.access_loggers.file",
                "typed_config": {
                    "@type": "type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog",
                    "path": access_log,
                    "log_format": {
                        "text_format_source": {"inline_string": format!("{}\n", self.access_log_format)}
                    }
                }
            }]
        });
        deep_merge(&mut hcm, &self.hcm_patch);

        let mut listener = json!({
            "@type": "type.googleapis.com/envoy.config.listener.v3.Listener",
            "name": self.name,
            "stat_prefix": self.name,
            "address": {"socket_address": socket_address(addr)},
            "filter_chains": [{
                "filters": [{"name": "envoy.filters.network.http_connection_manager", "typed_config": hcm}]
            }]
        });
        if let Some(limit) = self.per_connection_buffer_limit_bytes {
            listener["per_connection_buffer_limit_bytes"] = json!(limit);
        }
        deep_merge(&mut listener, &self.listener_patch);
        listener
    }
}

/// One of Envoy's HTTP filters. `kind` is the end of its type, such as `buffer.v3.Buffer`.
pub fn http_filter(kind: &str, mut settings: Value) -> Value {
    settings["@type"] = json!(format!(
        "type.googleapis.com/envoy.extensions.filters.http.{kind}"
    ));
    json!({"name": kind, "typed_config": settings})
}

/// The metadata by which a route tells the filter that the retry guard stops its retries.
pub fn guarded_metadata() -> Value {
    json!({"filter_metadata": {"idempotency_retry_guard": {"guarded": ""}}})
}

/// An HTTP filter in Lua.
pub fn lua(script: &str) -> Value {
    json!({
        "name": "lua",
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
            "default_source_code": {"inline_string": script}
        }
    })
}

/// The Lua filter with which the Wasm module replays gRPC messages.
pub fn grpc_lua() -> Value {
    parse_yaml(&crate::configuration::lua_filter())
}

/// A static cluster of one endpoint.
pub fn cluster(name: &str, addr: SocketAddr, http2: bool) -> Value {
    let mut cluster = json!({
        "name": name,
        "type": "STATIC",
        "connect_timeout": "10s",
        "load_assignment": {"cluster_name": name, "endpoints": endpoints(&[addr])}
    });
    if http2 {
        cluster["typed_extension_protocol_options"] = json!({
            "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
                "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
                "explicit_http_config": {"http2_protocol_options": {}}
            }
        });
    }
    cluster
}

/// The `endpoints` of a cluster's `load_assignment`.
pub fn endpoints(addrs: &[SocketAddr]) -> Value {
    let endpoint =
        |addr| json!({"endpoint": {"address": {"socket_address": socket_address(addr)}}});
    json!([{"lb_endpoints": addrs.iter().copied().map(endpoint).collect::<Value>()}])
}

/// The bootstrap; the listeners come from `lds_file`.
pub fn bootstrap(clusters: &[Value], lds_file: &Path, patch: &Value) -> Value {
    let mut bootstrap = json!({
        "node": {"id": "e2e", "cluster": "e2e"},
        "admin": {"address": {"socket_address": {"address": "127.0.0.1", "port_value": 0}}},
        "static_resources": {"clusters": clusters},
        "dynamic_resources": {"lds_config": {"resource_api_version": "V3", "path_config_source": {"path": lds_file}}},
        // Keeps the warning about a missing connection limit out of the logs.
        "overload_manager": {
            "resource_monitors": [{
                "name": "envoy.resource_monitors.global_downstream_max_connections",
                "typed_config": {
                    "@type": "type.googleapis.com/envoy.extensions.resource_monitors.downstream_connections.v3.DownstreamConnectionsConfig",
                    "max_active_downstream_connections": 50000
                }
            }]
        }
    });
    deep_merge(&mut bootstrap, patch);
    bootstrap
}

fn socket_address(addr: SocketAddr) -> Value {
    json!({"address": addr.ip().to_string(), "port_value": addr.port()})
}
