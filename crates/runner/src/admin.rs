//! A client for Envoy's admin interface.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use reqwest::blocking::{Client, ClientBuilder, Response};
use reqwest::{Method, Url, redirect};
use url::Position;

use crate::http::{self, describe};

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct Admin {
    client: Client,
    /// Without a final slash.
    base: String,
}

/// Counters and gauges by name.
pub struct Stats(BTreeMap<String, u64>);

impl Admin {
    /// The interface at an `http://` URL, which may have a path.
    pub fn from_url(url: &Url) -> Result<Self, String> {
        Self::new(
            http::client(),
            url[..Position::AfterPath].trim_end_matches('/'),
        )
    }

    pub fn from_address(address: SocketAddr) -> Result<Self, String> {
        Self::new(http::client(), &format!("http://{address}"))
    }

    pub fn from_socket(socket: &Path) -> Result<Self, String> {
        Self::new(http::client().unix_socket(socket), "http://admin")
    }

    fn new(builder: ClientBuilder, base: &str) -> Result<Self, String> {
        let builder = builder
            .no_proxy()
            .redirect(redirect::Policy::none())
            .pool_max_idle_per_host(0);
        Ok(Self {
            client: builder.timeout(TIMEOUT).build().map_err(describe)?,
            base: base.to_owned(),
        })
    }

    /// The address of a listener, once Envoy accepts clients.
    pub fn listener_address(&self, name: &str) -> Option<SocketAddr> {
        self.stats("^listener_manager.workers_started$")
            .filter(|stats| stats.sum("workers_started") > 0)?;
        let listeners = self.call(Method::GET, "/listeners").ok()?;
        listeners
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix("::"))?
            .parse()
            .ok()
    }

    /// The statistics whose names match a regular expression.
    pub fn stats(&self, pattern: &str) -> Option<Stats> {
        let text = self.stats_text(pattern).ok()?;
        let pairs = text.lines().filter_map(|line| line.split_once(": "));
        Some(Stats(
            pairs
                .filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?)))
                .collect(),
        ))
    }

    /// The same as Envoy prints them.
    pub fn stats_text(&self, pattern: &str) -> Result<String, String> {
        let pattern =
            percent_encoding::utf8_percent_encode(pattern, percent_encoding::NON_ALPHANUMERIC);
        self.call(Method::GET, &format!("/stats?filter={pattern}"))
    }

    /// All statistics, for Prometheus.
    pub fn prometheus(&self) -> Result<String, String> {
        self.call(Method::GET, "/stats/prometheus")
    }

    /// Closes the port for clients, and refuses new requests on open connections. Running requests go on.
    pub fn close_for_clients(&self) -> Option<()> {
        // The first call makes Envoy close each connection after its response, and the last closes the port. Workers
        // take these in order, so once the port is closed, each of them refuses requests.
        let steps = [
            "/drain_listeners?inboundonly&graceful&skip_exit",
            "/runtime_modify?stopping=100",
            "/drain_listeners?inboundonly",
        ];
        steps
            .into_iter()
            .try_for_each(|step| self.call(Method::POST, step).ok().map(drop))
    }

    /// Switches the debug lines of the HTTP client to the service on or off.
    pub fn log_client(&self, is_on: bool) -> Option<()> {
        let level = if is_on { "debug" } else { "error" };
        self.call(Method::POST, &format!("/logging?client={level}"))
            .ok()
            .map(drop)
    }

    /// Returns the body of a successful response.
    fn call(&self, method: Method, path: &str) -> Result<String, String> {
        let response = self
            .client
            .request(method, format!("{}{path}", self.base))
            .send();
        response
            .and_then(Response::error_for_status)
            .and_then(Response::text)
            .map_err(describe)
    }
}

impl Stats {
    /// The sum of those whose names end like this.
    pub fn sum(&self, end: &str) -> u64 {
        self.0
            .iter()
            .filter(|(name, _)| name.ends_with(end))
            .map(|(_, value)| value)
            .sum()
    }
}
