//! An Envoy as a story sees it, whoever has started it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use testkit::{Client, Envoy, Pending, Protocol, Request, Response, send_once};

const METRICS: &str = "wasmcustom.idempotency.";

#[derive(Clone)]
pub struct Proxy {
    pub addr: SocketAddr,
    pub admin: SocketAddr,
    pub log: PathBuf,
}

impl From<&Envoy> for Proxy {
    fn from(envoy: &Envoy) -> Self {
        Self {
            addr: envoy.addr(),
            admin: envoy.admin_addr(),
            log: envoy.log(),
        }
    }
}

impl Proxy {
    pub async fn ask(&self, request: &Request) -> Response {
        send_once(self.addr, Protocol::Http1, request)
            .await
            .expect("a response")
    }

    /// Sends a request without reading the response.
    pub async fn begin(&self, request: &Request) -> Pending {
        Client::connect(self.addr, Protocol::Http1)
            .await
            .start(request)
            .await
            .expect("a connection")
    }

    /// The filter's counters and gauges.
    pub async fn metrics(&self) -> BTreeMap<String, u64> {
        self.stats(METRICS).await
    }

    pub async fn workers(&self) -> u64 {
        self.stats("server.").await["concurrency"]
    }

    pub fn log_text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The numbers whose names begin with `prefix`, by the rest of their names.
    async fn stats(&self, prefix: &str) -> BTreeMap<String, u64> {
        let request = Request::get(&format!("/stats?filter={prefix}"));
        let stats = send_once(self.admin, Protocol::Http1, &request)
            .await
            .expect("Envoy's admin port")
            .text();
        let number = |line: &str| {
            let (name, value) = line.strip_prefix(prefix)?.split_once(": ")?;
            Some((name.to_owned(), value.parse().ok()?))
        };
        stats.lines().filter_map(number).collect()
    }
}
