//! The two proxies: instances of `run`, or Envoys in front of two store services. A stop or a kill
//! ends the command's process.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use testkit::cli::{Running, command, has_ended, url};
use testkit::scratch::Scratch;
use testkit::store_service::{CLUSTER, service_cluster};
use testkit::{Envoy, FakeService, Relay, StoreService, eventually};

use super::clients::{Clients, RULES};
use super::store::Store;

/// Half the default, so that the keys of a killed Envoy end sooner. No fault lasts as long.
pub const LEASE: Duration = Duration::from_secs(30);

/// How the proxies reach the store.
#[derive(Debug, Clone, Copy)]
pub enum Way {
    /// Each is an `idempotency run`, with its own Envoy.
    Run,
    /// Each is a plain Envoy that uses both store services. A stop or a kill hits a service.
    Service,
}

pub struct Proxies {
    instances: Instances,
    upstream: String,
    reloads: u64,
    scratch: Scratch,
}

enum Instances {
    Run(Vec<Running>),
    /// Each relay keeps the address of a service across its restarts.
    Service {
        envoys: Vec<Envoy>,
        services: Vec<(StoreService, Relay)>,
    },
}

/// The rules `retain` and `takeover`, named after their `on_abandoned`. Each reload adds an hour to
/// `record_ttl`, so that the configuration really changes.
fn rules(reloads: u64) -> Value {
    let rule = |name: String| {
        json!({"name": name, "match": {"path": {"prefix": format!("/{name}")}}, "scope": "shared", "on_abandoned": name,
            "lock_ttl": format!("{}s", LEASE.as_secs()), "record_ttl": format!("{}h", 24 + reloads)})
    };
    RULES.iter().map(|it| rule(it.name())).collect()
}

async fn service(store: &impl Store) -> StoreService {
    let mut command = command(&[
        "serve-store",
        "--listen=127.0.0.1:0",
        "--admin-listen=127.0.0.1:0",
        "--drain-time=1s",
    ]);
    command
        .args(store.options())
        .env_clear()
        .envs(store.environment());
    StoreService::ready(command).await
}

impl Proxies {
    pub async fn start<S: Store>(way: Way, fake_service: &FakeService, store: &S) -> Self {
        // `run` needs the other fields, so the instances are filled in below.
        let instances = Instances::Run(Vec::new());
        let mut proxies = Self {
            instances,
            upstream: url(fake_service),
            reloads: 0,
            scratch: Scratch::new(),
        };

        proxies.instances = match way {
            Way::Run => {
                let mut instances = Vec::new();
                for _ in 0..S::INSTANCES {
                    instances.push(proxies.run(store).await);
                }
                Instances::Run(instances)
            }
            Way::Service => {
                let (mut services, mut envoys) = (Vec::new(), Vec::new());
                for _ in 0..2 {
                    let service = service(store).await;
                    let relay = Relay::to(service.addr()).await;
                    services.push((service, relay));
                }

                let addrs: Vec<_> = services.iter().map(|(_, relay)| relay.addr()).collect();
                let mut plugin = testkit::default_plugin();
                plugin["store"] =
                    json!({"redis": {"cluster": CLUSTER, "service": {}, "format": "compact"}});
                plugin["store"]["redis"]["timeout"] = json!(S::TIMEOUT);
                plugin["rules"] = rules(0);

                for _ in 0..2 {
                    let builder = Envoy::builder()
                        .native(false)
                        .workers(2)
                        .plugin(plugin.clone());
                    let builder = builder
                        .extra_cluster(service_cluster(CLUSTER, &addrs))
                        .service_addr(fake_service.addr());
                    envoys.push(builder.start().await);
                }
                Instances::Service { envoys, services }
            }
        };

        proxies
    }

    fn write_rules(&self) -> String {
        let config = json!({"defaults": {"execution": "detached"}, "rules": rules(self.reloads)});
        self.scratch.put("idempotency.json", &config.to_string())
    }

    async fn run(&self, store: &impl Store) -> Running {
        Running::start_with(
            &self.upstream,
            &["--config", &self.write_rules(), "--json"],
            |command| {
                command.args(store.options()).envs(store.environment());
            },
        )
        .await
    }

    /// A single instance of `run` stands for both proxies.
    pub fn addrs(&self) -> [SocketAddr; 2] {
        [0, 1].map(|number| match &self.instances {
            Instances::Run(instances) => instances[number % instances.len()].addr,
            Instances::Service { envoys, .. } => envoys[number].addr(),
        })
    }

    /// Changes the rules, and waits until each proxy has loaded them.
    pub async fn reload(&mut self) {
        self.reloads += 1;
        if let Instances::Service { envoys, .. } = &mut self.instances {
            for envoy in envoys {
                envoy
                    .reload(|main| main.filter_mut().plugin["rules"] = rules(self.reloads))
                    .await
                    .unwrap();
            }
        } else if let Instances::Run(instances) = &self.instances {
            let counts = || {
                instances
                    .iter()
                    .map(|it| it.events("reloaded").len())
                    .collect::<Vec<_>>()
            };

            let before = counts();
            self.write_rules();
            eventually("both reload", async || {
                counts()
                    .iter()
                    .zip(&before)
                    .all(|(now, before)| now > before)
            })
            .await;
        }
    }

    /// Sends SIGTERM, and doesn't wait for the end.
    pub fn stop(&mut self, number: usize) {
        match &mut self.instances {
            Instances::Run(instances) => instances[number].signal(libc::SIGTERM),
            Instances::Service { services, .. } => services[number].0.process.terminate(),
        }
    }

    pub async fn kill(&mut self, number: usize, clients: &Clients) {
        match &mut self.instances {
            Instances::Run(instances) => {
                let envoy = instances[number].envoy();
                instances[number].signal(libc::SIGKILL);
                eventually("Envoy ends with the command", async || has_ended(&envoy)).await;
                // Its keys are those of proxy `number`, or of both if one instance stands for both.
                clients.excuse((number..2).step_by(instances.len()));
            }
            Instances::Service { services, .. } => drop(services[number].0.process.kill()),
        }
    }

    /// Waits for the end of a process that was stopped or killed, and starts another.
    pub async fn replace(&mut self, number: usize, store: &impl Store, clients: &Clients) {
        match &mut self.instances {
            Instances::Run(instances) => {
                // A killed process has no exit code, and a stopped one must have ended well.
                assert!(matches!(
                    instances[number].exit_code().await,
                    None | Some(0)
                ))
            }
            Instances::Service { services, .. } => {
                let (old, relay) = &mut services[number];
                eventually("the service ends", async || old.process.exited().is_some()).await;
                *old = service(store).await;
                return relay.follow(old.addr());
            }
        }

        // Only an instance of `run` gets here. Its successor has a new address.
        let next = self.run(store).await;
        if let Instances::Run(instances) = &mut self.instances {
            instances[number] = next;
        }
        clients.move_to(self.addrs());
    }

    /// `run` needs a restart to use a new password of Redis. A store service reads the file again.
    pub async fn take_new_password(&mut self, store: &impl Store, clients: &Clients) {
        if let Instances::Run(_) = self.instances {
            for number in 0..2 {
                self.stop(number);
                self.replace(number, store, clients).await;
            }
        }
    }
}
