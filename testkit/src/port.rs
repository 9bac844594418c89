//! Free ports of this machine.

use std::net::SocketAddr;

use tokio::net::TcpSocket;

/// A port reserved until drop. The socket is bound but never listens, so connections are refused until a server listens on
/// the port with SO_REUSEADDR or SO_REUSEPORT, as all test servers do.
pub struct Port(TcpSocket);

impl Port {
    pub fn new() -> Port {
        Port::at(0)
    }

    /// Reserves a port, or any free one for 0. Panics if it is in use.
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
