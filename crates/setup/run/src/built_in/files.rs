//! Writes the files that the built-in bootstrap names into a private folder. No password is written
//! to it.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use envoy_templates::run::{self, Jwt, Keys, Paths, Run};
use idempotency_protect::built_in::Rules;
use idempotency_protect::store::Redis;
use idempotency_records::session::PASSWORD;
use idempotency_settings::{Proxy, metadata_key, read_key_set};

use crate::private_folder::PrivateFolder;
use crate::process::network;
use crate::supervisor::RENEWALS;
use crate::{Error, envoy_binary};

const MODULE: &str = "idempotency.wasm";
const CERTIFICATE: &str = "certificate.yaml";
const KEY_SET: &str = "keys.json";
const ROOTS: &str = "roots.pem";

pub struct Files<'a> {
    folder: &'a PrivateFolder,
    proxy: &'a Proxy,
    redis: Option<&'a Redis>,
    is_envoy_old: bool,
}

impl<'a> Files<'a> {
    /// Writes the files that no rule changes, for the Envoy at `binary`.
    pub fn new(
        folder: &'a PrivateFolder,
        proxy: &'a Proxy,
        redis: Option<&'a Redis>,
        binary: &Path,
        module: &[u8],
    ) -> Result<Self, Error> {
        let key_server = proxy
            .tokens
            .as_ref()
            .and_then(|tokens| tokens.keys.server());
        if key_server.is_some_and(|server| server.is_tls)
            || proxy.upstream.is_tls
            || redis.is_some_and(needs_system_roots)
        {
            folder.write(ROOTS, system_roots()?)?;
        }
        if proxy.tls.is_some() {
            folder.create_folder(RENEWALS)?;
        }
        folder.write(MODULE, module)?;
        network::raise_open_file_limit();

        Ok(Self {
            folder,
            proxy,
            redis,
            is_envoy_old: proxy.is_transparent && envoy_binary::is_old(binary),
        })
    }

    /// Collects what stays the same while an Envoy runs that starts with these `rules`.
    pub fn for_rules(&self, rules: &Rules) -> Result<Run, Error> {
        let Self { folder, proxy, .. } = *self;
        let config = &rules.settings.config;
        let jwt = proxy.tokens.as_ref().map(|tokens| {
            Ok::<_, Error>(Jwt {
                keys: self.without_byte_order_mark(&tokens.keys)?,
                issuer: tokens.issuer.clone(),
                audiences: tokens.audiences.clone(),
                clients: tokens.clients.clone(),
                clock_skew: tokens.clock_skew,
                // Rules without a usable key were refused when they were loaded.
                metadata_key: metadata_key(config).unwrap_or_default().to_owned(),
            })
        });

        let run = Run {
            config: config.clone(),
            listen: proxy.listen,
            tls: proxy.tls.clone(),
            trust: proxy.trust.clone(),
            jwt: jwt.transpose()?,
            is_transparent: proxy.is_transparent,
            normalizes_paths: proxy.normalizes_paths,
            forwarded_key: rules.forwarded_key.clone(),
            admin: proxy.admin,
            upstream: proxy.upstream.clone(),
            redis: self.redis.map(|redis| run::Redis {
                address: redis.address.clone(),
                is_cluster: redis.is_cluster,
                names: redis.names.clone(),
                password_variable: redis.password().map(|_| PASSWORD),
                ca_file: redis.certificates().ca_file.clone(),
                client_certificate: redis.certificates().client.clone(),
            }),
            idle_timeout: rules.hang_timeout(),
            max_connections: network::connection_limit(),
            is_envoy_old: self.is_envoy_old,
            paths: Paths {
                module: folder.path(MODULE),
                certificate: folder.path(CERTIFICATE),
                renewals: folder.path(RENEWALS),
                admin_socket: folder.path("admin.sock"),
                store_socket: folder.path("store.sock"),
                roots: folder.path(ROOTS),
            },
        };
        if let Some(certificate) = run.certificate() {
            folder.write(CERTIFICATE, certificate)?;
        }
        Ok(run)
    }

    /// `read_key_set` drops the mark, so its text then differs from the file, and Envoy gets a copy.
    fn without_byte_order_mark(&self, keys: &Keys) -> Result<Keys, Error> {
        let Keys::File(path) = keys else {
            return Ok(keys.clone());
        };

        let text = read_key_set(path).map_err(Error::usage)?;
        if std::fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes()) {
            return Ok(keys.clone());
        }
        self.folder.write(KEY_SET, text)?;
        Ok(Keys::File(self.folder.path(KEY_SET)))
    }
}

fn needs_system_roots(redis: &Redis) -> bool {
    redis.address.is_tls && redis.certificates().ca_file.is_none()
}

/// The CAs that this machine trusts, as PEM. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace them.
fn system_roots() -> Result<String, Error> {
    let roots = idempotency_transport::tls::require_system_certificates()
        .map_err(|error| Error::usage(error.to_string()))?;
    Ok(roots.iter().map(|root| to_pem(root)).collect())
}

fn to_pem(der: &[u8]) -> String {
    // 48 bytes make a line of 64 characters (RFC 7468 section 2).
    let lines: Vec<String> = der
        .chunks(48)
        .map(|line| BASE64_STANDARD.encode(line))
        .collect();
    format!(
        "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
        lines.join("\n")
    )
}
