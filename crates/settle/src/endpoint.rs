//! The URL that gets the questions.

use std::fmt;
use std::net::{SocketAddr, UdpSocket};

use url::Url;

/// It is shown without its path and its query, which may hold a token.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint(Url);

impl Endpoint {
    /// The error doesn't repeat the text.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url =
            url.ok_or("expected a URL with http:// or https://, such as http://127.0.0.1:8080/settle")?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err("expected a URL without a user or a password: the signature says who asks");
        }
        Ok(Self(url))
    }

    /// Fails if the questions would come to this listener of the filter, which would take them for requests of clients.
    pub fn check_not(&self, listen: SocketAddr) -> Result<(), String> {
        let is_own = |address: &SocketAddr| {
            let ip = address.ip().to_canonical();
            // Only an address of this machine can be bound.
            let is_local = || UdpSocket::bind((ip, 0)).is_ok();
            ip == listen.ip() || ip.is_unspecified() || (listen.ip().is_unspecified() && is_local())
        };
        if self.0.port_or_known_default() == Some(listen.port())
            && self.0.socket_addrs(|| None).is_ok_and(|addresses| addresses.iter().any(is_own))
        {
            return Err(format!("{self} is the listener of `run`: give an address of the service itself"));
        }
        Ok(())
    }

    pub(crate) const fn url(&self) -> &Url {
        &self.0
    }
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
