//! Certificates for a Redis that speaks TLS.

use std::net::SocketAddr;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::port::Port;
use crate::process::run;

/// A self-signed certificate and a TLS port for Redis.
pub struct Tls {
    directory: TempDir,
    port: Port,
    arguments: Vec<String>,
}

impl Tls {
    /// `name` is the subject alternative name, such as `IP:127.0.0.1` or `DNS:redis.test`.
    pub fn new(name: &str) -> Tls {
        Tls::on_curve(name, "P-256")
    }

    pub fn on_curve(name: &str, curve: &str) -> Tls {
        let (directory, port) = (
            tempfile::tempdir().expect("a temporary directory"),
            Port::new(),
        );
        let mut tls = Tls {
            directory,
            port,
            arguments: vec![],
        };

        let (certificate, key) = (tls.certificate(), tls.key());
        run(Command::new("openssl")
            .args([
                "req",
                "-x509",
                "-newkey",
                "ec",
                "-pkeyopt",
                &format!("ec_paramgen_curve:{curve}"),
                "-nodes",
            ])
            .args([
                "-days",
                "2",
                "-subj",
                "/CN=redis",
                "-addext",
                &format!("subjectAltName={name}"),
            ])
            .args([
                "-addext",
                "basicConstraints=critical,CA:FALSE",
                "-keyout",
                &key,
                "-out",
                &certificate,
            ]));

        tls.arguments = [
            ("--tls-port", tls.port.number().to_string()),
            ("--tls-cert-file", certificate.clone()),
            ("--tls-key-file", key),
            ("--tls-ca-cert-file", certificate),
            ("--tls-auth-clients", "no".to_owned()),
        ]
        .into_iter()
        .flat_map(|(option, value)| [option.to_owned(), value])
        .collect();
        tls
    }

    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// Returns the TLS arguments for `redis-server`.
    pub fn arguments(&self) -> Vec<&str> {
        self.arguments.iter().map(String::as_str).collect()
    }

    fn file(&self, name: &str) -> String {
        self.directory
            .path()
            .join(name)
            .to_str()
            .expect("UTF-8")
            .to_owned()
    }

    pub fn certificate(&self) -> String {
        self.file("redis.crt")
    }

    pub fn key(&self) -> String {
        self.file("redis.key")
    }

    /// The transport socket of a cluster that trusts this certificate alone.
    pub fn socket(&self) -> Value {
        json!({"name": "envoy.transport_sockets.tls", "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
            "common_tls_context": {"validation_context": {"trusted_ca": {"filename": self.certificate()}}},
        }})
    }
}
