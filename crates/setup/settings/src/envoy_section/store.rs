//! The settings under `envoy` that lead to the records. `protect` copies them into its output, from
//! which the other commands read them.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::Path;

use envoy_yaml::{InputError, Node};
use idempotency::config::{ConfigError, ConfigErrors, ConfigWarning};
use idempotency_redis_client::RedisUrl;
use idempotency_sql_store::{Location, ServerKind};
use serde_json::{Map, Value, json};

use crate::address::{EMBEDDED, is_redis, parse_for_envoy};
use crate::invalid_option::{invalid, usage};
use crate::options::{StoreArgs, StoreOptions, parse_limit};
use crate::reader::{Reader, Section};
use crate::store::{Client, FileOptions, Store};
use crate::values::parse_listen_address;

const EXPECTED: &str = "expected a URL with redis://, rediss:// or postgres://, or `embedded` for a trial in Envoy's memory";
const HAS_PASSWORD: &str = "a password doesn't belong in the configuration: put it into a file, and name that as store_password_file";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreSettings {
    /// None for the embedded store. No URL has a password.
    pub urls: Vec<String>,
    pub password_file: Option<String>,
    limit: Option<String>,
    /// Where `serve-store` listens; `None` if Envoy needs no store service.
    pub service: Option<SocketAddr>,
    pub token_file: Option<String>,
    cluster: bool,
    sentinel: Option<String>,
    pub user: Option<String>,
    pub ca_file: Option<String>,
}

impl StoreSettings {
    pub const DEFAULT_SERVICE: SocketAddr =
        SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 9000));

    /// Reads what [`Self::to_json`] has written.
    pub fn from_output(node: &Node) -> Result<Self, InputError> {
        let mut reader = Reader::new(Section::Envoy, node, "".as_ref());
        let settings = Self::from_reader(&mut reader);

        match reader.finish() {
            Ok(()) => Ok(settings),
            Err(errors) => Err(usage(ConfigErrors(errors).to_string())),
        }
    }

    /// The settings that are given, by their names under `envoy`.
    pub fn to_json(&self) -> Map<String, Value> {
        let all = [
            ("store", json!(self.urls)),
            ("store_password_file", json!(self.password_file)),
            ("store_limit", json!(self.limit)),
            ("store_service", json!(self.service)),
            ("store_token_file", json!(self.token_file)),
            ("cluster", json!(self.cluster.then_some(true))),
            ("sentinel", json!(self.sentinel)),
            ("redis_user", json!(self.user)),
            ("redis_ca", json!(self.ca_file)),
        ];

        all.into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (name.to_owned(), value))
            .collect()
    }

    /// The store for a client of the command, with the warnings about it. `flags` may replace its
    /// login, and paths are relative to `folder`.
    pub fn choose(
        &self,
        folder: &Path,
        flags: &StoreArgs,
        client: Client,
    ) -> Result<(Store, Vec<ConfigWarning>), InputError> {
        let file = FileOptions {
            section: Section::Envoy,
            options: &self.as_options(folder),
            folder,
        };

        Store::choose(flags, Some(file), client)
    }

    /// The store as these settings alone describe it.
    pub fn store(&self, folder: &Path) -> Result<Store, InputError> {
        let (store, _warnings) = self.choose(folder, &StoreArgs::default(), Client::Service)?;
        Ok(store)
    }

    pub const fn is_embedded(&self) -> bool {
        self.urls.is_empty()
    }

    /// Whether Envoy's own client connects to Redis.
    pub const fn is_reached_directly(&self) -> bool {
        !self.is_embedded() && self.service.is_none()
    }

    pub const fn is_redis_cluster(&self) -> bool {
        self.cluster || (self.urls.len() > 1 && self.sentinel.is_none())
    }

    /// Whether there is a file with a token, or other machines can reach the store service.
    pub fn needs_token(&self) -> bool {
        self.token_file.is_some()
            || self
                .service
                .is_some_and(|address| !address.ip().to_canonical().is_loopback())
    }

    pub fn is_tls(&self) -> bool {
        self.urls.iter().any(|url| has_tls(url))
    }

    pub(super) fn from_reader(reader: &mut Reader<'_>) -> Self {
        let folder = reader.folder();
        let mut urls = reader.list("store", |text| parse_store(text, folder));
        reader.require("store", EXPECTED);
        if urls == [EMBEDDED] {
            urls.clear();
        }

        let mut settings = Self {
            urls,
            password_file: reader.text("store_password_file"),
            limit: reader.value("store_limit", parse_limit),
            service: reader.value("store_service", parse_listen_address),
            token_file: reader.text("store_token_file"),
            cluster: reader.switch("cluster"),
            sentinel: reader.text("sentinel"),
            user: reader.text("redis_user"),
            ca_file: reader.text("redis_ca"),
        };
        if !settings.is_embedded() && !settings.is_redis() {
            settings.service.get_or_insert(Self::DEFAULT_SERVICE);
        }
        settings
    }

    /// Checks that the settings fit the kind of store, and each other.
    pub(super) fn check(&self, folder: &Path) -> Result<(), ConfigError> {
        if self.urls.len() > 1 && !self.is_redis() {
            return refuse("store", "only Redis can have several URLs");
        }

        let (kind, inapplicable): (_, &[_]) = if self.is_embedded() {
            (
                "the embedded store",
                &[
                    "store_password_file",
                    "store_limit",
                    "store_service",
                    "cluster",
                    "sentinel",
                    "redis_user",
                    "redis_ca",
                ],
            )
        } else if self.is_redis() {
            ("Redis, which has maxmemory", &["store_limit"])
        } else {
            let server = self.urls.iter().find_map(|url| ServerKind::from_url(url));
            (
                server.map_or("this store", ServerKind::name),
                &["cluster", "sentinel", "redis_user", "redis_ca"],
            )
        };
        let given = self.to_json();
        if let Some(name) = inapplicable.iter().find(|name| given.contains_key(**name)) {
            return refuse(name, &format!("not for {kind}: remove it"));
        }

        if self.token_file.is_some() && self.service.is_none() {
            return refuse("store_token_file", "only for a store service: remove it");
        }
        if self.is_redis() {
            self.check_redis()?;
        }
        self.store(folder)
            .map(drop)
            .or_else(|InputError(why)| refuse("store", &why))
    }

    fn check_redis(&self) -> Result<(), ConfigError> {
        if self.is_tls() && !self.urls.iter().all(|url| has_tls(url)) {
            return refuse("store", "either all URLs begin with rediss://, or none");
        }
        if self.ca_file.is_some() && !self.is_tls() {
            return refuse("redis_ca", "only with a rediss:// store");
        }
        if self.cluster && self.sentinel.is_some() {
            return refuse(
                "sentinel",
                "a Redis Cluster has no Sentinels: remove one of the two",
            );
        }
        if self.service.is_some() {
            return Ok(());
        }

        if self.sentinel.is_some() {
            return refuse(
                "sentinel",
                "Envoy's Redis client can't ask Sentinels: add `store_service: 127.0.0.1:9000`",
            );
        }
        for url in &self.urls {
            if let Err(why) = parse_for_envoy(url) {
                return refuse("store", why);
            }
        }
        Ok(())
    }

    fn is_redis(&self) -> bool {
        !self.is_embedded() && self.urls.iter().all(|url| is_redis(url))
    }

    fn as_options(&self, folder: &Path) -> StoreOptions {
        let (store, redis) = if self.is_redis() {
            (None, self.urls.clone())
        } else {
            (self.urls.first().cloned(), Vec::new())
        };

        StoreOptions {
            store,
            redis,
            store_password_file: self.password_file.as_ref().map(|path| folder.join(path)),
            store_limit: self.limit.clone(),
            cluster: self.is_redis_cluster(),
            sentinel: self.sentinel.clone(),
            redis_user: self.user.clone(),
            redis_ca: self.ca_file.as_ref().map(|path| folder.join(path)),
            ..StoreOptions::default()
        }
    }
}

/// Checks one value of `store`. No error repeats it, because of a password.
fn parse_store(text: &str, folder: &Path) -> Result<String, String> {
    let has_password = if text == EMBEDDED {
        false
    } else if is_redis(text) {
        let url = RedisUrl::parse(text).map_err(|why| format!("{EXPECTED}: {why}"))?;
        url.password().is_some()
    } else if ServerKind::from_url(text).is_some() {
        match Location::parse(text, folder).map_err(|error| error.message)? {
            Location::Postgres(server) => server.has_password(),
            Location::File(_) => return Err(EXPECTED.to_owned()),
        }
    } else if text.contains(':') {
        return Err(EXPECTED.to_owned());
    } else {
        return Err(format!(
            "{EXPECTED}. Only `idempotency run` can keep an SQLite file"
        ));
    };

    if has_password {
        return Err(HAS_PASSWORD.to_owned());
    }
    Ok(text.to_owned())
}

fn has_tls(url: &str) -> bool {
    RedisUrl::parse(url).is_ok_and(|url| url.is_tls())
}

fn refuse(name: &str, why: &str) -> Result<(), ConfigError> {
    Err(invalid(&Section::Envoy.path(name), why))
}
