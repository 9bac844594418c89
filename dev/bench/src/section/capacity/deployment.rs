//! Sets a shop up as the manual does: `init --envoy`, `protect`, `serve-store` and Envoy.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::process::{self, resident_bytes};
use testkit::scratch::Scratch;
use testkit::{Envoy, Port, Process, StoreService, move_cluster, replace_text};

use super::payments::{CALLER_HEADER, payment};
use super::plan::Plan;
use super::store::Store;
use crate::{Fallible, load, upstream, wait};

const SHOP: &str = "crates/cli/tests/configuration/into/shops/retrying.yaml";
const SETTINGS: &str = "idempotency.yaml";
const MODULE: &str = "idempotency.wasm";
const WORKERS: usize = 2;

/// The folder in which `protect` has run.
pub struct Folder {
    scratch: Scratch,
    binary: PathBuf,
    upstream: SocketAddr,
    /// `None` for Redis, which Envoy reaches by itself.
    store_service_port: Option<Port>,
}

/// The processes that run the output of `protect`.
pub struct Deployment {
    envoy: Envoy,
    store_service: Option<StoreService>,
}

impl Folder {
    pub fn protect(plan: &Plan, store: &Store, upstream: SocketAddr) -> Fallible<Self> {
        let folder = Self {
            scratch: Scratch::with_files(&[("envoy.yaml", &read(SHOP))]),
            binary: plan.command.clone(),
            upstream,
            store_service_port: matches!(store, Store::Postgres(_)).then(Port::new),
        };

        let mut init = folder.command(&["init", "--envoy", "envoy.yaml", "--store", &store.url()]);
        init.args(["--scope", &format!("header:{CALLER_HEADER}")]);
        init.args(["--path", upstream::PAYMENT]);
        if let Store::Redis(_) = store {
            init.args(["--rate", &plan.rate.to_string()]);
        }
        process::run(&mut init);

        if let Some(port) = &folder.store_service_port {
            folder.edit_settings("127.0.0.1:9000", &port.addr().to_string())?;
        }
        // Another Envoy may have the usual admin port on this machine.
        process::run(&mut folder.command(&["protect", "--offline"]));
        Ok(folder)
    }

    pub fn deploy(&self) -> Fallible<Deployment> {
        let store_service = self.store_service_port.is_some().then(|| {
            let command = self.command(&["serve-store", "--admin-listen=127.0.0.1:0"]);
            wait(StoreService::ready(command))
        });

        let mut bootstrap = parse_yaml(&fs::read_to_string(self.file("protected.yaml"))?);
        // Envoy doesn't start in this folder.
        replace_text(&mut bootstrap, MODULE, &self.file(MODULE).to_string_lossy());
        move_cluster(&mut bootstrap, "shop", self.upstream);
        let mut builder = Envoy::shipped(bootstrap).native(false).workers(WORKERS);
        if store_service.is_some() {
            let token = fs::read_to_string(self.file("store-token"))?;
            builder = builder.env("IDEMPOTENCY_STORE_TOKEN", token.trim());
        }

        Ok(Deployment {
            envoy: wait(builder.start()),
            store_service,
        })
    }

    /// Starts an operator's command that reads every record.
    pub fn start_list(&self) -> Process {
        let command = self.command(&["list", "--newest", "--limit", "10"]);
        Process::start(command, self.file("list.log"))
    }

    fn edit_settings(&self, from: &str, to: &str) -> Fallible<()> {
        let settings = fs::read_to_string(self.file(SETTINGS))?;
        if !settings.contains(from) {
            return Err(format!("init wrote no {from:?}:\n{settings}").into());
        }
        self.scratch.put(SETTINGS, &settings.replace(from, to));
        Ok(())
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        // A variable could name another store.
        command.env_clear();
        command.args(arguments).current_dir(self.scratch.path());
        command
    }

    fn file(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }
}

impl Deployment {
    pub fn port(&self) -> u16 {
        self.envoy.addr().port()
    }

    /// Sends a payment whose number the load never reaches, and waits until it is stored.
    pub fn store_one_payment(&self) -> Fallible<()> {
        let request = payment(u64::MAX);
        let first = load::send(self.port(), &request)?;
        let retry = load::send(self.port(), &request)?;
        if !first.ran() || !retry.replays(&first) {
            return Err(format!("the first payment got {first:?}, and its retry {retry:?}").into());
        }
        wait(self.envoy.settled());
        Ok(())
    }

    pub fn resident_bytes(&self) -> BTreeMap<&'static str, u64> {
        let mut bytes = BTreeMap::from([("envoy", self.envoy.rss_bytes())]);
        if let Some(service) = &self.store_service {
            bytes.insert("store_service", resident_bytes(service.process.pid()));
        }
        bytes
    }
}
