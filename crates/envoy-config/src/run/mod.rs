//! What `idempotency run` gives to Envoy. The runner fills in a [`Run`] at its start, and writes its texts to files:
//!
//! | text | written |
//! |---|---|
//! | [`Run::bootstrap`], with the listeners of `listener.rs` and the clusters of `clusters.rs` | once |
//! | [`Run::filter`], [`Run::routes`] and [`Run::execution_routes`] | at each change of the configuration |
//!
//! The filter and the routes are files of their own, so that a change replaces no listener: it closes no connection, and
//! applies to the next request of each. The blocks that only `run` has are in `templates/run/`.

mod clusters;
mod listener;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use idempotency::config::Config;

pub use self::clusters::Redis;
use crate::address::Address;
use crate::blocks::{
    Admin, Bootstrap, FilterFile, Node, Plugin, RouteAction, RoutesFile, Scalar, Seconds, Store, Timeout,
    VirtualHost, Vm, WasmFilter,
};
use crate::limits::route_timeout;

/// Everything that stays the same while Envoy runs.
pub struct Run {
    /// The plugin configuration at the start.
    pub config: Config,
    /// The address for clients.
    pub listen: SocketAddr,
    /// The address of the admin interface; without one, it is on `paths.admin_socket`.
    pub admin: Option<SocketAddr>,
    /// The service.
    pub upstream: Address,
    /// `None` for the embedded store.
    pub redis: Option<Redis>,
    /// After this time, the listeners end a request that hangs, unless its route has a time of its own.
    pub idle_timeout: Duration,
    pub paths: Paths,
}

/// The files that the configuration names.
pub struct Paths {
    pub module: PathBuf,
    pub filter: PathBuf,
    pub routes: PathBuf,
    pub execution_routes: PathBuf,
    pub admin_socket: PathBuf,
    /// The authorities that the machine trusts.
    pub roots: PathBuf,
}

impl Run {
    pub fn bootstrap(&self) -> String {
        let is_cluster = self.redis.as_ref().is_some_and(|redis| redis.is_cluster);
        let about = if is_cluster {
            include_str!("../../templates/shipped/about/redis-cluster.txt").trim_end()
        } else {
            "# Made by `idempotency run`."
        };
        let admin = match self.admin {
            Some(address) => Admin::Port(address.into()),
            None => Admin::Pipe(Scalar::from_path(&self.paths.admin_socket)),
        };
        let redis = self.redis.as_ref().zip(self.config.redis());
        let link = redis.map(|(redis, store)| clusters::link(redis, store, &self.paths.roots));
        let service = clusters::service(&self.upstream, &self.paths.roots);
        let bootstrap = Bootstrap {
            node: Some(Node::Run),
            admin,
            has_grpc: self.config.protects_grpc(),
            execution: Some(listener::execution(self)),
            store: link.map(Store::Link),
            ..Bootstrap::new(about, listener::ingress(self), service)
        };
        bootstrap.to_string()
    }

    /// The filter with this plugin configuration.
    pub fn filter(&self, json: &str) -> String {
        let vm = Vm::from_config(Scalar::from_path(&self.paths.module), &self.config);
        FilterFile { filter: WasmFilter::new(vm, Plugin::new(json)) }.to_string()
    }

    /// The routes of the listener for clients. The service has `timeout` to begin its response.
    pub fn routes(&self, timeout: Duration, idle: Duration) -> String {
        let (timeout, idle) = (Seconds::Millis(timeout), Seconds::Millis(idle));
        self.routes_file(listener::INGRESS_ROUTES, Timeout::UntilResponse { timeout, idle })
    }

    /// The routes of the execution listener.
    pub fn execution_routes(&self, execute_timeout: Duration, idle: Duration) -> String {
        let (timeout, idle) = (Seconds::Millis(route_timeout(execute_timeout)), Seconds::Millis(idle));
        self.routes_file(listener::EXECUTION_ROUTES, Timeout::WithIdle { timeout, idle })
    }

    fn routes_file(&self, name: &'static str, timeout: Timeout) -> String {
        let action = RouteAction::new(&self.upstream, timeout, None);
        let host = VirtualHost { action, has_grpc: self.config.protects_grpc(), slow_route: None };
        RoutesFile { name, host }.to_string()
    }
}
