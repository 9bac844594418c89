//! Writes Envoy's listeners, routes and filter into a private folder. No password is written to it.

use std::fs::{File, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use envoy_config::run::{self, Jwt, Keys, Paths, Run};
use idempotency_options::{metadata_key, read_key_set};
use idempotency_records::session::PASSWORD;
use tempfile::TempDir;

use crate::error::Error;
use crate::plugin::Plugin;
use crate::redis::Redis;
use crate::{Setup, envoy_binary, network};

pub const BOOTSTRAP: &str = "envoy.yaml";
pub const ADMIN_SOCKET: &str = "admin.sock";
pub const STORE_SOCKET: &str = "store.sock";
/// The file into which Envoy writes the address of its admin interface.
pub const ADMIN_ADDRESS: &str = "admin-address";
const MODULE: &str = "idempotency.wasm";
const FILTER: &str = "filter.yaml";
const ROUTES: &str = "routes.yaml";
const EXECUTION_ROUTES: &str = "execution-routes.yaml";
const CERTIFICATE: &str = "certificate.yaml";
const RENEWALS: &str = "renewals";
const KEY_SET: &str = "keys.json";
const ROOTS: &str = "roots.pem";
/// The path of a Unix socket has about 100 bytes, of which the folder's name and the socket's
/// take 30.
const MAX_PARENT_PATH_BYTES: usize = 64;

/// Envoy's private folder. It is removed on drop.
pub struct EnvoyFiles {
    directory: TempDir,
    /// `systemd-tmpfiles` deletes old files in /tmp, but not those in a locked folder.
    _lock: Option<File>,
    run: Run,
}

impl EnvoyFiles {
    /// Writes everything that Envoy needs to start.
    pub fn create(setup: &Setup<'_>, plugin: &Plugin, envoy: &Path) -> Result<Self, Error> {
        let parent = temp_parent();
        let directory = tempfile::Builder::new()
            .prefix("idempotency-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(&parent)
            .map_err(|error| unwritable(&parent, &error))?;
        let lock = File::open(directory.path())
            .ok()
            .filter(|opened| opened.try_lock().is_ok());
        let mut files = Self {
            run: fixed_configuration(setup, plugin, envoy, directory.path()),
            directory,
            _lock: lock,
        };

        files.strip_key_set_bom()?;
        let key_server = files.run.jwt.as_ref().and_then(|jwt| jwt.keys.server());
        if key_server.is_some_and(|server| server.is_tls)
            || files.run.upstream.is_tls
            || setup.redis.as_ref().is_some_and(needs_system_roots)
        {
            files.write(ROOTS, system_roots()?)?;
        }
        if let Some(certificate) = files.run.certificate() {
            std::fs::create_dir(files.path(RENEWALS))
                .map_err(|error| unwritable(&parent, &error))?;
            files.write(CERTIFICATE, certificate)?;
        }

        files.write(MODULE, setup.options.module)?;
        files.write(BOOTSTRAP, files.run.bootstrap())?;
        files.write_filter(plugin, 0)?;
        files.write_routes(plugin)?;
        Ok(files)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub const fn max_connections(&self) -> u64 {
        self.run.max_connections
    }

    /// Gives Envoy a copy of the JWKS file without its byte order mark, if it has one.
    /// `read_key_set` drops the mark, so its text is then shorter than the file.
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
        if path
            .metadata()
            .is_ok_and(|file| file.len() == text.len() as u64)
        {
            return Ok(());
        }

        *path = copy;
        self.write(KEY_SET, text)
    }

    /// The address of the admin interface, once it listens on a port.
    pub fn admin_address(&self) -> Option<SocketAddr> {
        std::fs::read_to_string(self.path(ADMIN_ADDRESS))
            .ok()?
            .trim()
            .parse()
            .ok()
    }

    /// Gives Envoy a filter. Each `version` must be used once.
    pub fn write_filter(&self, plugin: &Plugin, version: usize) -> Result<(), Error> {
        // Envoy reuses the filter of a text that it still knows, and can then end that filter's
        // executions early. The spaces make the text a new one when a change is undone.
        let json = plugin.json.replacen('{', &format!("{{{:version$}", ""), 1);
        self.write(FILTER, self.run.filter(&json))
    }

    /// Gives Envoy the routes of both listeners, with the time limits and the pause routes of this
    /// configuration.
    pub fn write_routes(&self, plugin: &Plugin) -> Result<(), Error> {
        self.write(
            ROUTES,
            self.run.routes(
                &plugin.hidden_headers,
                plugin.timeout,
                plugin.idle_timeout(),
            ),
        )?;
        let longest = plugin.execute_timeout.unwrap_or(plugin.timeout);
        self.write(
            EXECUTION_ROUTES,
            self.run.execution_routes(
                &plugin.config,
                &plugin.hidden_headers,
                longest,
                plugin.hang_timeout(),
            ),
        )
    }

    /// Makes Envoy read the certificate for clients and its key again.
    pub fn renew_certificate(&self) -> Result<(), Error> {
        self.write(&format!("{RENEWALS}/latest"), "")
    }

    /// Writes a file of the folder by renaming a draft, because only a rename makes Envoy read it
    /// again.
    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<(), Error> {
        let draft = self.path("draft");
        let written =
            std::fs::write(&draft, content).and_then(|()| std::fs::rename(&draft, self.path(name)));
        written.map_err(|error| unwritable(self.directory.path(), &error))
    }
}

/// The folder for temporary files, unless its path is too long for a Unix socket.
fn temp_parent() -> PathBuf {
    let parent = std::env::temp_dir();
    if parent.as_os_str().len() > MAX_PARENT_PATH_BYTES {
        return "/tmp".into();
    }
    parent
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

fn unwritable(folder: &Path, error: &io::Error) -> Error {
    Error::usage(format!(
        "can't write to {} ({error}): name another folder in TMPDIR",
        folder.display()
    ))
}
