//! The address of a server that Envoy connects to.

use std::fmt;
use std::net::IpAddr;

use percent_encoding::percent_decode_str;
use url::Url;

/// The error for a URL with a query or a fragment.
pub const NO_OPTIONS: &str =
    "leave out the part from ? or # on; in a password, write them as %3F and %23";

/// What a server speaks, which decides the schemes and the default ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Http,
    Redis,
}

/// A server. It is displayed as a URL without credentials, and has no `Debug` because of the
/// password.
#[derive(Clone)]
pub struct Address {
    protocol: Protocol,
    pub is_tls: bool,
    /// An IPv6 address has no brackets.
    pub host: String,
    pub port: u16,
    pub user: Option<String>,
    pub password: Option<String>,
}

impl Protocol {
    const fn scheme(self, is_tls: bool) -> &'static str {
        match (self, is_tls) {
            (Self::Http, false) => "http",
            (Self::Http, true) => "https",
            (Self::Redis, false) => "redis",
            (Self::Redis, true) => "rediss",
        }
    }

    const fn default_port(self, is_tls: bool) -> u16 {
        match (self, is_tls) {
            (Self::Http, false) => 80,
            (Self::Http, true) => 443,
            (Self::Redis, _) => 6379,
        }
    }
}

impl Address {
    /// Parses the address of the service.
    pub fn parse_upstream(text: &str) -> Result<Self, &'static str> {
        let address = Self::parse_http(text)?;
        if address.user.is_some() || address.password.is_some() {
            return Err("leave out the user and the password: each client sends its own");
        }
        Ok(address)
    }

    /// Parses a URL or HOST:PORT. No error repeats the text, which may contain a password.
    pub fn parse_http(text: &str) -> Result<Self, &'static str> {
        const MALFORMED: &str = "expected HOST:PORT, http://HOST:PORT or https://HOST:PORT";

        if let Some(address) = Self::verbatim(text, Protocol::Http) {
            parse_host(&address.host).ok_or(MALFORMED)?;
            return Ok(address);
        }

        let url = Url::parse(text).map_err(|_| MALFORMED)?;
        let is_tls = match url.scheme() {
            "http" => false,
            "https" => true,
            _ => return Err(MALFORMED),
        };
        if url.query().is_some() || url.fragment().is_some() {
            return Err(NO_OPTIONS);
        }
        if !url.path().trim_matches('/').is_empty() {
            return Err("leave out the path: each request keeps its own");
        }

        let host = url.host_str().ok_or(MALFORMED)?;
        let port = url.port().unwrap_or(Protocol::Http.default_port(is_tls));
        let address = Self::new(Protocol::Http, is_tls, host, port).ok_or(MALFORMED)?;

        Ok(Self {
            user: decode_credential(url.username()),
            password: url.password().and_then(decode_credential),
            ..address
        })
    }

    /// Creates an address without credentials; `None` if `host` is neither a name nor an IP
    /// address.
    pub fn new(protocol: Protocol, is_tls: bool, host: &str, port: u16) -> Option<Self> {
        Some(Self {
            protocol,
            is_tls,
            host: parse_host(host)?,
            port,
            user: None,
            password: None,
        })
    }

    /// Parses HOST:PORT, where the host may be any word, such as `${HOST}` for a template.
    pub fn verbatim(text: &str, protocol: Protocol) -> Option<Self> {
        if text.contains("://") || text.contains('@') {
            return None;
        }

        let (host, port) = text.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']);
        if host.is_empty() || host.contains(char::is_whitespace) {
            return None;
        }

        Some(Self {
            protocol,
            is_tls: false,
            host: host.to_owned(),
            port: port.parse().ok()?,
            user: None,
            password: None,
        })
    }

    /// This server under another name, if that is a host.
    pub fn with_host(&self, host: &str) -> Option<Self> {
        Some(Self {
            host: parse_host(host)?,
            ..self.clone()
        })
    }

    pub fn is_ip(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok()
    }

    /// The host and the port as in a `Host` header, which omits the default port.
    pub fn authority(&self) -> String {
        let host = if self.host.contains(':') {
            format!("[{}]", self.host)
        } else {
            self.host.clone()
        };

        let is_default =
            self.protocol == Protocol::Http && self.port == self.protocol.default_port(self.is_tls);
        if is_default {
            host
        } else {
            format!("{host}:{}", self.port)
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}://{}",
            self.protocol.scheme(self.is_tls),
            self.authority()
        )
    }
}

/// Checks that the text is a host name or an IP address, and returns it without IPv6 brackets.
fn parse_host(text: &str) -> Option<String> {
    let host = text.trim_matches(['[', ']']);
    let is_name = !host.is_empty()
        && host
            .chars()
            .all(|character| character.is_alphanumeric() || "-._".contains(character));

    (is_name || host.parse::<IpAddr>().is_ok()).then(|| host.to_owned())
}

/// Decodes the user or the password of a URL; `None` if it is empty.
fn decode_credential(encoded: &str) -> Option<String> {
    let decoded = percent_decode_str(encoded).decode_utf8_lossy();
    (!decoded.is_empty()).then(|| decoded.into_owned())
}
