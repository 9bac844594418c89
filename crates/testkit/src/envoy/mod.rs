//! Configures, runs and inspects a real Envoy for one test.

pub mod config;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::config::repository;
pub use self::config::{FilterSpec, ListenerSpec, Wasm};
use super::client::{ClientError, H1, Request};
use super::default_plugin;
use super::merge::deep_merge;
use super::native;
use super::port::Port;
use super::process::{Process, resident_bytes, run, tail};
use super::wait::{PATIENCE, poll_until};
use crate::Origin;

const FILTER: &str = "idempotency";
const MAIN: &str = "main";
/// The listener of clients in the shipped configurations.
const INGRESS: &str = "ingress";

/// The binary of `ENVOY_PATH`, or the newest that `make setup` installed.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("ENVOY_PATH").filter(|path| !path.is_empty()) {
        let path = PathBuf::from(path);
        assert!(path.is_file(), "ENVOY_PATH={}: no such file", path.display());
        return path;
    }
    let version = |path: &PathBuf| -> Vec<u32> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        name.trim_start_matches("envoy-").split('.').map(|part| part.parse().unwrap_or(0)).collect()
    };
    let tools = std::fs::read_dir(repository().join(".tools")).into_iter().flatten().flatten();
    tools
        .map(|entry| entry.path())
        .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("envoy-")))
        .filter(|path| path.join("envoy/_bin/envoy").is_file())
        .max_by_key(version)
        .map(|path| path.join("envoy/_bin/envoy"))
        .expect("no Envoy: run `make setup`, or set ENVOY_PATH")
}

/// Returns the version that `envoy --version` reports.
pub fn binary_version() -> [u32; 3] {
    let said = run(Command::new(binary()).arg("--version"));
    // `PATH  version: COMMIT/1.40.0/Clean/RELEASE/BoringSSL`
    let (_, build) = said.split_once("version: ").expect("a version");
    let parts =
        build.split('/').nth(1).expect("a version").split('.').map(|part| part.parse().expect("a number"));
    parts.collect::<Vec<u32>>().try_into().expect("three numbers")
}

/// The options of an Envoy. Methods about a filter or listener mean the main ones.
pub struct Builder {
    workers: usize,
    main: ListenerSpec,
    listeners: Vec<ListenerSpec>,
    extra_listeners: Vec<Value>,
    origin: SocketAddr,
    origin_http2: bool,
    cluster_patch: Value,
    clusters: Vec<Value>,
    bootstrap_patch: Value,
    env: Vec<(String, String)>,
    component_log_level: String,
    drain_time_s: u32,
    shipped: Option<Value>,
    ports: [u16; 2],
    is_native: bool,
}

impl Builder {
    fn new() -> Builder {
        Builder {
            workers: 2,
            main: ListenerSpec::new(MAIN, Some(FilterSpec::new(FILTER, default_plugin()))),
            listeners: vec![],
            extra_listeners: vec![],
            origin: ([127, 0, 0, 1], 1).into(),
            origin_http2: false,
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

    /// An environment variable of the wasm VM, or of Envoy for the native module.
    pub fn vm_env(mut self, name: &str, value: &str) -> Builder {
        self.main.filter_mut().vm_env.insert(name.to_owned(), value.to_owned());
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

    pub fn origin_addr(mut self, addr: SocketAddr) -> Builder {
        self.origin = addr;
        self
    }

    pub fn origin_http2(mut self, on: bool) -> Builder {
        self.origin_http2 = on;
        self
    }

    /// Merged into the cluster `origin`.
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

    /// Envoy's `--component-log-level`, `info` for both builds of the filter by default; other components log warnings.
    pub fn component_log_level(mut self, levels: &str) -> Builder {
        self.component_log_level = levels.to_owned();
        self
    }

    /// Sets the drain time (1 s by default), after which a replaced listener closes its connections.
    pub fn drain_time_s(mut self, seconds: u32) -> Builder {
        self.drain_time_s = seconds;
        self
    }

    /// Sets the main port and a shipped configuration's admin port; 0 picks a free one. Panics if `main` is taken.
    pub fn ports(mut self, main: u16, admin: u16) -> Builder {
        self.ports = [main, admin];
        self
    }

    pub async fn start(self) -> Envoy {
        self.try_start().await.unwrap_or_else(|log| panic!("Envoy did not start:\n{}", tail(&log)))
    }

    /// Starts Envoy in front of a new origin.
    pub async fn with_origin(self) -> (Envoy, Origin) {
        let origin = Origin::start().await;
        (self.origin_addr(origin.addr()).start().await, origin)
    }

    /// Like `start`, but returns the log if Envoy rejects the configuration.
    pub async fn try_start(self) -> Result<Envoy, String> {
        let dir =
            tempfile::Builder::new().prefix("idempotency-envoy-").tempdir().expect("a temporary directory");
        std::fs::create_dir(dir.path().join("lds")).expect("the listeners' directory");
        let mut reserved: BTreeMap<String, Port> =
            self.listeners.iter().map(|listener| (listener.name.clone(), Port::new())).collect();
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

/// A running Envoy, killed on drop. A failing test prints the tail of its log.
pub struct Envoy {
    options: Builder,
    reserved: BTreeMap<String, Port>,
    process: Option<Process>,
    admin: SocketAddr,
    pushes: usize,
    death_expected: bool,
    dir: TempDir,
}

impl Envoy {
    pub fn builder() -> Builder {
        Builder::new()
    }

    /// Runs a whole bootstrap, such as one of the shipped files, in the project's folder. Its listener `ingress` is the main
    /// one. Options about listeners, filters and clusters have no effect.
    pub fn shipped(mut bootstrap: Value) -> Builder {
        const CONFIG: &str = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config/http_filters/0/typed_config/config";
        const CAPABILITIES: &str = "capability_restriction_config";
        // Before 1.40, this setting is a sibling of `vm_config`.
        if binary_version() < [1, 40, 0]
            && let Some(config) = bootstrap.pointer_mut(CONFIG).and_then(Value::as_object_mut)
            && let Some(capabilities) =
                config.get_mut("vm_config").and_then(|vm| vm.as_object_mut()?.remove(CAPABILITIES))
        {
            config.insert(CAPABILITIES.to_owned(), capabilities);
        }
        Builder { workers: 1, shipped: Some(bootstrap), ..Builder::new() }
    }

    /// The main listener's address.
    pub fn addr(&self) -> SocketAddr {
        self.addr_of(MAIN)
    }

    pub fn addr_of(&self, listener: &str) -> SocketAddr {
        self.reserved.get(listener).unwrap_or_else(|| panic!("no listener {listener}")).addr()
    }

    pub fn admin_addr(&self) -> SocketAddr {
        self.admin
    }

    /// Envoy's temporary directory: its configuration and logs.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn pid(&self) -> u32 {
        self.running().pid()
    }

    pub fn rss_bytes(&self) -> u64 {
        resident_bytes(self.pid())
    }

    pub async fn admin_get(&self, path: &str) -> String {
        self.admin_call("GET", path).await
    }

    pub async fn admin_post(&self, path: &str) -> String {
        self.admin_call("POST", path).await
    }

    /// A counter or gauge; 0 if it does not exist.
    pub async fn stat(&self, name: &str) -> u64 {
        self.stats_matching(&format!("^{}$", escape(name))).await.remove(name).unwrap_or(0)
    }

    /// All counters and gauges whose names begin with `prefix`.
    pub async fn stats(&self, prefix: &str) -> BTreeMap<String, u64> {
        self.stats_matching(&format!("^{}", escape(prefix))).await
    }

    /// A counter or gauge of the filter.
    pub async fn metric(&self, name: &str) -> u64 {
        self.stat(&format!("wasmcustom.idempotency.{name}")).await
    }

    pub async fn wait_stat(&self, name: &str, at_least: u64, deadline: Duration) {
        poll_until(deadline, &format!("{name} >= {at_least}"), async || {
            (self.stat(name).await >= at_least).then_some(())
        })
        .await;
    }

    pub async fn wait_metric(&self, name: &str, at_least: u64, deadline: Duration) {
        self.wait_stat(&format!("wasmcustom.idempotency.{name}"), at_least, deadline).await;
    }

    /// Waits until no request is in flight and no write is pending.
    pub async fn settled(&self) {
        poll_until(PATIENCE, "gauges back at zero", async || {
            let mut sum = 0;
            for gauge in ["in_flight", "outbox", "detached_bytes"] {
                sum += self.metric(gauge).await;
            }
            (sum == 0).then_some(())
        })
        .await;
    }

    /// Waits until idle, then asserts that no store or internal error occurred.
    pub async fn assert_sound(&self) {
        self.settled().await;
        for name in ["unexpected_events", "host_errors", "stale_writes", "store_errors", "outbox_dropped"] {
            assert_eq!(self.metric(name).await, 0, "{name}");
        }
    }

    /// How many workers have had a connection of the main listener.
    pub async fn workers_that_served(&self) -> usize {
        let stats = self.stats(&format!("listener.{MAIN}.worker_")).await;
        stats.iter().filter(|(name, count)| name.ends_with(".downstream_cx_total") && **count > 0).count()
    }

    pub fn access_log_lines(&self) -> Vec<String> {
        let text = std::fs::read(self.access_log(MAIN)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        // Skip a partially written last line.
        text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect()
    }

    /// Waits for a matching line in the main listener's access log.
    pub async fn wait_access_log(&self, matches: impl Fn(&str) -> bool, deadline: Duration) -> String {
        poll_until(deadline, "the line in the access log", async || {
            self.access_log_lines().into_iter().find(|line| matches(line))
        })
        .await
    }

    /// Returns the path of the bootstrap file.
    pub fn configuration(&self) -> PathBuf {
        self.dir.path().join("envoy.json")
    }

    pub fn log(&self) -> PathBuf {
        self.dir.path().join("envoy.log")
    }

    pub fn log_text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log()).unwrap_or_default()).into_owned()
    }

    pub fn log_contains(&self, text: &str) -> bool {
        self.log_text().contains(text)
    }

    /// Whether a VM of the filter has trapped.
    pub fn has_trapped(&self) -> bool {
        let log = self.log_text();
        ["Function: proxy_on_", "panicked at", "wasm_fail_stream"].iter().any(|sign| log.contains(sign))
            || self.access_log_lines().iter().any(|line| line.contains("wasm_fail_stream"))
    }

    pub async fn wait_log(&self, text: &str, deadline: Duration) {
        poll_until(deadline, &format!("{text:?} in the log of Envoy"), async || {
            self.log_contains(text).then_some(())
        })
        .await;
    }

    /// Kills Envoy without a drain.
    pub fn kill9(&mut self) {
        let death = self.process.as_mut().and_then(Process::kill);
        self.report(death);
    }

    /// Sends SIGSTOP. Connections stay open.
    pub fn pause(&self) {
        self.running().pause();
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.running().resume();
    }

    fn running(&self) -> &Process {
        self.process.as_ref().expect("a running Envoy")
    }

    /// Restarts Envoy with the same configuration and ports. In-memory state is lost.
    pub async fn restart(&mut self) {
        self.kill9();
        self.boot().await.unwrap_or_else(|log| panic!("Envoy did not start again:\n{}", tail(&log)));
    }

    /// Allows Envoy to crash without failing the test.
    pub fn expect_death(&mut self) {
        self.death_expected = true;
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.exited().is_none())
    }

    /// Pushes the main listener with another plugin configuration. Once this returns, new connections get it on every
    /// worker; old ones keep the old one until the drain time is over. `Err`: Envoy refused it, and why.
    pub async fn reload_listener(&mut self, plugin: Value) -> Result<(), String> {
        self.reload(|main| main.filter_mut().plugin = plugin).await
    }

    /// Updates the main listener. A rejected change is rolled back.
    pub async fn reload(&mut self, change: impl FnOnce(&mut ListenerSpec)) -> Result<(), String> {
        let old = self.options.main.clone();
        change(&mut self.options.main);
        let pushed = self.push(1).await;
        if pushed.is_err() {
            self.options.main = old;
        }
        pushed
    }

    /// Replaces the Redis link's listeners with equivalent ones. Returns their count.
    pub async fn replace_link(&mut self) -> usize {
        let prefix = json!(format!("push_{}", self.pushes));
        let of_link =
            |listener: &&mut Value| listener["name"].as_str().is_some_and(|name| name.starts_with("redis"));
        let replaced = self.options.extra_listeners.iter_mut().filter(of_link);
        let replaced = replaced.map(|listener| listener["stat_prefix"] = prefix.clone()).count();
        self.push(replaced).await.expect("accepted listeners");
        replaced
    }

    /// Pushes all listeners, expecting `changed` updates.
    async fn push(&mut self, changed: usize) -> Result<(), String> {
        assert!(self.options.shipped.is_none(), "static listeners can't be reloaded");
        let stats = async |envoy: &Envoy| envoy.try_listener_stats().await.expect("the admin port of Envoy");
        let before = stats(self).await;
        let log_before = self.log_text().len();
        self.write_listeners();
        let refused = poll_until(PATIENCE, "an answer to the pushed listeners", async || {
            stats(self).await.settled_after(&before, changed * self.options.workers)
        })
        .await;
        if refused { Err(self.log_text().split_off(log_before)) } else { Ok(()) }
    }

    /// Waits until the replaced listeners have drained.
    pub async fn wait_drained(&self, deadline: Duration) {
        poll_until(deadline, "the old listeners drained", async || {
            let stats = self.stats("listener_manager.").await;
            let left = |name: &str| stats.get(&format!("listener_manager.{name}")).copied().unwrap_or(0);
            (left("total_filter_chains_draining") + left("total_listeners_draining") == 0).then_some(())
        })
        .await;
    }

    /// Fails the test if Envoy crashed unexpectedly.
    fn report(&self, death: Option<String>) {
        if let Some(death) = death.filter(|_| !self.death_expected) {
            panic!("{death}; the end of its log:\n{}", tail(&self.log_text()));
        }
    }

    fn access_log(&self, listener: &str) -> PathBuf {
        let name = if listener == MAIN { "access.log".to_owned() } else { format!("access-{listener}.log") };
        self.dir.path().join(name)
    }

    /// Adapts a configuration to the selected module.
    fn for_host(&self, mut part: Value) -> Value {
        if self.options.is_native {
            let shipped =
                self.options.shipped.as_ref().map(|bootstrap| &bootstrap["static_resources"]["clusters"]);
            let own = json!(self.options.clusters);
            let redis = native::redis_of(shipped.unwrap_or(&own));
            native::convert(&mut part, redis.as_deref(), &self.dir.path().join("execute.sock"));
        }
        part
    }

    fn listeners_json(&self) -> Value {
        let mut all: Vec<Value> = std::iter::once(&self.options.main)
            .chain(&self.options.listeners)
            .map(|listener| listener.to_json(self.addr_of(&listener.name), &self.access_log(&listener.name)))
            .collect();
        all.extend(self.options.extra_listeners.iter().cloned());
        self.for_host(Value::Array(all))
    }

    fn lds_file(&self) -> PathBuf {
        self.dir.path().join("lds").join("listeners.json")
    }

    /// Envoy watches for a file that is moved into place.
    fn write_listeners(&mut self) {
        self.pushes += 1;
        let mut listeners = self.listeners_json();
        let version = self.pushes.to_string();
        let text = json!({"version_info": version, "resources": listeners.take()}).to_string();
        let draft = self.dir.path().join("lds").join(format!("draft-{version}"));
        std::fs::write(&draft, text).expect("writing the listeners");
        std::fs::rename(&draft, self.lds_file()).expect("moving the listeners into place");
    }

    fn write_bootstrap(&self) {
        let options = &self.options;
        if let Some(bootstrap) = &options.shipped {
            return self.write_shipped(bootstrap.clone());
        }
        let mut origin = config::cluster("origin", options.origin, options.origin_http2);
        deep_merge(&mut origin, &options.cluster_patch);
        let mut clusters = vec![origin];
        clusters.extend(options.clusters.iter().cloned());
        let bootstrap = config::bootstrap(&clusters, &self.lds_file(), &options.bootstrap_patch);
        self.write(bootstrap);
    }

    fn write_shipped(&self, mut bootstrap: Value) {
        let address = |port: u16| json!({"socket_address": {"address": "127.0.0.1", "port_value": port}});
        bootstrap["admin"]["address"] = address(self.options.ports[1]);
        let listeners = bootstrap["static_resources"]["listeners"].as_array_mut().expect("listeners");
        let ingress = listeners.iter_mut().find(|listener| listener["name"] == INGRESS).expect("ingress");
        ingress["address"] = address(self.addr().port());
        self.write(bootstrap);
    }

    fn write(&self, bootstrap: Value) {
        let text = serde_json::to_string_pretty(&self.for_host(bootstrap)).expect("JSON");
        std::fs::write(self.configuration(), text).expect("writing the bootstrap");
    }

    async fn boot(&mut self) -> Result<(), String> {
        let admin_file = self.dir.path().join("admin-address");
        // A restart must not read the previous admin address.
        let _ = std::fs::remove_file(&admin_file);
        let mut command = Command::new(binary());
        command
            // The shipped files use paths relative to the repository.
            .current_dir(repository())
            .arg("--config-path")
            .arg(self.configuration())
            .arg("--admin-address-path")
            .arg(&admin_file)
            .args(["--disable-hot-restart", "--concurrency", &self.options.workers.to_string()])
            .args(["--log-level", "warning", "--component-log-level", &self.options.component_log_level])
            // Otherwise Envoy only warns about a misspelt field in a pushed listener.
            .arg("--reject-unknown-dynamic-fields")
            .args(["--file-flush-interval-msec", "20"])
            .args(["--drain-time-s", &self.options.drain_time_s.to_string()])
            .args(["--drain-strategy", "immediate"])
            .env("ENVOY_DYNAMIC_MODULES_SEARCH_PATH", native::folder())
            .envs(self.options.env.iter().cloned());
        if let (true, Some(filter)) = (self.options.is_native, &self.options.main.filter) {
            command.envs(&filter.vm_env);
        }
        let mut process = Process::start(command, self.log());
        let expected = match &self.options.shipped {
            Some(bootstrap) => bootstrap["static_resources"]["listeners"].as_array().map_or(0, Vec::len),
            None => 1 + self.options.listeners.len() + self.options.extra_listeners.len(),
        };
        let none = ListenerStats::default();
        let started = poll_until(PATIENCE, "Envoy ready", async || {
            if process.exited().is_some() {
                return Some(false);
            }
            self.admin = std::fs::read_to_string(&admin_file).ok()?.trim().parse().ok()?;
            if self.try_admin_call("GET", "/ready").await.ok()?.0 != 200 {
                return None;
            }
            let stats = self.try_listener_stats().await.ok()?;
            if self.options.shipped.is_some() {
                return (stats.created >= (expected * self.options.workers) as u64).then_some(true);
            }
            stats.settled_after(&none, expected * self.options.workers).map(|refused| !refused)
        })
        .await;
        if !started {
            process.kill();
            return Err(self.log_text());
        }
        self.process = Some(process);
        Ok(())
    }

    async fn try_listener_stats(&self) -> Result<ListenerStats, ClientError> {
        let stats = self.try_stats_matching("^listener_manager\\.").await?;
        let stat = |name: &str| stats.get(&format!("listener_manager.{name}")).copied().unwrap_or(0);
        Ok(ListenerStats {
            accepted: stat("lds.update_success"),
            refused: stat("lds.update_rejected")
                + stat("lds.update_failure")
                + stat("listener_create_failure"),
            created: stat("listener_create_success"),
        })
    }

    async fn stats_matching(&self, regex: &str) -> BTreeMap<String, u64> {
        self.try_stats_matching(regex).await.unwrap_or_else(|e| panic!("the admin port of Envoy: {e:?}"))
    }

    async fn try_stats_matching(&self, regex: &str) -> Result<BTreeMap<String, u64>, ClientError> {
        let path = format!("/stats?filter={}", utf8_percent_encode(regex, NON_ALPHANUMERIC));
        let (_, text) = self.try_admin_call("GET", &path).await?;
        // Histograms and texts have no single number.
        let number = |line: &str| {
            let (name, value) = line.split_once(": ")?;
            Some((name.to_owned(), value.trim().parse().ok()?))
        };
        Ok(text.lines().filter_map(number).collect())
    }

    async fn admin_call(&self, method: &str, path: &str) -> String {
        let answer = self.try_admin_call(method, path).await;
        answer.unwrap_or_else(|e| panic!("{method} {path} at the admin port of Envoy: {e:?}")).1
    }

    async fn try_admin_call(&self, method: &str, path: &str) -> Result<(u16, String), ClientError> {
        let request = Request::new(method, path).authority("admin").without("x-account-id");
        let response = H1::connect(self.admin).await?.send(&request).await?;
        Ok((response.status, response.text()))
    }
}

impl Drop for Envoy {
    fn drop(&mut self) {
        // If the test is failing, `Process` prints the log.
        if !std::thread::panicking() {
            let death = self.process.take().and_then(|mut process| process.kill());
            self.report(death);
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct ListenerStats {
    accepted: u64,
    refused: u64,
    created: u64,
}

impl ListenerStats {
    /// Returns whether the update was rejected, or `None` while it is pending. An accepted update completes once
    /// `on_workers` workers have the listener.
    fn settled_after(&self, before: &ListenerStats, on_workers: usize) -> Option<bool> {
        if self.refused > before.refused {
            return Some(true);
        }
        let accepted = self.accepted > before.accepted;
        (accepted && self.created >= before.created + on_workers as u64).then_some(false)
    }
}

fn escape(name: &str) -> String {
    name.chars().flat_map(|c| if c.is_alphanumeric() || c == '_' { vec![c] } else { vec!['\\', c] }).collect()
}
