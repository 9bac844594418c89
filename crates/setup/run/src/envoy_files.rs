//! Writes Envoy's listeners, routes and filter into a private folder. No password is written to it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use envoy_templates::run::{self, Jwt, Keys, Paths, Run};
use idempotency_records::session::PASSWORD;
use idempotency_settings::{metadata_key, read_key_set};
use serde_json::{Map, Value};

use crate::error::Error;
use crate::plugin::Plugin;
use crate::redis::Redis;
use crate::reload::{PrivateFolder, Update, Versions};
use crate::split::PartKind;
use crate::{Setup, envoy_binary, network};

pub const BOOTSTRAP: &str = "envoy.yaml";
pub const ADMIN_SOCKET: &str = "admin.sock";
pub const STORE_SOCKET: &str = "store.sock";
/// The file into which Envoy writes the address of its admin interface.
pub const ADMIN_ADDRESS: &str = "admin-address";
/// What stands before the names of the filter's counters.
pub const FILTER_STATS: &str = "extension_config_discovery.http_filter.idempotency.";
const MODULE: &str = "idempotency.wasm";
const FILTER: &str = "filter.yaml";
const ROUTES: &str = "routes.yaml";
const EXECUTION_ROUTES: &str = "execution-routes.yaml";
const CERTIFICATE: &str = "certificate.yaml";
const RENEWALS: &str = "renewals";
const KEY_SET: &str = "keys.json";
const ROOTS: &str = "roots.pem";

/// Envoy's files. They are removed on drop.
pub struct EnvoyFiles {
    pub folder: PrivateFolder,
    run: Run,
}

/// A file that a reload replaces.
struct Reloaded {
    content: PartKind,
    name: &'static str,
    /// What stands before the names of its counters.
    stats: &'static str,
    text: String,
}

impl EnvoyFiles {
    /// Writes everything that Envoy needs to start.
    pub fn create(setup: &Setup<'_>, plugin: &Plugin, envoy: &Path) -> Result<Self, Error> {
        let folder = PrivateFolder::create()?;
        let mut files = Self {
            run: fixed_configuration(setup, plugin, envoy, folder.root()),
            folder,
        };

        files.strip_key_set_bom()?;
        let key_server = files.run.jwt.as_ref().and_then(|jwt| jwt.keys.server());
        if key_server.is_some_and(|server| server.is_tls)
            || files.run.upstream.is_tls
            || setup.redis.as_ref().is_some_and(needs_system_roots)
        {
            files.folder.write(ROOTS, system_roots()?)?;
        }
        if let Some(certificate) = files.run.certificate() {
            files.folder.create_folder(RENEWALS)?;
            files.folder.write(CERTIFICATE, certificate)?;
        }

        files.folder.write(MODULE, setup.options.module)?;
        files.folder.write(BOOTSTRAP, files.run.bootstrap())?;
        for file in files.render(plugin, 0) {
            files.folder.write(file.name, file.text)?;
        }
        Ok(files)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path(name)
    }

    pub const fn max_connections(&self) -> u64 {
        self.run.max_connections
    }

    /// Gives Envoy a copy of the JWKS file without its byte order mark, if it has one.
    /// `read_key_set` drops the mark, so its text then differs from the file.
    fn strip_key_set_bom(&mut self) -> Result<(), Error> {
        let copy = self.path(KEY_SET);
        let Some(Jwt {
            keys: Keys::File(path),
            ..
        }) = &mut self.run.jwt
        else {
            return Ok(());
        };

        let text = read_key_set(path).map_err(Error::usage)?;
        if std::fs::read(&path).is_ok_and(|bytes| bytes == text.as_bytes()) {
            return Ok(());
        }

        *path = copy;
        self.folder.write(KEY_SET, text)
    }

    /// The address of the admin interface, once it listens on a port.
    pub fn admin_address(&self) -> Option<SocketAddr> {
        std::fs::read_to_string(self.path(ADMIN_ADDRESS))
            .ok()?
            .trim()
            .parse()
            .ok()
    }

    /// Renders the texts that take Envoy from `old` to `new`, and back.
    pub fn updates(&self, old: &Plugin, new: &Plugin, versions: &mut Versions) -> Vec<Update> {
        let files = self.render(new, versions.take());
        let previous_files = self.render(old, versions.take());

        let update = |(file, previous): (Reloaded, Reloaded)| Update {
            content: file.content,
            file: file.name.to_owned(),
            stats: file.stats.to_owned(),
            text: file.text,
            previous_text: previous.text,
        };
        files.into_iter().zip(previous_files).map(update).collect()
    }

    /// Renders the files that depend on the configuration, in the order in which a reload replaces
    /// them. The routes have its time limits and its pause.
    fn render(&self, plugin: &Plugin, version: usize) -> [Reloaded; 3] {
        let json = without_route_metadata(&plugin.json);
        let json = json.replacen('{', &format!("{{{:version$}", ""), 1);
        let hidden = &plugin.hidden_headers;
        let longest = plugin.execute_timeout.unwrap_or(plugin.timeout);

        [
            Reloaded {
                content: PartKind::Filter,
                name: FILTER,
                stats: FILTER_STATS,
                text: self.run.filter(&json),
            },
            Reloaded {
                content: PartKind::ExecutionRoutes,
                name: EXECUTION_ROUTES,
                stats: ".rds.execution.",
                text: self.run.execution_routes(
                    &plugin.config,
                    hidden,
                    longest,
                    plugin.hang_timeout(),
                ),
            },
            Reloaded {
                content: PartKind::Routes,
                name: ROUTES,
                stats: ".rds.ingress.",
                text: self
                    .run
                    .routes(hidden, plugin.timeout, plugin.idle_timeout()),
            },
        ]
    }

    /// Makes Envoy read the certificate for clients and its key again.
    pub fn renew_certificate(&self) -> Result<(), Error> {
        self.folder.write(&format!("{RENEWALS}/latest"), "")
    }
}

/// Collects the part of Envoy's configuration that stays the same while Envoy runs. It also raises
/// the limit of open files, from which the limit of connections follows.
fn fixed_configuration(setup: &Setup<'_>, plugin: &Plugin, envoy: &Path, folder: &Path) -> Run {
    let proxy = &setup.options.proxy;
    Run {
        config: plugin.config.clone(),
        listen: proxy.listen,
        tls: proxy.tls.clone(),
        trust: proxy.trust.clone(),
        jwt: proxy.tokens.as_ref().map(|tokens| Jwt {
            keys: tokens.keys.clone(),
            issuer: tokens.issuer.clone(),
            audiences: tokens.audiences.clone(),
            clients: tokens.clients.clone(),
            clock_skew: tokens.clock_skew,
            // This can't fail here: a configuration without a usable key was refused when it was
            // loaded.
            metadata_key: metadata_key(&plugin.config).unwrap_or_default().to_owned(),
        }),
        is_transparent: proxy.is_transparent,
        normalizes_paths: proxy.normalizes_paths,
        forwarded_key: plugin.forwarded_key.clone(),
        admin: proxy.admin,
        upstream: proxy.upstream.clone(),
        redis: setup.redis.as_ref().map(|redis| run::Redis {
            address: redis.address.clone(),
            is_cluster: redis.is_cluster,
            names: redis.names.clone(),
            password_variable: redis.password().map(|_| PASSWORD),
            ca_file: redis.certificates().ca_file.clone(),
            client_certificate: redis.certificates().client.clone(),
        }),
        idle_timeout: plugin.hang_timeout(),
        max_connections: network::raise_connection_limit(),
        is_envoy_old: proxy.is_transparent && envoy_binary::is_old(envoy),
        paths: Paths {
            module: folder.join(MODULE),
            filter: folder.join(FILTER),
            routes: folder.join(ROUTES),
            execution_routes: folder.join(EXECUTION_ROUTES),
            certificate: folder.join(CERTIFICATE),
            renewals: folder.join(RENEWALS),
            admin_socket: folder.join(ADMIN_SOCKET),
            store_socket: folder.join(STORE_SOCKET),
            roots: folder.join(ROOTS),
        },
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

/// The generated routes have no metadata, so the filter needn't ask Envoy for it at each payment.
fn without_route_metadata(json: &str) -> String {
    let Ok(mut settings) = serde_json::from_str::<Map<String, Value>>(json) else {
        return json.to_owned();
    };
    settings.insert("route_metadata".to_owned(), false.into());
    Value::Object(settings).to_string()
}
