//! The calls of a drain to Envoy's admin interface.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

use idempotency_manifest::{File, Manifest};
use idempotency_model::envoy::Endpoint;
use reqwest::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use url::Url;

use crate::address::{PATIENCE, parse_url};
use crate::client::Admin;
use crate::error::Error;
use crate::stats::Stats;

const STATS: &str = r"downstream_(cx|pre_cx|rq)_(active|total)$|idempotency\.(in_flight|outbox)$";
const STOP_POLL_PAUSE: Duration = Duration::from_millis(50);

pub struct Envoy {
    admin: Admin,
    url: Url,
    /// Whether a drain closes each connection after its next response, and not only some.
    pub closes_connections_at_once: bool,
}

#[derive(Deserialize)]
struct ServerInfo {
    state: String,
    command_line_options: CommandLine,
}

#[derive(Deserialize)]
struct CommandLine {
    drain_strategy: String,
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

impl Envoy {
    /// Checks that an Envoy answers at this address, and has started.
    pub fn connect(address: &str) -> Result<Self, Error> {
        let url = parse_url(address).map_err(Error::usage)?;
        let admin = Admin::from_url(&url)
            .map_err(Error::usage)?
            .with_timeout(PATIENCE);

        let info: ServerInfo = get_json(&admin, "/server_info").map_err(|cause| {
            Error::unreachable(format!(
                "found no admin interface of Envoy at {} ({cause})\n  -> check that Envoy runs, and give the address under \
                 `admin` in its file, such as http://127.0.0.1:9901. After a 403, check its allow_paths. `idempotency run` needs \
                 no drain: it finishes its requests when you stop it",
                url.authority()
            ))
        })?;
        if !matches!(info.state.as_str(), "LIVE" | "DRAINING") {
            return Err(Error::refused(
                "nothing was changed: Envoy is still starting, so its listeners are not known yet",
            ));
        }

        Ok(Self {
            admin,
            url,
            closes_connections_at_once: info.command_line_options.drain_strategy == "Immediate",
        })
    }

    pub fn configuration(&self) -> Result<Manifest, Error> {
        let dump = File {
            name: "Envoy's /config_dump".to_owned(),
            bytes: self.call(Method::GET, "/config_dump")?.into_bytes(),
        };

        dump.manifest().map_err(|error| Error::unreachable(error.0))
    }

    /// The present hosts of each cluster.
    pub fn endpoints(&self) -> Result<BTreeMap<String, Vec<Endpoint>>, Error> {
        let clusters: Clusters =
            get_json(&self.admin, "/clusters?format=json").map_err(|cause| self.failure(&cause))?;

        let mut endpoints = BTreeMap::new();
        for cluster in clusters.cluster_statuses {
            let hosts = cluster.host_statuses.iter().filter_map(endpoint_of);
            endpoints.insert(cluster.name, hosts.collect());
        }
        Ok(endpoints)
    }

    pub fn stats(&self) -> Result<Stats, Error> {
        match self.admin.stats_text(STATS) {
            Ok(text) => Ok(Stats::parse(&text)),
            Err(cause) => Err(self.failure(&format!("GET /stats: {cause}"))),
        }
    }

    /// Makes Envoy close each connection after its next response, and then closes the ports.
    pub fn close_inbound_listeners(&self) -> Result<(), Error> {
        self.call(Method::POST, "/drain_listeners?inboundonly&graceful")?;
        self.call(Method::POST, "/drain_listeners?inboundonly")?;
        Ok(())
    }

    /// Returns once the admin port has closed, so that the next Envoy can start.
    pub fn stop(&self) -> Result<(), Error> {
        let sockets = self.url.socket_addrs(|| None).map_err(|cause| {
            Error::unreachable(format!(
                "Envoy is drained, but was not stopped: the lookup of {} failed ({cause})",
                self.url.authority()
            ))
        })?;

        // Envoy may end before its answer is sent, so only the port tells.
        let answer = self.admin.call(Method::POST, "/quitquitquit");
        let start = Instant::now();
        while sockets.iter().any(|socket| may_be_open(socket, PATIENCE)) {
            if start.elapsed() > PATIENCE {
                let cause = answer
                    .err()
                    .unwrap_or_else(|| "its admin port has not closed".to_owned());
                return Err(Error::unreachable(format!(
                    "Envoy is drained, but may not have stopped (POST /quitquitquit: {cause})"
                )));
            }
            sleep(STOP_POLL_PAUSE);
        }

        Ok(())
    }

    fn call(&self, method: Method, path: &str) -> Result<String, Error> {
        let request = format!("{method} {path}");
        self.admin
            .call(method, path)
            .map_err(|cause| self.failure(&format!("{request}: {cause}")))
    }

    fn failure(&self, cause: &str) -> Error {
        Error::unreachable(format!(
            "the Envoy at {} is not known to be drained ({cause})",
            self.url.authority()
        ))
    }
}

/// An Envoy that hangs may not answer at all.
fn may_be_open(socket: &SocketAddr, timeout: Duration) -> bool {
    match TcpStream::connect_timeout(socket, timeout) {
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::TimedOut,
    }
}

fn get_json<T: DeserializeOwned>(admin: &Admin, path: &str) -> Result<T, String> {
    let text = admin
        .call(Method::GET, path)
        .map_err(|cause| format!("GET {path}: {cause}"))?;

    serde_json::from_str(&text).map_err(|_| format!("the answer to GET {path} is not Envoy's"))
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

#[cfg(test)]
mod tests {
    use testkit::Port;
    use tokio::net::TcpSocket;

    use super::*;

    const SHORT: Duration = Duration::from_millis(200);

    #[test]
    fn a_failed_lookup_is_not_taken_for_a_stop() {
        let port = Port::new();
        let envoy = Envoy {
            admin: Admin::from_address(port.addr()).unwrap(),
            // Without a port, the lookup fails before it asks anyone.
            url: Url::parse("admin://127.0.0.1").unwrap(),
            closes_connections_at_once: true,
        };

        let failure = envoy.stop().unwrap_err();
        assert!(failure.message.contains("was not stopped"), "{failure:?}");
    }

    #[test]
    fn a_port_that_refuses_is_closed() {
        let port = Port::new();
        assert!(!may_be_open(&port.addr(), PATIENCE));
    }

    #[tokio::test]
    async fn a_port_that_does_not_answer_may_be_open() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        let _listener = socket.listen(1).unwrap();

        // Once the backlog is full, further attempts get no answer.
        let mut backlog = Vec::new();
        while let Ok(connection) = TcpStream::connect_timeout(&address, SHORT) {
            backlog.push(connection);
        }

        assert!(may_be_open(&address, SHORT));
    }
}
