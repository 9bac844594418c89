//! Writes Envoy's listeners, routes and filter into a private folder. No secret is written to it.

use std::fs::{File, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use envoy_configuration::fill::{self, Login};
use envoy_configuration::{EXECUTION, LINK, LUA, Parts, REDIS_CLUSTER, RUN};
use idempotency::config::StoreConfig;
use idempotency_records::session::PASSWORD;
use serde_json::json;
use tempfile::TempDir;

use crate::Setup;
use crate::error::Error;
use crate::plugin::Plugin;
use crate::redis::Redis;

pub const BOOTSTRAP: &str = "envoy.yaml";
pub const ADMIN_SOCKET: &str = "admin.sock";
/// The file into which Envoy writes the address of its admin interface.
pub const ADMIN_ADDRESS: &str = "admin-address";
const MODULE: &str = "idempotency.wasm";
const FILTER: &str = "filter.yaml";
const ROUTES: &str = "routes.yaml";
const EXECUTION_ROUTES: &str = "execution-routes.yaml";
const ROOTS: &str = "roots.pem";
/// The path of a Unix socket has about 100 bytes, of which the folder's name and the socket's take 30.
const LONGEST_PARENT: usize = 64;

/// The folder is removed on drop.
pub struct EnvoyFiles {
    directory: TempDir,
    /// `systemd-tmpfiles` deletes old files in /tmp, but not those in a locked folder.
    _lock: Option<File>,
    parts: Parts,
}

impl EnvoyFiles {
    /// Writes everything that Envoy needs to start.
    pub fn create(setup: &Setup<'_>, plugin: &Plugin) -> Result<Self, Error> {
        let parent = Some(std::env::temp_dir()).filter(|parent| parent.as_os_str().len() <= LONGEST_PARENT);
        let parent = parent.unwrap_or_else(|| "/tmp".into());
        let mut builder = tempfile::Builder::new();
        let directory =
            builder.prefix("idempotency-").permissions(Permissions::from_mode(0o700)).tempdir_in(&parent);
        let layers: &[&str] = match &setup.redis {
            None => &[EXECUTION, RUN],
            Some(redis) if redis.is_cluster => &[EXECUTION, LINK, RUN, REDIS_CLUSTER],
            Some(_) => &[EXECUTION, LINK, RUN],
        };
        let directory = directory.map_err(|error| unwritable(&parent, &error))?;
        let lock = File::open(directory.path()).ok().filter(|opened| opened.try_lock().is_ok());
        let mut files = Self { directory, _lock: lock, parts: Parts::new(layers) };
        files.parts = files.fill(setup, plugin)?;
        files.write(MODULE, setup.options.module)?;
        files.write(BOOTSTRAP, files.parts.text("file"))?;
        files.write_filter(plugin, 0)?;
        files.write_routes(plugin)?;
        Ok(files)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The address of the admin interface, once it listens on a port.
    pub fn admin_address(&self) -> Option<SocketAddr> {
        std::fs::read_to_string(self.path(ADMIN_ADDRESS)).ok()?.trim().parse().ok()
    }

    /// Gives Envoy a filter. Each `version` must be used once.
    pub fn write_filter(&self, plugin: &Plugin, version: usize) -> Result<(), Error> {
        // Envoy reuses the filter of a text that it still knows, and can then end that filter's executions early. The
        // spaces make the text a new one when a change is undone.
        let json = plugin.json.replacen('{', &format!("{{{:version$}", ""), 1);
        self.write(FILTER, self.parts.clone().set("plugin", json).text("filter_file"))
    }

    /// Gives Envoy the routes of both listeners, with the time limits of this configuration.
    pub fn write_routes(&self, plugin: &Plugin) -> Result<(), Error> {
        let mut parts = self.parts.clone();
        parts.set("execution_idle", seconds(plugin.hang_timeout())).set("timeout", seconds(plugin.timeout));
        self.write(ROUTES, parts.set("routes_name", "ingress").text("routes_file"))?;
        let longest = plugin.execute_timeout.unwrap_or(plugin.timeout);
        let timeout = seconds(fill::route_timeout(longest));
        parts.set("timeout", timeout).choose("route_timeout", "execution_timeout");
        self.write(EXECUTION_ROUTES, parts.set("routes_name", "execution").text("routes_file"))
    }

    /// Returns the parts with everything that stays the same while Envoy runs.
    fn fill(&self, setup: &Setup<'_>, plugin: &Plugin) -> Result<Parts, Error> {
        let (options, mut parts) = (setup.options, self.parts.clone());
        for (part, name) in [
            ("module", MODULE),
            ("filter_path", FILTER),
            ("routes_path", ROUTES),
            ("execution_routes_path", EXECUTION_ROUTES),
            ("admin_path", ADMIN_SOCKET),
        ] {
            parts.set(part, quoted(&self.path(name)));
        }
        parts
            .set("address", json!(options.listen.ip()).to_string())
            .set("port", options.listen.port().to_string());
        match options.admin {
            Some(admin) => parts
                .set("admin_host", json!(admin.ip()).to_string())
                .set("admin_port", admin.port().to_string()),
            None => parts.choose("admin_address", "admin_socket"),
        };
        parts.set("execution_idle", seconds(plugin.hang_timeout()));
        parts.set("buffer_limit", fill::buffer_limit(&plugin.config).to_string());
        fill::set_environment(&mut parts, &plugin.config);

        let roots = self.path(ROOTS);
        let redis_needs_roots =
            |redis: &Redis| redis.address.is_tls && redis.certificates().authorities.is_none();
        if setup.options.upstream.is_tls || setup.redis.as_ref().is_some_and(redis_needs_roots) {
            self.write(ROOTS, system_roots()?)?;
        }
        fill::set_upstream(&mut parts, &setup.options.upstream, &roots.to_string_lossy());
        if let (Some(redis), StoreConfig::Redis(store)) = (&setup.redis, &plugin.config.store) {
            if let Some((chain, key)) = &redis.certificates().client {
                parts.set("client_chain", quoted(chain)).set("client_key", quoted(key));
                parts.choose("client_certificate", "own_certificate");
            }
            let (user, source) = (redis.address.user.as_deref(), format!("environment_variable: {PASSWORD}"));
            let login = redis.password().map(|_| Login { user, source });
            let ca = redis.certificates().authorities.as_ref().unwrap_or(&roots).to_string_lossy();
            let ca = redis.address.is_tls.then_some(&*ca);
            fill::set_redis(&mut parts, std::slice::from_ref(&redis.address), login, ca);
            fill::set_certified_names(&mut parts, &redis.names);
            // It includes the TLS handshake with a remote node.
            parts.set("node_connect_timeout", "1s");
            fill::set_link(&mut parts, store, redis.is_cluster);
        }
        if plugin.config.protects_grpc() {
            parts = fill::with_grpc(parts.with(LUA), &plugin.config);
        }
        Ok(parts)
    }

    /// Moves the file into its place, which is what makes Envoy read it again.
    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<(), Error> {
        let draft = self.path("draft");
        let written = std::fs::write(&draft, content).and_then(|()| std::fs::rename(&draft, self.path(name)));
        written.map_err(|error| unwritable(self.directory.path(), &error))
    }
}

/// The authorities that this machine trusts, as PEM. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace them.
fn system_roots() -> Result<String, Error> {
    let roots = rustls_native_certs::load_native_certs().certs;
    if roots.is_empty() {
        return Err(Error::usage(
            "no certificate authority was found: install the package ca-certificates, or name a PEM file in SSL_CERT_FILE",
        ));
    }
    let pem = |der: &[u8]| {
        // 48 bytes make a line of 64 characters (RFC 7468 section 2).
        let lines: Vec<String> = der.chunks(48).map(|line| BASE64_STANDARD.encode(line)).collect();
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    };
    Ok(roots.iter().map(|root| pem(root)).collect())
}

fn quoted(path: &Path) -> String {
    json!(path.to_string_lossy()).to_string()
}

fn seconds(duration: Duration) -> String {
    format!("{}.{:03}s", duration.as_secs(), duration.subsec_millis())
}

fn unwritable(folder: &Path, error: &io::Error) -> Error {
    Error::usage(format!("can't write to {} ({error}): name another folder in TMPDIR", folder.display()))
}
