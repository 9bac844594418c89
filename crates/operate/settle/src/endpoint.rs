//! The URL that gets the status queries of `settle`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use url::Url;

/// A URL that is displayed without its path and its query, which may hold a token.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint(Url);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is the listener of `run`: give an address of the service itself")]
pub struct OwnListener(String);

impl Endpoint {
    /// Parses an HTTP or HTTPS URL without credentials. The error doesn't repeat the text.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let url = Url::parse(text)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or(
                "expected a URL with http:// or https://, such as http://127.0.0.1:8080/settle",
            )?;

        if !url.username().is_empty() || url.password().is_some() {
            return Err("expected a URL without a user or a password: the signature says who asks");
        }

        Ok(Self(url))
    }

    /// Fails if the status queries would come to this listener of the filter, which would take them
    /// for requests of clients.
    pub fn check_not(&self, listen: SocketAddr) -> Result<(), OwnListener> {
        if self.0.port_or_known_default() != Some(listen.port()) {
            return Ok(());
        }

        let addresses = self.0.socket_addrs(|| None).unwrap_or_default();
        if addresses
            .iter()
            .any(|address| reaches(address.ip(), listen.ip()))
        {
            return Err(OwnListener(self.to_string()));
        }
        Ok(())
    }

    pub const fn url(&self) -> &Url {
        &self.0
    }
}

/// Whether a connection to `target` would arrive at a listener that is bound to `listener`.
fn reaches(target: IpAddr, listener: IpAddr) -> bool {
    let target = target.to_canonical();
    target == listener || target.is_unspecified() || (listener.is_unspecified() && is_local(target))
}

/// Returns whether `ip` is an address of this machine, in which case the route to it begins at that
/// same address. Connecting a UDP socket finds the route and sends nothing, so the port doesn't
/// matter.
fn is_local(ip: IpAddr) -> bool {
    let any = if ip.is_ipv4() {
        IpAddr::from(Ipv4Addr::UNSPECIFIED)
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let source = UdpSocket::bind((any, 0))
        .and_then(|socket| socket.connect((ip, 1)).and_then(|()| socket.local_addr()));

    ip.is_loopback() || source.is_ok_and(|source| source.ip() == ip)
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.origin().ascii_serialization())
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoint_of_settle_is_shown_without_its_token_and_has_no_login() {
        let endpoint = Endpoint::parse("https://127.0.0.1:8443/settle?token=secret").unwrap();
        assert_eq!(
            format!("{endpoint} {endpoint:?}"),
            "https://127.0.0.1:8443 https://127.0.0.1:8443"
        );

        assert!(Endpoint::parse("https://user:secret@127.0.0.1/settle").is_err());
        assert!(Endpoint::parse("ftp://127.0.0.1/settle").is_err());
    }

    #[test]
    fn settle_must_not_ask_the_listener_of_run() {
        let endpoint = Endpoint::parse("http://127.0.0.1:10000/settle").unwrap();

        assert!(
            endpoint
                .check_not("127.0.0.1:10000".parse().unwrap())
                .is_err()
        );
        assert_eq!(
            endpoint.check_not("127.0.0.1:10001".parse().unwrap()),
            Ok(())
        );
    }
}
