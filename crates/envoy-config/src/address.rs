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

/// A server. It is displayed as a URL without credentials, and has no `Debug` because of the password.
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
    /// The scheme and its default port.
    const fn scheme(self, is_tls: bool) -> (&'static str, u16) {
        match (self, is_tls) {
            (Self::Http, false) => ("http", 80),
            (Self::Http, true) => ("https", 443),
            (Self::Redis, false) => ("redis", 6379),
            (Self::Redis, true) => ("rediss", 6379),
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
            return parse_host(&address.host).map(|_| address).ok_or(MALFORMED);
        }
        let url = Url::parse(text)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or(MALFORMED)?;
        if url.query().is_some() || url.fragment().is_some() {
            return Err(NO_OPTIONS);
        }
        if !url.path().trim_matches('/').is_empty() {
            return Err("leave out the path: each request keeps its own");
        }
        let is_tls = url.scheme() == "https";
        let port = url.port().unwrap_or(Protocol::Http.scheme(is_tls).1);
        let address = url
            .host_str()
            .and_then(|host| Self::new(Protocol::Http, is_tls, host, port));
        let decode = |text: &str| {
            Some(percent_decode_str(text).decode_utf8_lossy().into_owned())
                .filter(|text| !text.is_empty())
        };
        Ok(Self {
            user: decode(url.username()),
            password: url.password().and_then(decode),
            ..address.ok_or(MALFORMED)?
        })
    }

    /// `None` if `host` is neither a name nor an IP address.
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
        let (host, port) = text
            .rsplit_once(':')
            .filter(|_| !text.contains("://") && !text.contains('@'))?;
        let (host, port) = (host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?);
        let is_word = !host.is_empty() && !host.contains(char::is_whitespace);
        is_word.then_some(Self {
            protocol,
            is_tls: false,
            host,
            port,
            user: None,
            password: None,
        })
    }

    /// The same server under another name, if that is a host.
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
            self.protocol == Protocol::Http && self.port == self.protocol.scheme(self.is_tls).1;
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
            self.protocol.scheme(self.is_tls).0,
            self.authority()
        )
    }
}

fn parse_host(text: &str) -> Option<String> {
    let host = text.trim_matches(['[', ']']);
    let is_name = !host.is_empty()
        && host
            .chars()
            .all(|one| one.is_alphanumeric() || "-._".contains(one));
    (is_name || host.parse::<IpAddr>().is_ok()).then(|| host.to_owned())
}
