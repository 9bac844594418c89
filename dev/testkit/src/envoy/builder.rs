//! The options that an Envoy is started with.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::{BodyWay, Envoy, FilterSpec, ListenerSpec, MAIN, Wasm, binary_version};
use crate::merge::deep_merge;
use crate::port::Port;
use crate::process::tail;
use crate::{FakeService, default_plugin, native};

const FILTER: &str = "idempotency";

impl Envoy {
    pub fn builder() -> Builder {
        Builder::new()
    }

    /// Runs a whole bootstrap, such as one of the shipped files, in the project's folder. Its
    /// listener `ingress` is the main one. Options about listeners, filters and clusters have no
    /// effect.
    pub fn shipped(mut bootstrap: Value) -> Builder {
        const CONFIG: &str = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config/http_filters/0/typed_config/config";
        const CAPABILITIES: &str = "capability_restriction_config";
        // Before 1.40, this setting is a sibling of `vm_config`.
        if binary_version() < [1, 40, 0]
            && let Some(config) = bootstrap.pointer_mut(CONFIG).and_then(Value::as_object_mut)
            && let Some(capabilities) = config
                .get_mut("vm_config")
                .and_then(|vm| vm.as_object_mut()?.remove(CAPABILITIES))
        {
            config.insert(CAPABILITIES.to_owned(), capabilities);
        }
        Builder {
            workers: 1,
            shipped: Some(bootstrap),
            ..Builder::new()
        }
    }
}

/// The options of an Envoy. Methods about a filter or listener mean the main ones.
pub struct Builder {
    pub(super) program: Option<PathBuf>,
    pub(super) workers: usize,
    pub(super) main: ListenerSpec,
    pub(super) listeners: Vec<ListenerSpec>,
    pub(super) extra_listeners: Vec<Value>,
    pub(super) service: SocketAddr,
    pub(super) service_http2: bool,
    pub(super) cluster_patch: Value,
    pub(super) clusters: Vec<Value>,
    pub(super) bootstrap_patch: Value,
    pub(super) env: Vec<(String, String)>,
    pub(super) component_log_level: String,
    pub(super) drain_time_s: u32,
    pub(super) shipped: Option<Value>,
    pub(super) ports: [u16; 2],
    pub(super) is_native: bool,
}

impl Builder {
    fn new() -> Builder {
        Builder {
            program: None,
            workers: 2,
            main: ListenerSpec::new(MAIN, Some(FilterSpec::new(FILTER, default_plugin()))),
            listeners: vec![],
            extra_listeners: vec![],
            service: ([127, 0, 0, 1], 1).into(),
            service_http2: false,
            cluster_patch: json!({}),
            clusters: vec![],
            bootstrap_patch: json!({}),
            env: vec![],
            component_log_level: "wasm:info,dynamic_modules:info".to_owned(),
            drain_time_s: 1,
            shipped: None,
            ports: [0, 0],
            is_native: native::is_asked_for(0),
        }
    }

    /// Starts this program in place of the usual binary.
    pub fn program(mut self, program: &Path) -> Builder {
        self.program = Some(program.to_owned());
        self
    }

    pub fn workers(mut self, workers: usize) -> Builder {
        self.workers = workers;
        self
    }

    /// Sets the plugin configuration. A string is passed verbatim, to allow invalid JSON.
    pub fn plugin(mut self, plugin: Value) -> Builder {
        self.main.filter_mut().plugin = plugin;
        self
    }

    pub fn wasm(mut self, wasm: Wasm) -> Builder {
        self.main.filter_mut().wasm = wasm;
        self
    }

    /// Selects the native or the Wasm module. The default comes from `make … HOST=…`.
    pub fn native(mut self, is_native: bool) -> Builder {
        self.is_native = is_native;
        self
    }

    /// Selects how the Wasm module gets bodies. The default comes from `IDEMPOTENCY_BODY`.
    pub fn body_way(mut self, way: BodyWay) -> Builder {
        self.main.filter_mut().body_way = way;
        self
    }

    /// An environment variable of the wasm VM, or of Envoy for the native module.
    pub fn vm_env(mut self, name: &str, value: &str) -> Builder {
        self.main
            .filter_mut()
            .vm_env
            .insert(name.to_owned(), value.to_owned());
        self
    }

    /// An environment variable of the Envoy process.
    pub fn env(mut self, name: &str, value: &str) -> Builder {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    pub fn without_filter(mut self) -> Builder {
        self.main.filter = None;
        self
    }

    /// Replaces the route table.
    pub fn routes(mut self, routes: Vec<Value>) -> Builder {
        self.main.routes = routes;
        self
    }

    pub fn filters_before(mut self, filters: Vec<Value>) -> Builder {
        self.main.filters_before = filters;
        self
    }

    pub fn filters_after(mut self, filters: Vec<Value>) -> Builder {
        self.main.filters_after = filters;
        self
    }

    pub fn hcm_patch(mut self, patch: Value) -> Builder {
        deep_merge(&mut self.main.hcm_patch, &patch);
        self
    }

    pub fn per_connection_buffer_limit_bytes(mut self, limit: u32) -> Builder {
        self.main.per_connection_buffer_limit_bytes = Some(limit);
        self
    }

    pub fn access_log_format(mut self, format: &str) -> Builder {
        self.main.access_log_format = format.to_owned();
        self
    }

    /// Applies `change` to the main listener.
    pub fn main(mut self, change: impl FnOnce(&mut ListenerSpec)) -> Builder {
        change(&mut self.main);
        self
    }

    /// Adds a listener with its own address (see `Envoy::addr_of`).
    pub fn listener(mut self, listener: ListenerSpec) -> Builder {
        self.listeners.push(listener);
        self
    }

    /// Adds a raw Envoy listener, including its address.
    pub fn extra_listener(mut self, mut listener: Value) -> Builder {
        listener["@type"] = json!("type.googleapis.com/envoy.config.listener.v3.Listener");
        self.extra_listeners.push(listener);
        self
    }

    pub fn service_addr(mut self, addr: SocketAddr) -> Builder {
        self.service = addr;
        self
    }

    pub fn service_http2(mut self, on: bool) -> Builder {
        self.service_http2 = on;
        self
    }

    /// HTTP/2 to the service, and the Lua filter that the Wasm module needs for gRPC.
    pub fn grpc(mut self) -> Builder {
        self.main.grpc_lua = true;
        self.service_http2(true)
    }

    /// Merged into the cluster `service`.
    pub fn cluster_patch(mut self, patch: Value) -> Builder {
        deep_merge(&mut self.cluster_patch, &patch);
        self
    }

    pub fn extra_cluster(mut self, cluster: Value) -> Builder {
        self.clusters.push(cluster);
        self
    }

    pub fn bootstrap_patch(mut self, patch: Value) -> Builder {
        deep_merge(&mut self.bootstrap_patch, &patch);
        self
    }

    /// Lets listeners be reached from inside this Envoy.
    pub fn internal_listeners(self) -> Builder {
        self.bootstrap_patch(json!({"bootstrap_extensions": [{
            "name": "envoy.bootstrap.internal_listener",
            "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener"
            },
        }]}))
    }

    /// Envoy's `--component-log-level`, `info` for both builds of the filter by default; other
    /// components log warnings.
    pub fn component_log_level(mut self, levels: &str) -> Builder {
        self.component_log_level = levels.to_owned();
        self
    }

    /// Sets the drain time (1 s by default), after which a replaced listener closes its
    /// connections.
    pub fn drain_time_s(mut self, seconds: u32) -> Builder {
        self.drain_time_s = seconds;
        self
    }

    /// Sets the main port and a shipped configuration's admin port; 0 picks a free one. Panics if
    /// `main` is taken.
    pub fn ports(mut self, main: u16, admin: u16) -> Builder {
        self.ports = [main, admin];
        self
    }

    pub async fn start(self) -> Envoy {
        self.try_start()
            .await
            .unwrap_or_else(|log| panic!("Envoy did not start:\n{}", tail(&log)))
    }

    /// Starts Envoy in front of a new fake service.
    pub async fn with_service(self) -> (Envoy, FakeService) {
        let service = FakeService::start().await;
        (self.service_addr(service.addr()).start().await, service)
    }

    /// Like `start`, but returns the log if Envoy rejects the configuration.
    pub async fn try_start(self) -> Result<Envoy, String> {
        let dir = tempfile::Builder::new()
            .prefix("idempotency-envoy-")
            .tempdir()
            .expect("a temporary directory");
        std::fs::create_dir(dir.path().join("lds")).expect("the listeners' directory");
        let mut reserved: BTreeMap<String, Port> = self
            .listeners
            .iter()
            .map(|listener| (listener.name.clone(), Port::new()))
            .collect();
        reserved.insert(self.main.name.clone(), Port::at(self.ports[0]));
        let mut envoy = Envoy {
            options: self,
            reserved,
            process: None,
            admin: ([127, 0, 0, 1], 0).into(),
            pushes: 0,
            death_expected: false,
            dir,
        };
        envoy.write_bootstrap();
        envoy.write_listeners();
        envoy.boot().await?;
        Ok(envoy)
    }
}
