//! One Envoy, and the ways in which an operator gives it another file.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::envoy::binary;
use testkit::merge::parse_yaml;
use testkit::{
    PATIENCE, Port, Process, Protocol, Request, START_PATIENCE, eventually, native, poll_until,
    send_once,
};

use super::manual;
use super::plan::Delivery;

const INGRESS: &str = "ingress";
const WORKERS: u64 = 2;
const LISTENER_TYPE: &str = "type.googleapis.com/envoy.config.listener.v3.Listener";
const CLUSTER_TYPE: &str = "type.googleapis.com/envoy.config.cluster.v3.Cluster";

/// These times are above the slowest payment of the test, as the manual demands.
const FLAGS_FOR_TRANSITIONS: &str =
    "--drain-strategy immediate --drain-time-s 3 --parent-shutdown-time-s 4";

/// Where Envoy finds the listeners and the clusters of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Resources {
    Static,
    /// In files of LDS and CDS.
    Dynamic,
}

pub struct Proxy {
    process: Option<Process>,
    resources: Resources,
    /// Its command line, besides the file.
    flags: Vec<String>,
    /// The file that it runs, with its own ports.
    bootstrap: Value,
    /// By the listener's name.
    ports: BTreeMap<String, Port>,
    admin: Port,
    /// The number of processes that it has started.
    starts: usize,
    /// The number of hot restarts since the last cold start.
    epoch: usize,
    working_folder: PathBuf,
    files: TempDir,
}

impl Proxy {
    /// Starts an Envoy that can get a new configuration by LDS, a hot restart or a drain.
    pub async fn start(folder: &Path, file: &str, resources: Resources) -> Self {
        let flags = shlex::split(FLAGS_FOR_TRANSITIONS).unwrap();

        Self::start_with(folder, file, resources, flags).await
    }

    pub async fn start_as_documented(folder: &Path, file: &str) -> Self {
        Self::start_with(folder, file, Resources::Static, manual::envoy_flags()).await
    }

    pub async fn start_with(
        folder: &Path,
        file: &str,
        resources: Resources,
        flags: Vec<String>,
    ) -> Self {
        let mut proxy = Self {
            process: None,
            resources,
            flags,
            bootstrap: Value::Null,
            ports: BTreeMap::new(),
            admin: Port::new(),
            starts: 0,
            epoch: 0,
            working_folder: folder.to_owned(),
            files: tempfile::tempdir().unwrap(),
        };

        proxy.load(file);
        proxy.start_cold().await;
        proxy
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr_of(INGRESS)
    }

    pub fn addr_of(&self, listener: &str) -> SocketAddr {
        self.ports[listener].addr()
    }

    pub fn admin_addr(&self) -> SocketAddr {
        self.admin.addr()
    }

    /// Returns once nothing of the former file is left.
    pub async fn deliver(&mut self, file: &str, delivery: Delivery) {
        let former = self.bootstrap.take();
        self.load(file);

        match delivery {
            Delivery::Lds => self.push(&former).await,
            Delivery::HotRestart => self.restart_hot().await,
            Delivery::DrainAndRestart => {
                let (status, output) = self.run(manual::drain_command(self.admin_addr(), 30)).await;
                assert!(status.success(), "{output}");

                self.terminate().await;
                self.start_cold().await;
            }
        }
    }

    /// Replaces this many listeners by LDS, and returns while the old ones still drain.
    pub async fn replace_listeners(&mut self, file: &str, count: u64) {
        const CREATED: &str = "listener_manager.listener_create_success";
        let before = self.stats().await[CREATED];

        self.load(file);
        self.write_resources(LISTENER_TYPE, resources(&self.bootstrap, "listeners"));
        eventually("each worker has the new listeners", async || {
            self.stats().await[CREATED] >= before + count * WORKERS
        })
        .await;
    }

    /// Runs an operator's command to its end, and returns its status and its output.
    pub async fn run(&self, command: Command) -> (ExitStatus, String) {
        let log = tempfile::NamedTempFile::new_in(self.files.path()).unwrap();
        let mut process = Process::start(command, log.path());

        (wait_for_exit(&mut process).await, process.output())
    }

    /// Stops Envoy with SIGTERM.
    pub async fn terminate(&mut self) {
        let mut process = self.process.take().unwrap();
        assert_eq!(process.exited(), None, "Envoy has ended by itself");

        process.terminate();
        assert!(wait_for_exit(&mut process).await.success());
        self.remove_shared_memory();
    }

    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().unwrap()
    }

    /// Starts a process that has no predecessor, and waits until it serves.
    pub async fn start_cold(&mut self) {
        self.epoch = 0;
        let mut process = self.spawn();

        poll_until(START_PATIENCE, "Envoy serves", async || {
            assert_eq!(process.exited(), None, "Envoy has not started");
            self.serves().await.then_some(())
        })
        .await;
        self.process = Some(process);
    }

    /// Returns the old process, once the new one serves.
    pub async fn begin_hot_restart(&mut self) -> Process {
        self.epoch += 1;
        let child = self.spawn();
        let parent = self.process.replace(child).unwrap();

        poll_until(START_PATIENCE, "the new Envoy serves", async || {
            let info = parse_yaml(&self.admin("GET", "/server_info").await?);
            let is_new = info["command_line_options"]["restart_epoch"] == self.epoch;
            (is_new && info["state"] == "LIVE").then_some(())
        })
        .await;
        parent
    }

    async fn serves(&self) -> bool {
        // The test's client can't reach an admin interface on a Unix socket, so it asks the
        // listener.
        if self.has_admin_socket() {
            let request = Request::get("/");
            let answer = send_once(self.addr(), Protocol::Http1, &request).await;
            return answer.is_ok();
        }

        self.stats().await.get("listener_manager.workers_started") == Some(&1)
    }

    fn has_admin_socket(&self) -> bool {
        self.bootstrap.pointer("/admin/address/pipe").is_some()
    }

    /// Starts a new process, and waits until the old one has ended.
    async fn restart_hot(&mut self) {
        self.epoch += 1;
        let mut parent = self.process.take().unwrap();
        let mut child = self.spawn();

        let status = poll_until(START_PATIENCE, "the old Envoy ends", async || {
            assert_eq!(child.exited(), None, "the new Envoy has not started");
            parent.exited()
        })
        .await;
        assert!(status.success(), "{status}");
        self.process = Some(child);
    }

    /// Updates the resources in the order of xDS: new clusters come before the listeners, and old
    /// ones go after them.
    async fn push(&self, former: &Value) {
        let clusters = resources(&self.bootstrap, "clusters");
        let is_gone = |old: &&Value| !clusters.iter().any(|new| new["name"] == old["name"]);
        let gone = resources(former, "clusters").iter().filter(is_gone);
        let both: Vec<Value> = clusters.iter().chain(gone).cloned().collect();

        self.update("cluster_manager.cds", CLUSTER_TYPE, &both)
            .await;
        self.update(
            "listener_manager.lds",
            LISTENER_TYPE,
            resources(&self.bootstrap, "listeners"),
        )
        .await;
        self.update("cluster_manager.cds", CLUSTER_TYPE, clusters)
            .await;
    }

    /// Replaces the file of a discovery service, and waits until nothing warms or drains.
    async fn update(&self, service: &str, kind: &str, resources: &[Value]) {
        let accepted = format!("{service}.update_success");
        let before = self.stats().await[&accepted];
        self.write_resources(kind, resources);

        eventually(&accepted, async || {
            let stats = self.stats().await;
            assert_eq!(stats[&format!("{service}.update_rejected")], 0);

            let unsettled = stats["cluster_manager.warming_clusters"]
                + stats["listener_manager.total_listeners_warming"]
                + stats["listener_manager.total_listeners_draining"]
                + stats["listener_manager.total_filter_chains_draining"];
            stats[&accepted] > before && unsettled == 0
        })
        .await;
    }

    /// The counters and gauges of the managers of listeners and clusters. Empty if Envoy is down.
    async fn stats(&self) -> HashMap<String, u64> {
        // The pause keeps the polling from taking the CPU that Envoy needs.
        tokio::time::sleep(std::time::Duration::from_millis(40)).await;

        let text = self
            .admin("GET", "/stats?filter=_manager")
            .await
            .unwrap_or_default();
        text.lines()
            .filter_map(|line| line.split_once(": "))
            .filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?)))
            .collect()
    }

    /// Returns the body of a successful response of the admin interface.
    pub async fn admin(&self, method: &str, path: &str) -> Option<String> {
        let request = Request::new(method, path);
        let response = send_once(self.admin_addr(), Protocol::Http1, &request)
            .await
            .ok()?;

        (response.status == 200).then(|| response.text())
    }

    /// Parses a configuration, and gives its listeners and its admin interface the ports of this
    /// Envoy.
    fn load(&mut self, file: &str) {
        self.bootstrap = parse_yaml(file);
        if !self.has_admin_socket() {
            self.bootstrap["admin"]["address"]["socket_address"]["port_value"] =
                json!(self.admin.number());
        }

        for listener in self.bootstrap["static_resources"]["listeners"]
            .as_array_mut()
            .unwrap()
        {
            let name = listener["name"].as_str().unwrap().to_owned();

            if let Some(port) = listener.pointer_mut("/address/socket_address/port_value") {
                *port = json!(self.ports.entry(name).or_insert_with(Port::new).number());
            }
        }
    }

    fn spawn(&mut self) -> Process {
        self.starts += 1;
        fs::create_dir(self.working_folder()).unwrap();

        let mut command = Command::new(binary());
        command
            .current_dir(&self.working_folder)
            .arg("--config-path")
            .arg(self.write_bootstrap())
            .args(["--concurrency", &WORKERS.to_string()])
            .args(["--log-level", "error"])
            .args(&self.flags);
        if self.bootstrap.to_string().contains("dynamic_module_config") {
            command.env(native::SEARCH_PATH, native::folder());
        }

        // Tests run side by side, so each Envoy needs a base ID of its own for hot restarts.
        if let Some(base_id) = self.base_id().filter(|_| self.epoch > 0) {
            command.args(["--base-id", &base_id.to_string()]);
            command.args(["--restart-epoch", &self.epoch.to_string()]);
        } else if !self
            .flags
            .iter()
            .any(|flag| flag == "--disable-hot-restart")
        {
            command.args(["--use-dynamic-base-id", "--base-id-path"]);
            command.arg(self.base_id_file());
        }

        Process::start(command, self.working_folder().join("envoy.log"))
    }

    /// Writes the file for the next process. Dynamic resources go into files of their own.
    fn write_bootstrap(&self) -> PathBuf {
        let mut bootstrap = self.bootstrap.clone();

        if self.resources == Resources::Dynamic {
            let source = |kind, name| {
                let path = self.write_resources(kind, resources(&self.bootstrap, name));
                json!({"path_config_source": {"path": path}})
            };

            bootstrap["node"] = json!({"id": "shop", "cluster": "shop"});
            bootstrap["static_resources"] = json!({});
            bootstrap["dynamic_resources"] = json!({
                "cds_config": source(CLUSTER_TYPE, "clusters"),
                "lds_config": source(LISTENER_TYPE, "listeners"),
            });
        }

        let path = self.working_folder().join("envoy.json");
        fs::write(&path, bootstrap.to_string()).unwrap();
        path
    }

    /// Writes the file of LDS or CDS for resources of the type `kind`.
    fn write_resources(&self, kind: &str, resources: &[Value]) -> PathBuf {
        let mut resources = resources.to_vec();
        for resource in &mut resources {
            resource["@type"] = json!(kind);
        }

        // Envoy watches for a file that is moved into place.
        let draft = self.working_folder().join("draft");
        let (_, name) = kind.rsplit_once('.').unwrap();
        let path = self.working_folder().join(format!("{name}.json"));
        fs::write(&draft, json!({"resources": resources}).to_string()).unwrap();
        fs::rename(draft, &path).unwrap();
        path
    }

    /// Each process has its own files, so that the old one of a hot restart sees no update.
    fn working_folder(&self) -> PathBuf {
        self.files.path().join(self.starts.to_string())
    }

    fn base_id_file(&self) -> PathBuf {
        self.files.path().join("base-id")
    }

    fn base_id(&self) -> Option<u64> {
        fs::read_to_string(self.base_id_file())
            .ok()?
            .trim()
            .parse()
            .ok()
    }

    /// Removes the file that Envoy leaves behind for its base ID.
    fn remove_shared_memory(&self) {
        if let Some(base_id) = self.base_id() {
            let _ = fs::remove_file(format!("/dev/shm/envoy_shared_memory_{}", base_id * 10));
            let _ = fs::remove_file(self.base_id_file());
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.remove_shared_memory();
    }
}

fn resources<'a>(bootstrap: &'a Value, name: &str) -> &'a [Value] {
    bootstrap["static_resources"][name].as_array().unwrap()
}

async fn wait_for_exit(process: &mut Process) -> ExitStatus {
    poll_until(PATIENCE * 2, "the process ends", async || process.exited()).await
}
