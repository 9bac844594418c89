//! The clusters of `run`'s Envoy: the service, Redis, and the keys that verify tokens.

use std::path::{Path, PathBuf};

use idempotency::config::RedisConfig;

use super::jwt::KEY_CLUSTER;
use crate::address::Address;
use crate::blocks::{
    ClientCertificate, HttpVersion, Limits, Link, Login, Nodes, Password, Peer, Scalar, Seconds,
    Service, Socket, Tls, Topology,
};

#[derive(Clone)]
pub struct Redis {
    pub address: Address,
    pub is_cluster: bool,
    /// `address` under each name by which a node is known.
    pub names: Vec<Address>,
    /// The environment variable in which Envoy gets the password, if there is one.
    pub password_variable: Option<&'static str>,
    /// The file with the CAs of Redis's certificate, if they are not the machine's.
    pub ca_file: Option<PathBuf>,
    /// The files with Envoy's own certificate chain and key.
    pub client_certificate: Option<(PathBuf, PathBuf)>,
}

/// Builds the cluster of the protected service. `roots` is the file with the trusted CAs.
pub fn service(address: &Address, roots: &Path) -> Service {
    Service {
        tries_each_address: true,
        limits: Limits::Raised,
        version: HttpVersion::Http1WithTrailers,
        removes_internal_mark: true,
        is_of_run: true,
        ..server(address, roots)
    }
}

/// Builds the cluster from which `jwt_authn` fetches its keys.
pub fn key_server(address: &Address, roots: &Path) -> Service {
    Service {
        name: KEY_CLUSTER,
        tries_each_address: true,
        // Before Envoy 1.38, this also limits the TLS handshake with a distant server.
        idle_timeout: Seconds::Short(4.0),
        ..server(address, roots)
    }
}

/// Builds the cluster for an HTTP server. With TLS, it accepts every kind of key that curl does.
fn server(address: &Address, roots: &Path) -> Service {
    let mut server = Service::from_address(address, &roots.to_string_lossy());
    if let Some(tls) = &mut server.tls {
        tls.allows_any_key = true;
    }

    server
}

/// Builds the link to Redis, with the login and TLS that its address asks for.
pub fn link(redis: &Redis, store: &RedisConfig, roots: &Path) -> Link {
    let topology = if redis.is_cluster {
        // The timeout includes the TLS handshake with a remote node.
        Topology::Cluster {
            connect_timeout: Seconds::Short(1.0),
        }
    } else {
        Topology::Refreshed
    };
    let login = redis.password_variable.map(|name| Login {
        user: redis.address.user.as_deref().map(Scalar::quoted),
        password: Password::Variable(name),
    });

    Link {
        login,
        tls: redis.address.is_tls.then(|| tls(redis, roots)),
        ..Link::from_config(store, topology, Nodes::new([&redis.address]))
    }
}

/// Builds the TLS settings for Redis. Its own CA file, if there is one, replaces `roots`.
fn tls(redis: &Redis, roots: &Path) -> Tls {
    let ca_path = redis.ca_file.as_deref().unwrap_or(roots);
    let trusted_ca = Scalar::quoted(&ca_path.to_string_lossy());

    let mut tls = Tls::new(Peer::Store, &[Socket::from(&redis.address)], trusted_ca);
    tls.names = redis.names.iter().map(Socket::from).collect();
    tls.allows_any_key = true;
    if let Some((chain, key)) = &redis.client_certificate {
        tls.client = Some(ClientCertificate {
            chain: Scalar::from_path(chain),
            key: Scalar::from_path(key),
        });
    }

    tls
}
