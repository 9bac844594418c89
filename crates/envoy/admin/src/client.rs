//! A client for Envoy's admin interface.

use std::fs::File;
use std::io::Read as _;
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use idempotency_transport::innermost_cause;
use reqwest::blocking::{Client, ClientBuilder};
use reqwest::{Method, Url, redirect};
use url::Position;

use crate::address::{Address, PATIENCE};
use crate::error::Error;
use crate::http::{self, describe};
use crate::stats::Stats;

const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_RESPONSE_BYTES: u64 = 256 << 20;
/// What Linux has room for in the address of a socket.
const MAX_SOCKET_PATH_BYTES: usize = 107;

#[derive(Clone)]
pub struct Admin {
    client: Client,
    /// Without a final slash.
    base: String,
    timeout: Duration,
    /// The folder through whose descriptor the client finds its socket.
    _folder: Option<Arc<File>>,
}

/// Why a call has no result.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The request was not sent.
    #[error("{0}")]
    NotConnected(String),
    #[error("no answer within {} s", .0.as_secs())]
    TimedOut(Duration),
    #[error("http status: {0}")]
    Status(u16),
    /// The request may have arrived.
    #[error("{0}")]
    Broken(String),
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        Self::unreachable(error.to_string())
    }
}

impl Admin {
    pub fn at(address: &Address) -> Result<Self, Error> {
        match address {
            Address::Url(url) => Self::from_url(url),
            Address::Socket(path) => match path.to_str().and_then(|path| path.strip_prefix('@')) {
                Some(name) => Self::from_socket(Path::new(&format!("\0{name}"))),
                None => Self::from_socket(path),
            },
        }
    }

    /// The interface at an `http://` URL, which may have a path.
    fn from_url(url: &Url) -> Result<Self, Error> {
        Self::new(
            http::client(),
            url[..Position::AfterPath].trim_end_matches('/'),
        )
    }

    pub fn from_address(address: SocketAddr) -> Result<Self, Error> {
        Self::new(http::client(), &format!("http://{address}"))
    }

    pub fn from_socket(socket: &Path) -> Result<Self, Error> {
        let (path, folder) = match shorten_socket_path(socket) {
            Some((path, folder)) => (path, Some(Arc::new(folder))),
            None => (socket.to_owned(), None),
        };

        Ok(Self {
            _folder: folder,
            ..Self::new(http::client().unix_socket(path), "http://admin")?
        })
    }

    fn new(builder: ClientBuilder, base: &str) -> Result<Self, Error> {
        let builder = builder
            .no_proxy()
            .redirect(redirect::Policy::none())
            .pool_max_idle_per_host(0);
        Ok(Self {
            client: builder
                .build()
                .map_err(|error| Error::usage(describe(error)))?,
            base: base.to_owned(),
            timeout: TIMEOUT,
            _folder: None,
        })
    }

    /// Gives each call this much time.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// The address of a listener, once Envoy accepts clients.
    pub fn listener_address(&self, name: &str) -> Option<SocketAddr> {
        let stats = self.stats("^listener_manager.workers_started$")?;
        if stats.sum("workers_started") == 0 {
            return None;
        }

        let listeners = self.call(Method::GET, "/listeners").ok()?;
        let address = listeners
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix("::"))?;
        address.parse().ok()
    }

    /// The statistics whose names match a regular expression.
    pub fn stats(&self, pattern: &str) -> Option<Stats> {
        self.try_stats(pattern).ok()
    }

    /// The same, or why they can't be read.
    pub fn try_stats(&self, pattern: &str) -> Result<Stats, Error> {
        let text = self.call(Method::GET, &stats_path(pattern))?;
        Ok(Stats::parse(&text))
    }

    /// All statistics, for Prometheus.
    pub fn prometheus(&self) -> Result<String, Error> {
        self.call(Method::GET, "/stats/prometheus")
    }

    /// Whether nothing accepts connections at this address.
    pub fn is_closed(&self) -> bool {
        matches!(
            self.try_call(Method::GET, "/ready"),
            Err(CallError::NotConnected(_))
        )
    }

    /// The running configuration, which may hold secrets. It fails soon if nothing answers.
    pub fn config_dump(&self) -> Result<String, Error> {
        // Even an error status shows that Envoy is there, and so worth the wait for a large dump.
        match self.try_call(Method::GET, "/ready") {
            Ok(_) | Err(CallError::Status(_)) => {}
            Err(error) => return Err(error.into()),
        }

        let patient = self.clone().with_timeout(PATIENCE);
        match patient.try_call(Method::GET, "/config_dump") {
            Err(CallError::Status(403)) => Err(Error::unreachable(
                "the admin interface's allow_paths doesn't include /config_dump",
            )),
            answer => answer.map_err(Error::from),
        }
    }

    /// Switches the debug lines of the HTTP client to the service on or off.
    pub fn set_client_debug_log(&self, is_on: bool) -> Option<()> {
        let level = if is_on { "debug" } else { "error" };
        self.call(Method::POST, &format!("/logging?client={level}"))
            .ok()
            .map(drop)
    }

    /// Returns the body of a successful response.
    pub fn call(&self, method: Method, path: &str) -> Result<String, Error> {
        self.try_call(method, path).map_err(Error::from)
    }

    pub(crate) fn try_call(&self, method: Method, path: &str) -> Result<String, CallError> {
        let request = self.client.request(method, format!("{}{path}", self.base));
        let response = request
            .timeout(self.timeout)
            .send()
            .map_err(|error| self.classify(error))?;
        if !response.status().is_success() {
            return Err(CallError::Status(response.status().as_u16()));
        }

        let mut body = Vec::new();
        let mut bounded = response.take(MAX_RESPONSE_BYTES);
        bounded
            .read_to_end(&mut body)
            .map_err(|error| CallError::Broken(innermost_cause(&error)))?;
        if bounded.limit() == 0 {
            return Err(CallError::Broken(format!(
                "the answer exceeds {} MiB",
                MAX_RESPONSE_BYTES >> 20
            )));
        }

        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    fn classify(&self, error: reqwest::Error) -> CallError {
        if error.is_timeout() {
            CallError::TimedOut(self.timeout)
        } else if error.is_connect() {
            CallError::NotConnected(describe(error))
        } else {
            CallError::Broken(describe(error))
        }
    }
}

/// The request for the statistics whose names match a regular expression.
pub fn stats_path(pattern: &str) -> String {
    let pattern =
        percent_encoding::utf8_percent_encode(pattern, percent_encoding::NON_ALPHANUMERIC);
    format!("/stats?filter={pattern}")
}

/// Returns another path for a socket whose own is too long, and the folder that must stay open for
/// it. Envoy can listen there, because it works in that folder.
pub fn shorten_socket_path(socket: &Path) -> Option<(PathBuf, File)> {
    if socket.as_os_str().len() <= MAX_SOCKET_PATH_BYTES {
        return None;
    }

    let folder = File::open(socket.parent()?).ok()?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
    Some((path.join(socket.file_name()?), folder))
}
