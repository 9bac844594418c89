//! Free ports of this machine, and servers on them.

use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

/// A port reserved until drop. The socket is bound but never listens, so connections are refused
/// until a server listens on the port with SO_REUSEADDR or SO_REUSEPORT, as all test servers do.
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
        socket
            .bind(([127, 0, 0, 1], number).into())
            .expect("a free port");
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

    pub fn listen(self) -> TcpListener {
        self.0.listen(1024).expect("a free port")
    }
}

/// Serves each connection in a task of its own. Dropping it closes the port and all connections.
pub struct Server {
    pub addr: SocketAddr,
    pub(crate) accept: JoinHandle<()>,
}

impl Server {
    pub fn start<F>(
        listener: TcpListener,
        serve: impl Fn(TcpStream) -> F + Send + 'static,
    ) -> Server
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let addr = listener.local_addr().expect("a bound socket");
        let accept = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let _ = stream.set_nodelay(true);
                connections.spawn(serve(stream));
                while connections.try_join_next().is_some() {}
            }
        });
        Server { addr, accept }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.accept.abort();
    }
}
