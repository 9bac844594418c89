//! The `cors` setting: which pages in a browser may read the responses that the filter sends.

use super::reader::field::{Field, Object};
use super::reader::json::{Json, got};
use super::reader::problem::Problems;
use super::reader::table::{Group, read_group, refuse_absent};
use super::reader::value::{Items, Members, Setting, Value, ValueKind, description, list};

/// The longest origin: a scheme, a name of 253 bytes and a port fit.
const MAX_ORIGIN_BYTES: usize = 300;

/// The origins that get CORS headers from the filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cors {
    /// Whether requests with cookies or other credentials may read the filter's responses.
    pub credentials: bool,
    origins: Vec<OriginPattern>,
}

impl Cors {
    /// Whether the value of a request's `Origin` header is listed. If so, it is short and in
    /// visible ASCII.
    #[must_use]
    pub fn allows(&self, origin: &[u8]) -> bool {
        if !(1..=MAX_ORIGIN_BYTES).contains(&origin.len())
            || !origin.iter().all(u8::is_ascii_graphic)
        {
            return false;
        }

        let origin = String::from_utf8_lossy(origin).to_ascii_lowercase();
        self.origins.iter().any(|pattern| pattern.matches(&origin))
    }
}

const ORIGINS: Items<OriginPattern> = list(
    (),
    1,
    "a list of origins such as [\"https://shop.example\"]",
);

settings! {
    /// Adds CORS headers to each response that the filter sends without any, such as a refusal or a
    /// resolution. It is for a service that does its own CORS: leave it out where Envoy adds them.
    CorsSettings: Any "an object such as {\"origins\": [\"https://shop.example\"]}" {
        /// The origins whose pages may read those responses.
        origins: Vec<OriginPattern> [ORIGINS] = required;
        /// Whether they may also do so for requests with cookies. `origins` then can't have `"*"`.
        credentials: bool = false;
    }
}

impl CorsSettings {
    /// Returns `None` if a setting is invalid.
    pub(super) fn checked(&self) -> Option<Cors> {
        Some(Cors {
            credentials: self.credentials.value()?,
            origins: self.origins.value()?,
        })
    }
}

/// An item of `origins`, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OriginPattern {
    Any,
    Exact(String),
    /// What stands before and after the `*`.
    Subdomains(String, String),
}

impl OriginPattern {
    fn matches(&self, origin: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Exact(exact) => origin == exact,
            Self::Subdomains(before, after) => origin
                .strip_prefix(before)
                .and_then(|rest| rest.strip_suffix(after))
                .is_some_and(is_host_name),
        }
    }

    /// Parses `*`, an origin, or an origin whose host begins with `*.`, into the form that a
    /// browser sends.
    fn parse(text: &str) -> Option<Self> {
        if text == "*" {
            return Some(Self::Any);
        }

        let text = text.to_ascii_lowercase();
        let (scheme, authority) = text.split_once("://")?;
        let (host, port) = split_port(authority)?;
        let port = port_suffix(scheme, port);

        let is_valid_scheme =
            is_made_of(scheme, |c| c.is_ascii_alphanumeric() || "+.-".contains(c));
        if text.len() > MAX_ORIGIN_BYTES || !is_valid_scheme {
            return None;
        }

        if let Some(parent) = host.strip_prefix("*.") {
            return is_host_name(parent)
                .then(|| Self::Subdomains(format!("{scheme}://"), format!(".{parent}{port}")));
        }

        (is_ipv6_literal(host) || is_host_name(host))
            .then(|| Self::Exact(format!("{scheme}://{host}{port}")))
    }
}

fn is_host_name(host: &str) -> bool {
    host.split('.').all(|label| {
        is_made_of(label, |c| {
            c.is_ascii_alphanumeric() || matches!(c, '-' | '_')
        })
    })
}

/// Whether the host is hexadecimal digits and colons in brackets.
fn is_ipv6_literal(host: &str) -> bool {
    host.strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .is_some_and(|address| is_made_of(address, |c| c.is_ascii_hexdigit() || c == ':'))
}

/// Splits an authority into its host and its port. Returns `None` if the port is out of range.
fn split_port(authority: &str) -> Option<(&str, Option<u16>)> {
    match authority.rsplit_once(':') {
        Some((host, port)) if is_made_of(port, |c| c.is_ascii_digit()) => {
            Some((host, Some(port.parse().ok()?)))
        }
        Some(_) | None => Some((authority, None)),
    }
}

/// Writes a port as a browser does, which leaves out the scheme's own.
fn port_suffix(scheme: &str, port: Option<u16>) -> String {
    match port {
        None => String::new(),
        Some(80) if scheme == "http" => String::new(),
        Some(443) if scheme == "https" => String::new(),
        Some(port) => format!(":{port}"),
    }
}

fn is_made_of(text: &str, is_allowed: fn(char) -> bool) -> bool {
    !text.is_empty() && text.chars().all(is_allowed)
}

impl Value for OriginPattern {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let pattern = json.text().and_then(Self::parse);
        if pattern.is_none() {
            problems.refuse(path, got(json, &Self::expected(&())));
        }
        pattern
    }

    fn expected((): &()) -> String {
        "an origin without a path or a final slash, such as \"https://shop.example\" or \"https://*.example.com\", or \"*\""
            .to_owned()
    }

    fn kind((): &()) -> ValueKind {
        let host = r"(\*\.)?[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*|\[[0-9A-Fa-f:]+\]";
        let pattern = format!(r"^(\*|[A-Za-z0-9+.-]+://({host})(:[0-9]+)?)$");
        ValueKind::Text {
            pattern,
            allowed: Self::expected(&()),
            refused: Vec::new(),
        }
    }
}
