//! The routes of `run`'s two listeners.

use askama::Template;
use idempotency::config::SAFE_METHODS;
use idempotency::http::header_names::REMOVED;

use super::hidden_headers::HiddenHeader;
use super::key::ForwardedKey;
use crate::address::Address;
use crate::blocks::{PauseRoute, PausedRequests, Scalar, Seconds};

/// The names of the listeners' route tables.
pub const INGRESS: &str = "ingress";
pub const EXECUTION: &str = "execution";
/// What Envoy gives a request of HTTP/1.0 without `Host`. It is the empty name, so the filter sees
/// that there is none.
pub const NO_HOST: &str = ".";

#[derive(Template)]
#[template(path = "run/routes.yaml", escape = "none")]
pub struct RouteTable<'a> {
    pub name: &'static str,
    pub upstream: &'a Address,
    pub forwarded_key: Option<&'a ForwardedKey>,
    pub hidden: &'a [HiddenHeader],
    /// Whether a route is for gRPC calls, in the order of the routes.
    pub protocols: &'static [bool],
    pub routes: Vec<Route>,
    pub idle: Seconds,
}

pub struct Route {
    pub requests: Requests,
    pub limit: Limit,
    /// Whether a [`PauseRoute`] stands before it.
    pub has_pause: bool,
}

/// Which requests a route takes.
pub enum Requests {
    /// Those with a safe method, which no rule can cover. They skip the module.
    ///
    /// Envoy chooses the filters by a request's first route. So no filter of `run` may change a
    /// method, and no route may follow a redirect.
    Safe,
    /// Those that the filter has let pass.
    Passed,
    All,
}

/// How long the service may take.
#[derive(Clone, Copy)]
pub enum Limit {
    Unlimited,
    /// The time until the response begins.
    UntilResponse(Seconds),
    /// The time until the response ends.
    Whole(Seconds),
}

impl RouteTable<'_> {
    /// The headers that the virtual hosts copy, and which the service must not get.
    fn copied_headers(&self) -> Vec<String> {
        let of_key = self.forwarded_key.iter().flat_map(|key| &key.removed);
        let aliases = self.hidden.iter().map(|header| &header.alias);

        of_key.chain(aliases).cloned().collect()
    }
}

impl Route {
    pub const fn new(requests: Requests, limit: Limit) -> Self {
        Self {
            requests,
            limit,
            has_pause: false,
        }
    }

    /// The pause for this route's gRPC calls, or for its other requests.
    fn pause(&self, is_grpc: bool) -> Option<PauseRoute<'static>> {
        let (cluster, requests) = if is_grpc {
            ("payments-grpc", PausedRequests::GrpcCalls)
        } else {
            ("payments", PausedRequests::All)
        };

        self.has_pause.then_some(PauseRoute {
            cluster,
            requests,
            has_body: true,
            // With only one service, the execution listener's own gauge is the count.
            is_counted: false,
        })
    }
}
