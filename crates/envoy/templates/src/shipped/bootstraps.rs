//! The files for an Envoy without a control plane.

use std::time::Duration;

use saphyr::ScanError;

use super::plugins::{self, JsonStore, Recipes};
use crate::blocks::{
    Bootstrap, Code, Execution, ExecutionAddress, Filter, FilterFile, HttpFilter, HttpVersion,
    Limits, Link, Listener, Login, LongestIdle, NativeFilter, NativeModule, Node, Nodes, Password,
    Peer, Platform, Plugin, Retries, Routes, RoutesFile, Scalar, Seconds, Service, SlowRoute,
    Socket, Store, Timeout, Tls, Topology, VirtualHost, Vm, WasmFilter,
};
use crate::defaults::{LATE_EXECUTION, Size};
use crate::limits::route_timeout;
use crate::recipe;

const PORT: u16 = 10000;
const SERVICE_PORT: u16 = 8080;
const REDIS_PORT: u16 = 6379;
/// The name of the routes in `envoy/rds/routes.yaml`.
const RDS_ROUTES: &str = "payments";

pub fn embedded() -> Bootstrap {
    example(
        about!("embedded"),
        wasm(plugins::payments(JsonStore::for_payments())),
    )
}

pub fn least_privilege() -> Bootstrap {
    let filter = WasmFilter {
        is_restricted: true,
        ..embedded_filter()
    };
    example(
        about!("least-privilege"),
        HttpFilter::Idempotency(Filter::Wasm(filter)),
    )
}

pub fn native() -> Bootstrap {
    let filter = NativeFilter {
        module: NativeModule::SearchPath,
        plugin: plugins::payments(JsonStore::for_payments()),
    };

    let mut bootstrap = example(
        about!("native"),
        HttpFilter::Idempotency(Filter::Native(filter)),
    );
    if let Some(execution) = &mut bootstrap.execution {
        execution.address = ExecutionAddress::Pipe(Scalar::plain("/tmp/idempotency-execute.sock"));
    }
    bootstrap
}

pub fn grpc() -> Bootstrap {
    let mut host = payments_host();
    host.action.retries = Some(Retries::Grpc);

    let mut bootstrap = example(about!("grpc"), wasm(plugins::grpc()));
    bootstrap.listener.filters.push(HttpFilter::GrpcLua);
    bootstrap.listener.routes = Routes::Anchored(host);
    bootstrap.service.version = HttpVersion::Http2;
    bootstrap
}

pub fn remote_code() -> Bootstrap {
    let filter = Filter::Wasm(WasmFilter {
        vm: Vm::new(Code::Http),
        ..embedded_filter()
    });
    Bootstrap {
        has_module_server: true,
        ..example(about!("remote-code"), HttpFilter::Idempotency(filter))
    }
}

pub fn ecds() -> Bootstrap {
    Bootstrap {
        node: Some(Node::ForEcds),
        ..example(about!("ecds"), HttpFilter::EcdsExample)
    }
}

pub fn ecds_filter() -> String {
    let file = FilterFile {
        filter: embedded_filter(),
    };
    format!("{}\n{file}", about!("ecds-filter"))
}

pub fn detached() -> Bootstrap {
    example(about!("detached"), wasm(plugins::payments_and_streams()))
}

pub fn detached_rds() -> Bootstrap {
    let path = Scalar::plain("envoy/rds/routes.yaml");
    let routes = Routes::File {
        name: RDS_ROUTES,
        path,
        names_api_version: true,
    };

    let mut bootstrap = example(
        about!("detached-rds"),
        wasm(plugins::payments_and_streams()),
    );
    bootstrap.node = Some(Node::ForRds);
    bootstrap.listener.routes = routes.clone();
    if let Some(execution) = &mut bootstrap.execution {
        execution.routes = routes;
    }
    bootstrap
}

pub fn rds_routes() -> String {
    let file = RoutesFile {
        name: RDS_ROUTES,
        host: payments_host(),
    };
    format!("{}\n{file}", about!("routes"))
}

pub fn redis() -> Bootstrap {
    linked(about!("redis"), link(Socket::local(REDIS_PORT)))
}

pub fn redis_tls() -> Bootstrap {
    let mut link = link(Socket::new("redis.example.com", 6380));
    let password = Password::Variable("REDIS_PASSWORD");
    link.login = Some(Login {
        user: Some(Scalar::plain("idempotency")),
        password,
    });
    let ca_file = Scalar::plain("/etc/ssl/certs/ca-certificates.crt");
    let mut tls = Tls::new(Peer::Store, &link.nodes.sockets, ca_file);
    tls.allows_any_key = true;
    link.tls = Some(tls);
    link.has_numbered_steps = true;

    linked(about!("redis-tls"), link)
}

pub fn redis_cluster() -> Bootstrap {
    let link = Link::new(
        Platform::Envoy,
        Topology::CLUSTER,
        Nodes::new([7001, 7002, 7003].map(Socket::local)),
    );
    let filter = wasm(plugins::payments(JsonStore::RedisCluster));
    Bootstrap {
        store: Some(Store::Link(link)),
        ..example(about!("redis-cluster"), filter)
    }
}

pub fn first_story() -> Result<Bootstrap, ScanError> {
    Ok(example(
        about!("first-story"),
        wasm(plugins::first_story()?),
    ))
}

pub fn first_crash() -> Result<Bootstrap, ScanError> {
    let link = link(Socket::local(REDIS_PORT));
    let filter = wasm(plugins::first_crash(&link.name)?);
    Ok(Bootstrap {
        store: Some(Store::Link(link)),
        ..example(about!("first-crash"), filter)
    })
}

pub fn webhooks() -> Result<Bootstrap, ScanError> {
    let store = JsonStore::Embedded(Size {
        max_records: 1 << 20,
        max_bytes: 1 << 30,
    });
    let mut host = VirtualHost {
        slow_route: Some(SlowRoute::PayPal),
        ..VirtualHost::default()
    };
    host.action.timeout = Timeout::Plain(Seconds::Short(25.0));

    let mut bootstrap = with_recipes(
        about!("webhooks"),
        &Recipes::new(store, recipe::WEBHOOKS)?,
        host,
    );
    // Twice the largest body of the recipes.
    bootstrap.listener.buffer_limit = 32 << 20;
    bootstrap.listener.idle_timeout = Seconds::Short(70.0);
    if let Some(execution) = &mut bootstrap.execution {
        execution.idle_timeout = bootstrap.listener.idle_timeout;
    }
    Ok(bootstrap)
}

pub fn apis() -> Result<Bootstrap, ScanError> {
    let host = VirtualHost {
        slow_route: Some(SlowRoute::OpenAi),
        ..VirtualHost::default()
    };

    let mut bootstrap = with_recipes(
        about!("apis"),
        &Recipes::new(JsonStore::EMBEDDED, recipe::APIS)?,
        host,
    );
    bootstrap
        .listener
        .filters
        .insert(0, HttpFilter::ChooseRoute);
    Ok(bootstrap)
}

/// Builds the bootstrap that most examples share: the filter in front of a local payment service,
/// with an execution listener.
fn example(about: &str, filter: HttpFilter) -> Bootstrap {
    let idle_timeout = (LATE_EXECUTION + Duration::from_secs(10)).into();
    let execution = Execution {
        idle_timeout,
        routes: Routes::Alias,
        ..Execution::default()
    };
    with_execution(
        plain(about, filter, Routes::Anchored(payments_host())),
        execution,
    )
}

/// Builds a bootstrap with one listener and a local service, and no execution listener.
fn plain(about: &str, filter: HttpFilter, routes: Routes) -> Bootstrap {
    let listener = Listener::new(Socket::local(PORT), vec![filter], routes);
    Bootstrap::new(about, listener, Service::new(Socket::local(SERVICE_PORT)))
}

fn payments_host() -> VirtualHost {
    let mut host = VirtualHost::default();
    host.action.timeout = Timeout::BelowExecution(route_timeout(LATE_EXECUTION).into());
    host
}

fn wasm(plugin: Plugin) -> HttpFilter {
    HttpFilter::Idempotency(Filter::Wasm(WasmFilter::new(Vm::default(), plugin)))
}

fn embedded_filter() -> WasmFilter {
    WasmFilter::new(Vm::default(), plugins::payments(JsonStore::for_payments()))
}

fn link(redis: Socket) -> Link {
    Link::new(Platform::Envoy, Topology::Single, Nodes::new([redis]))
}

/// Builds the example bootstrap with its records in Redis, behind `link`.
fn linked(about: &str, link: Link) -> Bootstrap {
    let filter = wasm(plugins::payments(JsonStore::Link(link.name.clone())));
    Bootstrap {
        store: Some(Store::Link(link)),
        ..example(about, filter)
    }
}

/// Adds the execution listener, and adapts the idle timeout and the service's limits to detached
/// requests.
fn with_execution(mut bootstrap: Bootstrap, execution: Execution) -> Bootstrap {
    bootstrap.listener.idle_timeout = execution.idle_timeout;
    bootstrap.listener.longest_idle = LongestIdle::Detached;
    bootstrap.service.limits = Limits::RaisedForDetached;
    Bootstrap {
        execution: Some(execution),
        ..bootstrap
    }
}

/// Builds a bootstrap for the rules of recipes, with an execution listener if one is detached.
fn with_recipes(about: &str, recipes: &Recipes, host: VirtualHost) -> Bootstrap {
    let filter = wasm(recipes.plugin());
    if !recipes.is_detached {
        return plain(about, filter, Routes::Inline(host));
    }

    let execution = Execution {
        routes: Routes::Alias,
        ..Execution::default()
    };
    with_execution(plain(about, filter, Routes::Anchored(host)), execution)
}
