//! Free ports of this machine.

use std::net::SocketAddr;

use tokio::net::TcpSocket;

/// A port that stays ours for as long as this lives. The socket is bound and never listens: connections are refused until a
/// server with SO_REUSEADDR or SO_REUSEPORT, as all servers here have, listens on the same port.
pub struct Port(TcpSocket);

impl Port {
    pub fn new() -> Port {
        Port::at(0)
    }

    /// This one; 0 is any free one. Panics if somebody listens on it.
    pub fn at(number: u16) -> Port {
        assert!(Port::is_free(number), "port {number} is taken");
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_reuseport(true).expect("SO_REUSEPORT");
        socket.set_reuseaddr(true).expect("SO_REUSEADDR");
        socket.bind(([127, 0, 0, 1], number).into()).expect("a free port");
        Port(socket)
    }

    /// Whether the port has no listener.
    pub fn is_free(number: u16) -> bool {
        std::net::TcpListener::bind(("127.0.0.1", number)).is_ok()
    }

    pub fn addr(&self) -> SocketAddr {
        self.0.local_addr().expect("a bound socket")
    }

    pub fn number(&self) -> u16 {
        self.addr().port()
    }

    pub fn listen(self) -> tokio::net::TcpListener {
        self.0.listen(1024).expect("a free port")
    }
}
