//! Reads the address of an Envoy's admin interface, or of its metrics.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use envoy_templates::admin_address::AdminAddress;
use url::Url;

/// A busy Envoy with a large configuration needs several seconds to print it.
pub const PATIENCE: Duration = Duration::from_secs(15);

const SOCKET_PREFIX: &str = AdminAddress::SOCKET_PREFIX;

/// Where an admin interface listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    Url(Url),
    /// Spelled `unix:PATH`. As in Envoy's file, a path that begins with `@` is an abstract name.
    Socket(PathBuf),
}

impl Address {
    /// The error doesn't repeat the text, which may hold a password.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str =
            "expected http://HOST:PORT or unix:PATH, such as http://127.0.0.1:9901";

        match text.strip_prefix(SOCKET_PREFIX) {
            Some("") => Err(EXPECTED),
            // With a port, `unix` is the name of a host.
            Some(path) if path.parse::<u16>().is_err() => Ok(Self::Socket(path.into())),
            // The first folder of a bare path would pass for a host.
            _ if text.starts_with(['/', '.']) => Err(EXPECTED),
            _ => parse_url(text).map(Self::Url).ok_or(EXPECTED),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The rest may hold a token.
            Self::Url(url) => f.write_str(url.authority()),
            Self::Socket(path) => write!(f, "{SOCKET_PREFIX}{}", path.display()),
        }
    }
}

fn parse_url(text: &str) -> Option<Url> {
    let url = if text.contains("://") {
        Url::parse(text)
    } else {
        Url::parse(&format!("http://{text}"))
    };
    // As a host, a bare port would be an IPv4 address.
    let is_bare_port = text.parse::<u16>().is_ok();

    url.ok()
        .filter(|url| url.scheme() == "http" && !url.authority().contains('@') && !is_bare_port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unix_prefix_makes_an_address_a_socket() {
        for path in ["/run/envoy/admin.sock", "admin.sock", "@admin"] {
            let address = Address::parse(&format!("unix:{path}"));
            assert_eq!(address, Ok(Address::Socket(path.into())));
        }

        assert!(matches!(Address::parse("unix:9901"), Ok(Address::Url(_))));
        for text in ["unix:", "/run/envoy/admin.sock", "./admin.sock", "9901"] {
            assert!(Address::parse(text).is_err(), "{text}");
        }
    }
}
