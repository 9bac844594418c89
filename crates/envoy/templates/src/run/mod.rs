//! The built-in bootstrap, which `idempotency run --upstream` starts in place of a user's own.
//!
//! The listeners and clusters depend only on the [`Run`], and the filter and the routes on its
//! [`Rules`]. So a change of the rules replaces no listener. The blocks that only this bootstrap has
//! are in `templates/run/`.

mod clusters;
mod headers;
mod hidden_headers;
pub(crate) mod jwt;
mod key;
mod listener;
mod routes;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use askama::Template;
use idempotency::config::Config;

pub use self::clusters::Redis;
pub use self::hidden_headers::HiddenHeader;
pub use self::jwt::{Jwt, Keys};
pub use self::key::{ForwardedKey, UnfitRule};
pub use self::listener::{Trust, forwarded_names, has_peer_as_caller};
use self::routes::{Limit, Requests, Route, RouteTable};
use crate::address::Address;
use crate::blocks::{
    Admin, Bootstrap, Endpoints, Node, PauseRoute, Plugin, Routes, Scalar, Seconds, Store, Vm,
    WasmFilter,
};
use crate::limits::route_timeout;

/// The Lua script that makes an old Envoy choose the route again after the filter's verdict.
pub const REROUTE_SCRIPT: &str = "function envoy_on_request(handle) handle:clearRouteCache() end";

/// The plugin's `name` and its `root_id`.
pub const PLUGIN: &str = "idempotency";

/// Everything that stays the same while Envoy runs.
#[derive(Clone)]
pub struct Run {
    /// The plugin configuration at the start.
    pub config: Config,
    /// The address for clients.
    pub listen: SocketAddr,
    pub tls: Option<Certificate>,
    pub trust: Trust,
    pub jwt: Option<Jwt>,
    /// Whether requests that no rule covers have no time limit.
    pub is_transparent: bool,
    pub normalizes_paths: bool,
    /// `None` if the service gets the key as the client has sent it.
    pub forwarded_key: Option<ForwardedKey>,
    /// The address of the admin interface; without one, it is on `paths.admin_socket`.
    pub admin: Option<SocketAddr>,
    /// The service.
    pub upstream: Address,
    /// `None` for the embedded store, and for a database.
    pub redis: Option<Redis>,
    /// After this time, the listeners end a request that hangs, unless its route has a time of its
    /// own.
    pub idle_timeout: Duration,
    /// How many connections of clients may be open.
    pub max_connections: u64,
    /// Before 1.38, `set_filter_state` can't clear the route cache.
    pub is_envoy_old: bool,
    pub paths: Paths,
}

/// What a reload can change.
pub struct Rules<'a> {
    /// The filter's settings, and what they say.
    pub json: &'a str,
    pub config: &'a Config,
    pub hidden_headers: &'a [HiddenHeader],
    /// How long the service may take to begin a response, and to end that of a detached request.
    pub timeout: Duration,
    pub execute_timeout: Duration,
    /// After how much idle time a request counts as hung, while its client waits and after that.
    pub idle_timeout: Duration,
    pub hang_timeout: Duration,
}

/// The PEM files with which Envoy serves HTTPS.
#[derive(Clone)]
pub struct Certificate {
    pub chain: PathBuf,
    pub key: PathBuf,
}

#[derive(Template)]
#[template(path = "run/certificate.yaml", escape = "none")]
struct CertificateFile<'a> {
    tls: &'a Certificate,
    renewals: &'a Path,
}

/// The files that the configuration names.
#[derive(Clone)]
pub struct Paths {
    pub module: PathBuf,
    pub certificate: PathBuf,
    /// A folder: Envoy reads the certificate again when a file is moved into it.
    pub renewals: PathBuf,
    pub admin_socket: PathBuf,
    /// The store service that the runner has for a database.
    pub store_socket: PathBuf,
    /// The CA certificates that the machine trusts.
    pub roots: PathBuf,
}

impl Run {
    pub fn bootstrap(&self, rules: &Rules<'_>) -> String {
        let vm = Vm::from_config(Scalar::from_path(&self.paths.module), &self.config);
        let filter = WasmFilter::new(vm, Plugin::new(rules.json)).to_string();
        let routes = self.routes(rules);
        let admin = match self.admin {
            Some(address) => Admin::Port(address.into()),
            None => Admin::Pipe(Scalar::from_path(&self.paths.admin_socket)),
        };
        let service = clusters::service(&self.upstream, &self.paths.roots);
        let key_server = self.jwt.as_ref().and_then(|jwt| jwt.keys.server());

        let bootstrap = Bootstrap {
            node: Some(Node::Run {
                max_connections: self.max_connections,
            }),
            admin,
            key_server: key_server.map(|address| clusters::key_server(address, &self.paths.roots)),
            has_grpc: self.has_grpc(),
            execution: Some(listener::execution(self, self.execution_routes(rules))),
            store: self.store(),
            ..Bootstrap::new(
                "# Made by `idempotency run`.",
                listener::ingress(self, &filter, &routes),
                service,
            )
        };
        bootstrap.to_string()
    }

    /// The link to Redis, or the runner's store service for a database; `None` for the embedded
    /// store.
    fn store(&self) -> Option<Store> {
        let store = self.config.redis()?;

        Some(match &self.redis {
            Some(redis) => Store::Link(clusters::link(redis, store, &self.paths.roots)),
            None => Store::Service {
                name: store.cluster.clone(),
                nodes: Endpoints::Pipe(Scalar::from_path(&self.paths.store_socket)),
            },
        })
    }

    /// Renders the file that tells Envoy where the certificate for clients is; `None` without TLS.
    pub fn certificate(&self) -> Option<String> {
        let file = CertificateFile {
            tls: self.tls.as_ref()?,
            renewals: &self.paths.renewals,
        };
        Some(file.to_string())
    }

    /// The routes of the listener for clients.
    fn routes(&self, rules: &Rules<'_>) -> Routes {
        let limit = Limit::UntilResponse(Seconds::Millis(rules.timeout));
        let mut routes = if self.is_transparent {
            vec![
                Route::new(Requests::Safe, Limit::Unlimited),
                Route::new(Requests::Passed, Limit::Unlimited),
            ]
        } else {
            vec![Route::new(Requests::Safe, limit)]
        };
        routes.push(Route::new(Requests::All, limit));

        self.table(
            routes::INGRESS,
            routes,
            rules.hidden_headers,
            rules.idle_timeout,
        )
    }

    fn execution_routes(&self, rules: &Rules<'_>) -> Routes {
        let Rules {
            config,
            execute_timeout,
            ..
        } = *rules;
        let limit = Limit::Whole(Seconds::Millis(route_timeout(execute_timeout)));
        let has_pause = PauseRoute::is_possible_with(config)
            && !config.active_rules().any(PauseRoute::misses_claims_of);

        let route = Route {
            has_pause,
            ..Route::new(Requests::All, limit)
        };
        self.table(
            routes::EXECUTION,
            vec![route],
            rules.hidden_headers,
            rules.hang_timeout,
        )
    }

    /// Renders a route table. With gRPC, each route is preceded by one for gRPC calls.
    fn table(
        &self,
        name: &'static str,
        routes: Vec<Route>,
        hidden: &[HiddenHeader],
        idle: Duration,
    ) -> Routes {
        let grpc_flags: &[bool] = if self.has_grpc() {
            &[true, false]
        } else {
            &[false]
        };

        let table = RouteTable {
            name,
            upstream: &self.upstream,
            forwarded_key: self.forwarded_key.as_ref(),
            hidden,
            protocols: grpc_flags,
            routes,
            idle: Seconds::Millis(idle),
        };
        Routes::Table(table.to_string())
    }

    /// Whether gRPC calls reach the service over HTTP/2.
    fn has_grpc(&self) -> bool {
        self.is_transparent || self.config.protects_grpc()
    }
}
