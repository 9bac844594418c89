//! The cluster of the service that the filter protects.

use askama::Template;

use super::scalar::{Scalar, Seconds};
use super::socket::Socket;
use super::tls::{Peer, Tls};
use crate::address::Address;
use crate::limits::MAX_HEADERS;

#[derive(Clone, Template)]
#[template(path = "blocks/service.yaml", escape = "none")]
pub struct Service {
    /// The name by which the routes know the cluster.
    pub(crate) name: &'static str,
    pub address: Socket,
    /// Whether Envoy tries the IPv4 and IPv6 addresses of a name in turn.
    pub tries_each_address: bool,
    pub limits: Limits,
    /// How long Envoy keeps an unused connection.
    pub idle_timeout: Seconds,
    pub version: HttpVersion,
    /// Whether requests lose `x-envoy-internal`, as a `detached_direct` rule needs it.
    pub removes_internal_mark: bool,
    /// Whether the cluster allows `MAX_HEADERS` headers, restores the forwarding headers that
    /// `run`'s listener has set aside, and drops request trailers. The last two need
    /// `removes_internal_mark`, whose filter does them.
    pub is_of_run: bool,
    pub tls: Option<Tls>,
}

/// How many requests may be open at once.
#[derive(Clone, Copy)]
pub enum Limits {
    /// Envoy's 1,024.
    Default,
    Raised,
    /// Raised, with a comment on why detached rules need that.
    RaisedForDetached,
}

#[derive(Clone, Copy)]
pub enum HttpVersion {
    Http1,
    Http1WithTrailers,
    Http2,
}

impl Service {
    pub fn new(address: Socket) -> Self {
        Self {
            name: "payments",
            address,
            tries_each_address: false,
            limits: Limits::Default,
            // gunicorn closes a connection after 2 s.
            idle_timeout: Seconds::Short(1.0),
            version: HttpVersion::Http1,
            removes_internal_mark: false,
            is_of_run: false,
            tls: None,
        }
    }

    /// Creates the cluster for a service. With TLS, its certificate must come from a CA in
    /// `ca_file`.
    pub fn from_address(address: &Address, ca_file: &str) -> Self {
        let mut service = Self::new(address.into());
        if address.is_tls {
            service.tls = Some(Tls::new(
                Peer::Service,
                &[address.into()],
                Scalar::quoted(ca_file),
            ));
        }

        service
    }

    /// A second cluster for the same service, over HTTP/2.
    pub(super) fn for_grpc(&self) -> Self {
        Self {
            name: "payments-grpc",
            version: HttpVersion::Http2,
            ..self.clone()
        }
    }
}

impl HttpVersion {
    const fn options(self) -> &'static str {
        match self {
            Self::Http1 => "http_protocol_options: {}",
            Self::Http1WithTrailers => "http_protocol_options: { enable_trailers: true }",
            Self::Http2 => "http2_protocol_options: {}",
        }
    }
}
