//! A client for Envoy's admin interface, which is on a Unix socket unless `--admin` opens it.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use super::folder::{ADMIN_ADDRESS, ADMIN_SOCKET, Folder};
use crate::network;

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct Admin {
    socket: PathBuf,
    address_file: PathBuf,
}

/// Counters and gauges by name.
pub struct Stats(BTreeMap<String, u64>);

impl Admin {
    pub fn of(folder: &Folder) -> Self {
        Self { socket: folder.path(ADMIN_SOCKET), address_file: folder.path(ADMIN_ADDRESS) }
    }

    /// The address of the interface, once it listens on a port.
    pub fn address(&self) -> Option<SocketAddr> {
        std::fs::read_to_string(&self.address_file).ok()?.trim().parse().ok()
    }

    /// The address for clients, once Envoy accepts them.
    pub fn listening(&self) -> Option<SocketAddr> {
        self.stats("^listener_manager.workers_started$").filter(|stats| stats.sum("workers_started") > 0)?;
        let listeners = self.call("GET", "/listeners")?;
        listeners.lines().find_map(|line| line.strip_prefix("ingress::"))?.parse().ok()
    }

    /// The statistics whose names match a regular expression.
    pub fn stats(&self, pattern: &str) -> Option<Stats> {
        let text = self.stats_text(pattern)?;
        let pairs = text.lines().filter_map(|line| line.split_once(": "));
        Some(Stats(pairs.filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?))).collect()))
    }

    /// The same as Envoy prints them.
    pub fn stats_text(&self, pattern: &str) -> Option<String> {
        let pattern = percent_encoding::utf8_percent_encode(pattern, percent_encoding::NON_ALPHANUMERIC);
        self.call("GET", &format!("/stats?filter={pattern}"))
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
        steps.into_iter().try_for_each(|step| self.call("POST", step).map(drop))
    }

    /// Returns the body of a successful response.
    fn call(&self, method: &str, path: &str) -> Option<String> {
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: admin\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
        );
        let response = if let Some(address) = self.address() {
            let stream = TcpStream::connect_timeout(&network::reachable(address), TIMEOUT).ok()?;
            stream.set_read_timeout(Some(TIMEOUT)).ok()?;
            exchange(stream, &request)?
        } else {
            let stream = UnixStream::connect(&self.socket).ok()?;
            stream.set_read_timeout(Some(TIMEOUT)).ok()?;
            exchange(stream, &request)?
        };
        let (head, body) = response.strip_prefix("HTTP/1.1 200")?.split_once("\r\n\r\n")?;
        if head.contains("transfer-encoding: chunked") { join_chunks(body) } else { Some(body.to_owned()) }
    }
}

impl Stats {
    /// The sum of those whose names end like this.
    pub fn sum(&self, end: &str) -> u64 {
        self.0.iter().filter(|(name, _)| name.ends_with(end)).map(|(_, value)| value).sum()
    }
}

fn exchange(mut stream: impl Read + Write, request: &str) -> Option<String> {
    stream.write_all(request.as_bytes()).ok()?;
    std::io::read_to_string(stream).ok()
}

/// Decodes a chunked body (RFC 9112 section 7.1); `None` if it is incomplete.
fn join_chunks(mut rest: &str) -> Option<String> {
    let mut body = String::new();
    loop {
        let (size, after) = rest.split_once("\r\n")?;
        let (chunk, after) = after.split_at_checked(usize::from_str_radix(size, 16).ok()?)?;
        if chunk.is_empty() {
            return Some(body);
        }
        body.push_str(chunk);
        rest = after.strip_prefix("\r\n")?;
    }
}
