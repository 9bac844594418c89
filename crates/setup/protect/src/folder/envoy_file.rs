//! Follows Envoy's configuration from the filter to Redis, so that a record command can connect as
//! Envoy does.
//!
//! What it can't follow exactly is an error: a guess could change the records of another server, or
//! send a password without TLS.

use std::path::PathBuf;

use envoy_model::envoy::{Address, Cluster, DataSource, Listener};
use envoy_yaml::{File, Loaded, Manifest, Node};
use idempotency::config::{RedisConfig, ServerConfig};
use idempotency_settings::{Client, ConfigFile, Given, Settings, Store, StoreArgs, StoreOptions};

use crate::error::Error;
use crate::notes::Notes;

/// What a message asks for if no store can be found.
pub const STORE_OPTION: &str = "--store FILE|URL or --redis URL";

/// The way to Redis that a file describes.
#[derive(Default)]
struct Way {
    options: StoreOptions,
    password: Option<Secret>,
}

/// Where Envoy gets a user's name or a password.
enum Secret {
    Inline(String),
    File(String),
    Variable(String),
}

/// Returns the settings for the store of `file`, or `None` if that is the embedded one. `flags`
/// name no store, and replace the file's login and TLS files.
pub fn settings(file: &ConfigFile, flags: &StoreOptions) -> Result<Option<Settings>, Error> {
    // A file of rules has no store of its own, and may not load without one.
    let redis = match Loaded::deployed(&file.file, &file.plugin) {
        Ok(loaded) => loaded.config.redis().cloned(),
        Err(_) if file.plugin.is_bare => None,
        Err(error) => return Err(error.into()),
    };
    let Some(redis) = redis else {
        return Ok(None);
    };

    let manifest = file.file.manifest()?;
    if redis.service.is_some()
        && let Some(notes) = Notes::read(&file.file, &manifest)?
    {
        let folder = notes.folder(&file.file);
        let flags = StoreArgs::from_flags(flags.clone());
        let settings = Settings::for_envoy_store(&flags, &notes.store, &folder, Client::Reader)?;
        return Ok(Some(settings));
    }

    let way = follow(&redis, &manifest, &file.file, flags).map_err(|why| {
        let name = &file.file.name;
        Error::usage(format!("{STORE_OPTION} is missing, and in {name}, {why}"))
    })?;

    let (options, password) = with_flags(way, flags, &file.file)?;
    let given = Given::from(&StoreArgs::from_flags(options));
    let mut settings = Settings::resolve(&given, None, Client::Reader)?;
    if let Store::Redis(redis) = &mut settings.store {
        redis.given_password = password;
    }
    Ok(Some(settings))
}

/// Lays the flags over the file's options. Returns them with the password, unless a file has that.
fn with_flags(
    way: Way,
    flags: &StoreOptions,
    file: &File,
) -> Result<(StoreOptions, Option<String>), Error> {
    // Either would take the file's password to servers that the file doesn't lead to.
    if flags.sentinel.is_some() || (flags.cluster && !way.options.cluster) {
        return Err(Error::usage(
            "--sentinel, --cluster: add the addresses with --redis URL",
        ));
    }

    let mut options = flags.or(&way.options);
    let has_own_login = flags.redis_user.is_some()
        || flags.redis_password_file.is_some()
        || flags.store_password_file.is_some();
    let unreadable = |why| {
        Error::usage(format!(
            "{}: the password of Redis: {why}. Or give it with --redis-password-file",
            file.name
        ))
    };

    let password = match way.password {
        _ if has_own_login => None,
        None => None,
        // The console and `settle` read a file again for each connection.
        Some(Secret::File(path)) => {
            options.redis_password_file = Some(locate(&path, file).map_err(unreadable)?);
            None
        }
        Some(secret) => Some(secret.read(file).map_err(unreadable)?),
    };
    Ok((options, password))
}

fn follow(
    redis: &RedisConfig,
    manifest: &Manifest,
    file: &File,
    flags: &StoreOptions,
) -> Result<Way, String> {
    if let Some(server) = &redis.server {
        return Ok(way_of_native_module(server));
    }
    if redis.service.is_some() || redis.gateway.is_some() {
        return Err(
            "the filter calls a store service or a gateway: name the store behind it".into(),
        );
    }

    let cluster = cluster_of_redis(manifest, &redis.cluster)?;
    let node = manifest.cluster(cluster.name()).map(|placed| &placed.node);
    let tls = tls_context(node.unwrap_or(&Node::NULL))?;

    let mut way = Way::default();
    way.options.cluster = cluster.is_redis_cluster();
    for endpoint in cluster.endpoints() {
        way.options.redis.push(url(endpoint, tls.is_some())?);
    }
    if way.options.redis.is_empty() || (way.options.redis.len() > 1 && !way.options.cluster) {
        return Err(format!(
            "the cluster {} has neither one endpoint, nor the nodes of a Redis Cluster",
            cluster.name()
        ));
    }

    add_login(&mut way, cluster, file)?;
    if let Some(tls) = tls {
        add_tls_files(&mut way.options, tls, file, flags)?;
    }
    Ok(way)
}

fn way_of_native_module(server: &ServerConfig) -> Way {
    Way {
        options: StoreOptions {
            redis: server.urls.clone(),
            sentinel: server.sentinel.clone(),
            ..StoreOptions::default()
        },
        password: server.password_env.clone().map(Secret::Variable),
    }
}

/// Returns the cluster whose endpoints are Redis: the one behind `redis_proxy`, or else the link's.
fn cluster_of_redis<'m>(manifest: &'m Manifest, link: &str) -> Result<Cluster<'m>, String> {
    let named =
        |name| Cluster::named(manifest, name).ok_or_else(|| format!("there is no cluster {name}"));

    let link = named(link)?;
    let Some((target, _)) = link.internal_target() else {
        return if link.sends_tcp() {
            Ok(link)
        } else {
            Err(format!("the cluster {} doesn't lead to Redis", link.name()))
        };
    };

    let routes_by_prefix = |node: &Node| !node.list_at(&["prefix_routes", "routes"]).is_empty();
    let is_split = manifest
        .listener(target)
        .is_some_and(|listener| listener.node.any(&routes_by_prefix));
    let proxy = Listener::named(manifest, target).and_then(Listener::redis_proxy);
    match proxy.and_then(|proxy| proxy.catch_all_cluster().value) {
        Some(name) if !is_split => named(name),
        Some(_) | None => Err(format!(
            "the listener {target} has no redis_proxy that sends all keys to one cluster"
        )),
    }
}

fn url(endpoint: Address<'_>, is_tls: bool) -> Result<String, String> {
    if let Some((path, _)) = endpoint.pipe_path() {
        return if path.starts_with('/') && !is_tls {
            Ok(format!("unix://{path}"))
        } else {
            Err("the Unix socket of Redis has TLS, or no absolute path".into())
        };
    }

    let address = endpoint.to_text().unwrap_or_default();
    let Some((host, port)) = address.rsplit_once(':') else {
        return Err("an endpoint of Redis has no host and port".into());
    };

    let scheme = if is_tls { "rediss" } else { "redis" };
    if host.contains(':') {
        Ok(format!("{scheme}://[{host}]:{port}"))
    } else {
        Ok(format!("{scheme}://{host}:{port}"))
    }
}

fn add_login(way: &mut Way, cluster: Cluster<'_>, file: &File) -> Result<(), String> {
    for (field, source) in cluster.redis_credentials() {
        let secret = Secret::new(source).ok_or_else(|| format!("{field} can't be read"))?;
        let is_repeated = if field == "auth_username" {
            let user = secret.read(file).map_err(|why| format!("{field}: {why}"))?;
            way.options.redis_user.replace(user).is_some()
        } else {
            way.password.replace(secret).is_some()
        };

        if is_repeated {
            return Err("the endpoints of Redis have different logins".into());
        }
    }
    Ok(())
}

/// Returns the cluster's `UpstreamTlsContext`, or `None` if it connects in plain text.
fn tls_context(cluster: &Node) -> Result<Option<&Node>, String> {
    if !cluster.list("transport_socket_matches").is_empty() {
        return Err("the cluster of Redis has transport_socket_matches".into());
    }
    let Some(socket) = cluster.get("transport_socket") else {
        return Ok(None);
    };

    match socket.get("typed_config").and_then(Node::typed) {
        Some(("UpstreamTlsContext", context)) => Ok(Some(context)),
        Some(("RawBuffer", _)) => Ok(None),
        Some(_) | None => Err("the transport socket of Redis is not plain TLS".into()),
    }
}

/// Adds the CA and the client's certificate, each unless a flag gives it.
fn add_tls_files(
    options: &mut StoreOptions,
    tls: &Node,
    file: &File,
    flags: &StoreOptions,
) -> Result<(), String> {
    let common = tls.get("common_tls_context").unwrap_or(&Node::NULL);
    let path = |source: Option<&Node>, what: &str| {
        let name = source.and_then(|source| DataSource::from(source).filename());
        locate(name.ok_or_else(|| format!("{what} is no file"))?, file)
    };

    // The system's CAs must not stand in for one that Envoy gets in another way.
    let has_ca = [
        "validation_context",
        "validation_context_sds_secret_config",
        "combined_validation_context",
    ]
    .iter()
    .any(|field| common.get(field).is_some());
    if has_ca && flags.redis_ca.is_none() {
        let ca = common.at(&["validation_context", "trusted_ca"]);
        options.redis_ca = Some(path(ca, "the CA of Redis")?);
    }

    if let Some(own) = common.list("tls_certificates").first()
        && flags.redis_client_cert.is_none()
    {
        let chain = path(own.get("certificate_chain"), "the client's certificate")?;
        let key = path(own.get("private_key"), "the client's private key")?;
        options.redis_client_cert = Some(chain);
        options.redis_client_key = Some(key);
    }
    Ok(())
}

fn locate(path: &str, file: &File) -> Result<PathBuf, String> {
    file.beside(path)
        .ok_or_else(|| format!("the file {path} is not on this machine, or out of reach"))
}

impl Secret {
    fn new(source: DataSource<'_>) -> Option<Self> {
        if let Some(path) = source.filename() {
            return Some(Self::File(path.to_owned()));
        }
        if let Some(name) = source.environment_variable() {
            return Some(Self::Variable(name.to_owned()));
        }

        let text = String::from_utf8(source.inline_content()?).ok()?;
        Some(Self::Inline(text))
    }

    fn read(self, file: &File) -> Result<String, String> {
        match self {
            Self::Inline(text) => Ok(text),
            Self::File(path) => Ok(idempotency_transport::read_password(&locate(&path, file)?)?),
            Self::Variable(name) => {
                std::env::var(&name).map_err(|_| format!("the variable {name} is not set"))
            }
        }
    }
}
