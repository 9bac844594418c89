//! What the files around a configuration say about its records.

use std::collections::{BTreeMap, BTreeSet};

use envoy_mesh::kubernetes::Resource;
use envoy_model::envoy::spelling::{as_in_dump, with_proto_names};
use envoy_model::envoy::{
    Cluster, ConnectionManager, Listener, ModuleSettings, RouteCondition, RouteTable,
};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_yaml::{Filter, Host, Manifest, Node, filter_name, namespace};
use idempotency::config::Config;
use idempotency_redis_client::RedisUrl;

use super::{Change, ChangeKind, Version};
use crate::run_store::RunStoreChange;

/// The SQL servers of the store service. The linter has no driver to ask, so `sql_servers.rs` in
/// the tests of the command checks that none is missing.
const SQL_SERVERS: [SqlServer; 1] = [SqlServer {
    schemes: &["postgres", "postgresql"],
    setting: "URL of PostgreSQL",
}];

/// The options of a database's URL that set a timeout or TLS, by the beginning of their names. Any
/// other option may choose another table.
const CONNECTION_OPTIONS: [&str; 6] = [
    "ssl",
    "requiressl",
    "channel_binding",
    "connect_timeout",
    "tcp_user_timeout",
    "keepalives",
];

/// How a filter is deployed. What the files don't show is empty.
#[derive(Default)]
pub struct Deployment {
    pub(super) plugin: Option<Plugin>,
    /// The Redis behind the store service, or behind the link: the cluster and internal listener by
    /// which the Wasm module reaches Redis.
    pub(super) redis_for_envoy: Option<Server>,
    /// The Redis that `protect` has noted for the commands on records.
    pub(super) redis_for_commands: Option<Server>,
    /// The SQL database behind the store service.
    pub(super) database: Option<SqlDatabase>,
    /// The addresses at which Envoy calls a store service, apart from the one on which the folder's
    /// own `serve-store` listens. `None` without a store service, or without the notes of
    /// `protect`.
    pub(super) remote_store_services: Option<BTreeSet<String>>,
    /// How the store of `idempotency run` differs from that of the old version. Only the new
    /// version has it.
    pub(super) run_store: Option<RunStoreChange>,
    /// The addresses of the store's cluster.
    pub(super) endpoints: BTreeSet<String>,
    /// What the link needs to talk to its Redis, in words. `None` if the files have no link.
    pub(super) link_options: Option<BTreeSet<&'static str>>,
    /// The VM's environment, as far as the file has the values.
    variables: BTreeMap<String, String>,
    /// `None` if the files have no route table.
    routes: Option<BTreeSet<RouteChoice>>,
    /// Those of them that switch the filter off for requests which no enforced rule matches.
    idle_routes: BTreeSet<RouteChoice>,
}

/// The names by which Envoy finds the embedded table.
pub(super) struct Plugin {
    pub host: Host,
    pub is_native: bool,
    /// An Istio that also has `TrafficExtension` adds a suffix to the name of a `WasmPlugin`.
    pub is_wasm_plugin: bool,
    pub vm_id: String,
    pub name: String,
    pub root_id: String,
}

#[derive(Clone)]
pub(super) struct Server {
    /// Each as `HOST:PORT`.
    pub addresses: BTreeSet<String>,
    pub database: i64,
    pub sentinel: Option<String>,
}

struct SqlServer {
    schemes: &'static [&'static str],
    setting: &'static str,
}

#[derive(PartialEq, Eq)]
pub(super) struct SqlDatabase {
    /// What a finding calls its URL.
    pub setting: &'static str,
    /// The URL without its scheme and its [`CONNECTION_OPTIONS`].
    location: String,
}

/// A route that chooses its rule, or switches the filter off.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RouteChoice {
    /// The route's `match`, as JSON.
    requests: String,
    rule: Option<String>,
}

impl RouteChoice {
    fn new(condition: RouteCondition<'_>, rule: Option<String>) -> Self {
        let mut requests = as_in_dump(&with_proto_names(condition.node()));
        requests.sort_all_objects();

        Self {
            requests: requests.to_string(),
            rule,
        }
    }
}

impl Deployment {
    pub fn new(manifest: &Manifest, filter: &Filter, config: &Config) -> Self {
        let mut deployment = Self {
            plugin: Plugin::new(manifest, filter),
            variables: ModuleSettings::new(filter).variable_values(),
            routes: route_overrides(manifest, filter),
            idle_routes: idle_overrides(manifest, filter, config),
            ..Self::default()
        };

        if let Some(redis) = config.redis() {
            deployment.endpoints = endpoints(manifest, &redis.cluster);
            if redis.service.is_some() {
                (deployment.redis_for_envoy, deployment.database) =
                    store_behind_service(manifest, &redis.cluster);
            } else {
                deployment.redis_for_envoy = redis_behind_link(manifest, &redis.cluster);
            }

            let link = cluster_behind_link(manifest, &redis.cluster);
            deployment.redis_for_commands =
                link.and_then(noted_settings).and_then(redis_for_commands);
            deployment.link_options = link.map(link_options);
            deployment.remote_store_services = remote_store_services(manifest, &redis.cluster);
        }

        deployment
    }

    pub(super) fn with_run_store(self, run_store: Option<RunStoreChange>) -> Self {
        Self { run_store, ..self }
    }

    /// A deployment whose routes have no metadata, for an Envoy that stays the same across the
    /// change.
    pub fn without_overrides() -> Self {
        Self {
            routes: Some(BTreeSet::new()),
            ..Self::default()
        }
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(|value| value.trim())
    }

    /// The route overrides that the filter obeys under `config`. `None` if they are unknown.
    fn overrides(&self, config: &Config) -> Option<BTreeSet<&RouteChoice>> {
        if config.route_metadata {
            Some(self.routes.as_ref()?.iter().collect())
        } else {
            Some(BTreeSet::new())
        }
    }

    /// The rules that routes name; `None` if that is not known.
    pub(super) fn named_rules(&self, config: &Config) -> Option<BTreeSet<&str>> {
        let overrides = self.overrides(config)?;
        Some(
            overrides
                .into_iter()
                .filter_map(|route| route.rule.as_deref())
                .collect(),
        )
    }

    /// Returns a change if routes choose other rules under `new` than under the old `config`.
    pub(super) fn route_change(&self, config: &Config, new: Version<'_>) -> Option<Change> {
        let before = self.overrides(config);
        let after = new.deployment.overrides(new.config);

        let what = if let Some(before) = before
            && let Some(after) = after
        {
            let is_idle = |route: &RouteChoice| {
                if before.contains(route) {
                    self.idle_routes.contains(route)
                } else {
                    new.deployment.idle_routes.contains(route)
                }
            };
            let mut changed = before.symmetric_difference(&after);
            let route = changed.find(|route| !is_idle(route))?;
            format!("the route {} chooses its rule differently", route.requests)
        } else if config.route_metadata != new.config.route_metadata {
            "route_metadata has changed, which changes how routes with metadata choose their rule"
                .to_owned()
        } else {
            return None;
        };

        Some(Change::possible(
            ChangeKind::Route,
            "route_metadata",
            format!("{what}, so retries of earlier requests may run again"),
            "make sure that these requests still get an enforced rule, with the same scope, \
             namespace, key and fingerprint",
        ))
    }
}

/// The name that Envoy has for the plugin, which a mesh resource and its dump have in common.
pub fn plugin_name(manifest: &Manifest, filter: &Filter) -> Option<String> {
    let Plugin { vm_id, name, .. } = Plugin::new(manifest, filter)?;
    // Istio may add a suffix that begins with `~` to the name of a `WasmPlugin`.
    Some(format!("{vm_id} {}", name.split('~').next()?))
}

impl Plugin {
    /// Works out the names that Envoy has for a filter's plugin. `None` if the files don't show
    /// them. For a mesh, this follows Istio's `model/extensions.go` and Envoy Gateway's
    /// `translator/wasm.go`.
    fn new(manifest: &Manifest, filter: &Filter) -> Option<Self> {
        let settings = ModuleSettings::new(filter);
        let root_id = if filter.is_native {
            ""
        } else {
            settings.root_id().unwrap_or_default()
        };
        let resource = || {
            manifest
                .resources
                .iter()
                .rfind(|resource| filter.path.starts_with(&resource.path))
        };

        let (vm_id, name) = match filter.host {
            Host::None => return None,
            _ if filter.is_native => (
                String::new(),
                settings.native_filter_name().unwrap_or_default().to_owned(),
            ),
            Host::Envoy => (
                settings.vm_id().unwrap_or_default().to_owned(),
                settings.name().unwrap_or_default().to_owned(),
            ),
            Host::Istio => (
                String::new(),
                format!("{}.{}", namespace(resource()?), filter.name),
            ),
            Host::EnvoyGateway => {
                let in_chain = filter_name(resource()?, filter.index_in_policy()?);
                let (_, vm_id) = in_chain.split_once('/')?;
                (
                    vm_id.to_owned(),
                    settings.name().unwrap_or(vm_id).to_owned(),
                )
            }
        };

        let is_wasm_plugin = filter.host == Host::Istio && resource()?.kind() == "WasmPlugin";
        Some(Self {
            host: filter.host,
            is_native: filter.is_native,
            is_wasm_plugin,
            vm_id,
            name,
            root_id: root_id.to_owned(),
        })
    }
}

impl Server {
    /// Describes the server that Redis URLs name. `None` if none of them is valid.
    pub fn from_urls<'a>(
        urls: impl Iterator<Item = &'a str>,
        sentinel: Option<&str>,
    ) -> Option<Self> {
        let servers: Vec<_> = urls
            .filter_map(|url| {
                RedisUrl::parse_with_scheme(url)
                    .ok()?
                    .connection_info()
                    .ok()
            })
            .collect();

        Some(Self {
            database: servers.first()?.redis_settings().db(),
            addresses: servers
                .iter()
                .map(|server| server.addr().to_string().to_ascii_lowercase())
                .collect(),
            sentinel: sentinel.map(str::to_owned),
        })
    }
}

fn endpoints(manifest: &Manifest, cluster: &str) -> BTreeSet<String> {
    Cluster::named(manifest, cluster)
        .map(Cluster::socket_addresses)
        .unwrap_or_default()
}

/// Follows `cluster` through its internal listener to the one that `redis_proxy` connects to.
fn cluster_behind_link<'m>(manifest: &'m Manifest, cluster: &str) -> Option<Cluster<'m>> {
    let target = Cluster::named(manifest, cluster)?.any_internal_target()?;
    let listener = Listener::named(manifest, target)?;

    Cluster::named(manifest, listener.any_redis_cluster()?)
}

fn link_options(redis: Cluster<'_>) -> BTreeSet<&'static str> {
    let mut options: BTreeSet<_> = redis.redis_credentials().map(|(name, _)| name).collect();
    if redis.node().get("transport_socket").is_some() {
        options.insert("TLS");
    }
    if redis.is_redis_cluster() {
        options.insert("the type for a Redis Cluster");
    }

    options
}

fn redis_behind_link(manifest: &Manifest, cluster: &str) -> Option<Server> {
    let addresses = cluster_behind_link(manifest, cluster)?.socket_addresses();

    (!addresses.is_empty()).then_some(Server {
        addresses,
        database: 0,
        sentinel: None,
    })
}

/// The Redis or the SQL database that the store service has: as `protect` has noted it in
/// `cluster`, or else as its containers are started.
fn store_behind_service(
    manifest: &Manifest,
    cluster: &str,
) -> (Option<Server>, Option<SqlDatabase>) {
    let Some(settings) = Cluster::named(manifest, cluster).and_then(noted_settings) else {
        let words = words_of_service(manifest);
        let redis = redis_behind_service(&words);
        return (redis, words.into_iter().find_map(sql_database));
    };

    let mut urls = settings.list("store").iter().filter_map(Node::text);
    (redis_for_commands(settings), urls.find_map(sql_database))
}

fn remote_store_services(manifest: &Manifest, cluster: &str) -> Option<BTreeSet<String>> {
    let cluster = Cluster::named(manifest, cluster)?;
    let own_service = noted_settings(cluster)?.text_field("store_service")?;

    let mut addresses = cluster.socket_addresses();
    addresses.remove(own_service);
    Some(addresses)
}

fn noted_settings(cluster: Cluster<'_>) -> Option<&Node> {
    cluster.protect_notes()?.get("settings")
}

fn redis_for_commands(settings: &Node) -> Option<Server> {
    let urls = settings.list("store").iter().filter_map(Node::text);

    Server::from_urls(urls, settings.text_field("sentinel"))
}

/// The arguments and variables of the containers that run `serve-store`.
fn words_of_service(manifest: &Manifest) -> Vec<&str> {
    let resources = manifest.resources.iter().map(Resource::new);
    resources
        .flat_map(|resource| resource.texts_in_containers_with("serve-store"))
        .collect()
}

/// The parts of an SQL server's URL that may choose the table. `None` for any other word.
fn sql_database(word: &str) -> Option<SqlDatabase> {
    let (scheme, rest) = word.trim_start_matches("--store=").split_once("://")?;
    let server = SQL_SERVERS
        .iter()
        .find(|server| server.schemes.contains(&scheme))?;

    let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
    let options: Vec<&str> = query
        .split('&')
        .filter(|option| {
            !CONNECTION_OPTIONS
                .iter()
                .any(|name| option.starts_with(name))
        })
        .collect();
    Some(SqlDatabase {
        setting: server.setting,
        location: format!("{address}?{}", options.join("&")),
    })
}

fn redis_behind_service(words: &[&str]) -> Option<Server> {
    let sentinel = words
        .iter()
        .find_map(|word| word.strip_prefix("--sentinel="));
    let urls = words
        .iter()
        .map(|word| {
            word.trim_start_matches("--redis=")
                .trim_start_matches("--store=")
        })
        .filter(|word| word.starts_with("redis"));

    Server::from_urls(urls, sentinel)
}

/// Collects the routes of the filter's chain that name a rule or switch the filter off. `None` if
/// the files lack the route table.
fn route_overrides(manifest: &Manifest, filter: &Filter) -> Option<BTreeSet<RouteChoice>> {
    let manager = ConnectionManager::containing(manifest, filter)?;
    let table = manager.routes(manifest)?;
    let routes = RouteTable::from(&table.node).routes_with_metadata();

    let overrides = routes.into_iter().filter_map(|(condition, metadata)| {
        let rule = if metadata.is_off() {
            None
        } else {
            Some(metadata.rule().value?.to_owned())
        };
        Some(RouteChoice::new(condition, rule))
    });
    Some(overrides.collect())
}

/// Collects the routes whose metadata switches the filter off, and that take no request of an
/// enforced rule.
fn idle_overrides(manifest: &Manifest, filter: &Filter, config: &Config) -> BTreeSet<RouteChoice> {
    let mut idle = BTreeSet::new();
    let manager = ConnectionManager::containing(manifest, filter);
    let Some(table) = manager.and_then(|manager| manager.routes(manifest)) else {
        return idle;
    };

    let rules = RuleSet::enforced(config);
    let mut covered = BTreeSet::new();
    route_table::walk(&table.node, config, |visited| {
        if visited.route().is_off() {
            let choice = RouteChoice::new(visited.route().condition(), None);
            match visited.find_by_match(&rules) {
                (Overlap::No, _) => idle.insert(choice),
                (Overlap::Maybe(_) | Overlap::Yes, _) => covered.insert(choice),
            };
        }
    });

    // Two virtual hosts can have routes with the same `match`.
    idle.retain(|choice| !covered.contains(choice));
    idle
}
