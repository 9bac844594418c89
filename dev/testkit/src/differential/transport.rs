//! Gives the tests' plain clients and servers a source address, the PROXY protocol and TLS.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use idempotency_transport::tls::provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::{Port, Server, Tls};

const PROXY_LINE: &[u8] = b"PROXY TCP4 127.0.0.77 127.0.0.1 4000 443\r\n";

/// How a client connects to a listener.
#[derive(Clone)]
pub struct Connection {
    pub source: IpAddr,
    pub listener: SocketAddr,
    pub has_proxy_protocol: bool,
    pub tls: Option<TlsConnector>,
}

impl Connection {
    /// Starts a server that passes each plain connection on in this way.
    pub fn relay(self) -> Server {
        Server::start(Port::new().listen(), move |client| {
            self.clone().forward(client)
        })
    }

    async fn forward(self, mut client: TcpStream) -> std::io::Result<(u64, u64)> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((self.source, 0).into())?;
        let mut stream = socket.connect(self.listener).await?;
        stream.set_nodelay(true)?;

        if self.has_proxy_protocol {
            stream.write_all(PROXY_LINE).await?;
        }

        let Some(connector) = self.tls else {
            return copy_bidirectional(&mut client, &mut stream).await;
        };
        let name = "shop.test".try_into().unwrap();
        copy_bidirectional(&mut client, &mut connector.connect(name, stream).await?).await
    }
}

/// A client that trusts the certificate, and presents it if it is asked for one.
pub fn connector(tls: &Tls) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add(certificate(tls)).unwrap();

    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate(tls)], key(tls))
        .unwrap();
    Arc::new(config).into()
}

/// Starts a TLS server in front of a plain one.
pub fn terminate_tls(tls: &Tls, plain: SocketAddr) -> Server {
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate(tls)], key(tls))
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));

    Server::start(Port::new().listen(), move |client| {
        let handshake = acceptor.accept(client);
        async move {
            let mut server = TcpStream::connect(plain).await?;
            copy_bidirectional(&mut handshake.await?, &mut server).await
        }
    })
}

fn certificate(tls: &Tls) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(tls.certificate()).unwrap()
}

fn key(tls: &Tls) -> PrivateKeyDer<'static> {
    PrivateKeyDer::from_pem_file(tls.key()).unwrap()
}
