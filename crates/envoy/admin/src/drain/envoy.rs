//! Sends the calls of a drain to Envoy's admin interface, and says what a failed one shows.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use envoy_model::envoy::Endpoint;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::call::Call;
use super::dump::Dump;
use crate::address::{Address, PATIENCE};
use crate::client::{Admin, CallError};
use crate::error::Error;
use crate::stats::Stats;

const STOP_POLL_PAUSE: Duration = Duration::from_millis(50);
const FORBIDDEN: u16 = 403;

pub struct Envoy {
    pub admin: Admin,
    address: Address,
    /// As of the first call.
    pub info: ServerInfo,
}

#[derive(Deserialize)]
pub struct ServerInfo {
    state: String,
    #[serde(deserialize_with = "parse_seconds")]
    pub uptime_current_epoch: Duration,
    #[serde(rename = "command_line_options")]
    pub options: CommandLine,
}

#[derive(Deserialize)]
pub struct CommandLine {
    drain_strategy: String,
    #[serde(default)]
    pub restart_epoch: u32,
    #[serde(default)]
    pub disable_hot_restart: bool,
    #[serde(deserialize_with = "parse_seconds")]
    pub parent_shutdown_time: Duration,
}

#[derive(Deserialize)]
struct Clusters {
    #[serde(default)]
    cluster_statuses: Vec<ClusterStatus>,
}

#[derive(Deserialize)]
struct ClusterStatus {
    name: String,
    #[serde(default)]
    host_statuses: Vec<Value>,
}

#[derive(Debug, thiserror::Error)]
pub enum Failed {
    #[error("{0}: {1}")]
    Call(Call, CallError),
    #[error("the response to {0} doesn't look like Envoy's")]
    Foreign(Call),
}

impl Envoy {
    /// Checks that an Envoy answers at this address, and has started.
    pub fn connect(address: &Address) -> Result<Self, Error> {
        let admin = Admin::at(address)?.with_timeout(PATIENCE);

        let info: ServerInfo = get_json(&admin, Call::ServerInfo)
            .map_err(|failed| Error::unreachable(describe_first_failure(address, &failed)))?;
        if !matches!(info.state.as_str(), "LIVE" | "DRAINING") {
            return Err(Error::refused(
                "nothing was changed, because Envoy is still starting and its listeners are not known yet",
            ));
        }

        Ok(Self {
            admin,
            address: address.clone(),
            info,
        })
    }

    /// Whether a drain closes each connection after its next response, and not only some.
    pub fn closes_connections_at_once(&self) -> bool {
        self.info.options.drain_strategy == "Immediate"
    }

    pub fn dump(&self) -> Result<Dump, Error> {
        Dump::parse(self.call(Call::ConfigDump)?)
    }

    /// The present hosts of each cluster.
    pub fn endpoints(&self) -> Result<BTreeMap<String, Vec<Endpoint>>, Error> {
        let clusters: Clusters =
            get_json(&self.admin, Call::Clusters).map_err(|failed| self.failure(&failed))?;

        let mut endpoints = BTreeMap::new();
        for cluster in clusters.cluster_statuses {
            let hosts = cluster.host_statuses.iter().filter_map(endpoint_of);
            endpoints.insert(cluster.name, hosts.collect());
        }
        Ok(endpoints)
    }

    pub fn stats(&self) -> Result<Stats, Error> {
        Ok(Stats::parse(&self.call(Call::Stats)?))
    }

    /// The line of the statistics that says how long Envoy took to start.
    pub fn start_up_histogram(&self) -> Result<String, Error> {
        self.call(Call::StartUpTime)
    }

    /// The value that is in effect, after all layers.
    pub fn runtime_value(&self, key: &str) -> Result<Option<String>, Failed> {
        let runtime: Value = get_json(&self.admin, Call::Runtime)?;
        let value = runtime.pointer(&format!("/entries/{key}/final_value"));

        Ok(value.and_then(Value::as_str).map(str::to_owned))
    }

    pub fn fail_health_check(&self) -> Result<(), Failed> {
        send(&self.admin, Call::FailHealthCheck).map(drop)
    }

    pub fn close_inbound_listeners(&self) -> Result<(), Error> {
        self.call(Call::DrainConnections)?;
        self.call(Call::ClosePorts)?;
        Ok(())
    }

    /// Fails if a restart has given the admin interface to another process since the first call.
    pub fn check_same_process(&self) -> Result<(), Error> {
        let now: ServerInfo =
            get_json(&self.admin, Call::ServerInfo).map_err(|failed| self.failure(&failed))?;

        if now.options.restart_epoch != self.info.options.restart_epoch
            || now.uptime_current_epoch < self.info.uptime_current_epoch
        {
            return Err(Error::unfinished(
                "Envoy was restarted during the drain. The new process has not been drained, and it is \
                 unknown whether the old process finished its requests",
            ));
        }
        Ok(())
    }

    /// Returns once the admin interface has closed, so that the next Envoy can start.
    pub fn stop(&self) -> Result<(), Error> {
        // Without Envoy's answer, a closed port may just as well be a broken tunnel.
        send(&self.admin, Call::Quit).map_err(|failed| {
            let state = match failed {
                Failed::Call(_, CallError::Status(FORBIDDEN) | CallError::NotConnected(_)) => {
                    "was not stopped"
                }
                Failed::Call(..) | Failed::Foreign(_) => "may not have stopped",
            };
            Error::unreachable(format!(
                "Envoy is drained, but {state} ({failed}){}",
                failed.advice()
            ))
        })?;

        let start = Instant::now();
        while !self.is_closed() {
            if start.elapsed() > PATIENCE {
                return Err(Error::unreachable(format!(
                    "Envoy is drained and has accepted the request to stop, but it may not have stopped. {} \
                     still accepts connections, which can also happen if that address is a tunnel to Envoy",
                    self.address
                )));
            }
            sleep(STOP_POLL_PAUSE);
        }

        Ok(())
    }

    fn is_closed(&self) -> bool {
        matches!(
            send(&self.admin, Call::ServerInfo),
            Err(Failed::Call(_, CallError::NotConnected(_)))
        )
    }

    fn call(&self, call: Call) -> Result<String, Error> {
        send(&self.admin, call).map_err(|failed| self.failure(&failed))
    }

    fn failure(&self, failed: &Failed) -> Error {
        Error::unreachable(format!(
            "can't confirm that the Envoy at {} is drained ({failed}){}",
            self.address,
            failed.advice()
        ))
    }
}

impl Failed {
    /// A further line, or nothing.
    fn advice(&self) -> String {
        match self {
            Self::Call(call, CallError::Status(FORBIDDEN)) => format!(
                "\n  -> add `{}` to the allow_paths of the admin interface. If a proxy is in front \
                 of the admin interface, allow the path there too",
                call.allow_paths_entry()
            ),
            Self::Call(_, CallError::TimedOut(_)) => {
                "\n  -> Envoy may be frozen or overloaded, or the network connection to it may be broken"
                    .to_owned()
            }
            Self::Call(..) | Self::Foreign(_) => String::new(),
        }
    }
}

fn describe_first_failure(address: &Address, failed: &Failed) -> String {
    match failed {
        Failed::Call(_, CallError::Status(FORBIDDEN) | CallError::TimedOut(_)) => format!(
            "nothing was changed, because the first request to {address} failed ({failed}){}",
            failed.advice()
        ),
        Failed::Call(..) | Failed::Foreign(_) => format!(
            "found no admin interface of Envoy at {address} ({failed})\n  -> check that Envoy is running, \
             and specify the address that is under `admin` in Envoy's configuration, such as \
             http://127.0.0.1:9901 or unix:/run/envoy/admin.sock. You don't need to drain `idempotency \
             run`, because it finishes its requests when you stop it"
        ),
    }
}

fn send(admin: &Admin, call: Call) -> Result<String, Failed> {
    admin
        .try_call(call.method(), &call.path_and_query())
        .map_err(|error| Failed::Call(call, error))
}

fn get_json<T: DeserializeOwned>(admin: &Admin, call: Call) -> Result<T, Failed> {
    serde_json::from_str(&send(admin, call)?).map_err(|_| Failed::Foreign(call))
}

/// Reads a duration of Protocol Buffers, such as `900s`.
fn parse_seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(deserializer)?;
    let seconds: f64 = text
        .trim_end_matches('s')
        .parse()
        .map_err(D::Error::custom)?;

    // The uptime is negative after the clock was set back.
    Duration::try_from_secs_f64(seconds.max(0.0)).map_err(D::Error::custom)
}

fn endpoint_of(host: &Value) -> Option<Endpoint> {
    let address = host.get("address")?;
    let text = |pointer| address.pointer(pointer)?.as_str();

    if let Some(name) = text("/envoy_internal_address/server_listener_name") {
        return Some(Endpoint::InternalListener(name.to_owned()));
    }
    if let Some(path) = text("/pipe/path") {
        return Some(Endpoint::Pipe(path.to_owned()));
    }

    let ip = text("/socket_address/address")?.parse().ok()?;
    let port = address.pointer("/socket_address/port_value")?.as_u64()?;
    Some(Endpoint::Socket(SocketAddr::new(ip, port.try_into().ok()?)))
}
