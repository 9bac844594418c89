//! The routes to the service.

use askama::Template;

use super::scalar::{Scalar, Seconds};
use crate::address::Address;
use crate::limits::ROUTE_SECONDS;

/// Where a listener has its routes from.
#[derive(Clone, Template)]
#[template(path = "blocks/routes/source.yaml", escape = "none")]
pub enum Routes {
    /// The routes stand in the listener for clients.
    Inline(VirtualHost),
    /// The routes stand in the execution listener once more.
    Repeated(VirtualHost),
    /// As `Inline`, with a YAML anchor.
    Anchored(VirtualHost),
    /// The execution listener refers to that anchor.
    Alias,
    /// The text of a whole route table.
    Table(String),
    /// The routes are added later, from the user's own file.
    Copied,
    /// The routes are in a [`RoutesFile`], which Envoy reads again when it is replaced.
    File {
        name: &'static str,
        path: Scalar,
        names_api_version: bool,
    },
}

#[derive(Template)]
#[template(path = "blocks/routes/file.yaml", escape = "none")]
pub struct RoutesFile {
    pub name: &'static str,
    pub host: VirtualHost,
}

/// The routes for all hosts. The last one takes every request.
#[derive(Clone, Default, Template)]
#[template(path = "blocks/routes/virtual-host.yaml", escape = "none")]
pub struct VirtualHost {
    pub action: RouteAction,
    /// Whether gRPC calls take the service's HTTP/2 cluster.
    pub has_grpc: bool,
    pub slow_route: Option<SlowRoute>,
}

/// How a route forwards a request.
#[derive(Clone, Template)]
#[template(path = "blocks/routes/action.yaml", escape = "none")]
pub struct RouteAction {
    pub timeout: Timeout,
    /// What replaces the client's `Host`.
    pub authority: Option<Scalar>,
    pub retries: Option<Retries>,
}

impl RouteAction {
    /// Creates the action. For a service with TLS, it replaces the client's `Host` with the
    /// service's.
    pub fn new(service: &Address, timeout: Timeout, retries: Option<Retries>) -> Self {
        Self {
            timeout,
            authority: service.is_tls.then(|| Scalar::quoted(&service.authority())),
            retries,
        }
    }
}

impl Default for RouteAction {
    fn default() -> Self {
        Self {
            timeout: Timeout::DEFAULT,
            authority: None,
            retries: Some(Retries::Http),
        }
    }
}

/// The time limit of a route.
#[derive(Clone, Copy, Template)]
#[template(path = "blocks/routes/timeout.yaml", escape = "none")]
pub enum Timeout {
    Plain(Seconds),
    /// The limit follows from `execute_timeout`.
    BelowExecution(Seconds),
    /// The limit follows from `wait_timeout`.
    Waiting(Seconds),
}

impl Timeout {
    pub const DEFAULT: Self = Self::Plain(Seconds::Short(ROUTE_SECONDS));
}

/// Retries of what never reached the service. The variants differ in their comment.
#[derive(Clone, Copy, Template)]
#[template(path = "blocks/routes/retries.yaml", escape = "none")]
pub enum Retries {
    Http,
    Grpc,
}

/// The route of a recipe whose handler takes longer than the others.
#[derive(Clone, Copy, Template)]
#[template(path = "shipped/slow-route.yaml", escape = "none")]
pub enum SlowRoute {
    PayPal,
    OpenAi,
}
