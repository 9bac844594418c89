//! The port of the console, and the address under which an operator opens it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use crate::{Access, Options, Token, serve};

/// A console that has its port, and doesn't serve yet.
pub struct Listener {
    listener: TcpListener,
    access: Access,
    /// With the token, unless that comes from a file.
    pub url: String,
}

impl Listener {
    /// Opens the port. Without a `token`, it generates one and puts it into the URL.
    pub fn bind(address: SocketAddr, token: Option<Token>, names: Vec<String>) -> io::Result<Self> {
        let listener = TcpListener::bind(address)?;
        let address = listener.local_addr()?;

        let mut url = format!("http://{}/", reachable(address));
        let token = match token {
            Some(token) => token,
            None => {
                let token = Token::random()?;
                url.push_str("?token=");
                url.push_str(token.as_str());
                token
            }
        };

        Ok(Self {
            listener,
            access: Access::new(token, address, names)?,
            url,
        })
    }

    pub fn serve(self, options: Options, stop: impl Future) -> io::Result<()> {
        serve(self.listener, self.access, options, stop)
    }
}

/// The address under which this machine reaches a listener.
pub fn reachable(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(_) if address.ip().is_unspecified() => {
            (Ipv4Addr::LOCALHOST, address.port()).into()
        }
        SocketAddr::V6(_) if address.ip().is_unspecified() => {
            (std::net::Ipv6Addr::LOCALHOST, address.port()).into()
        }
        SocketAddr::V4(_) | SocketAddr::V6(_) => address,
    }
}
