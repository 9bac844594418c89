//! Lists the entries of all routes that may take the paths of some rules, whatever their host, and
//! whether or not the filter's proxies use them.

use idempotency::config::{Config, Rule};
use idempotency_manifest::Span;
use idempotency_model::gateway::{GrpcRoute, HttpRoute, Route, RouteRule, effective_hostnames};
use idempotency_model::istio::{VirtualMatch, VirtualRoute, VirtualService};
use idempotency_model::kubernetes::{Id, Index, Kind, Location, Resource, Service};
use idempotency_model::paths::overlap::{Overlap, RouteMatch, RuleSet};
use idempotency_model::reach::{Reach, Usage};

use super::matches::{call_matches, call_prefixes, matches, overlap};
use super::shadowing::RulePaths;

/// An entry of a `VirtualService`'s `http`, or a rule of an `HTTPRoute` or a `GRPCRoute`.
pub struct Entry<'m> {
    pub resource: Resource<'m>,
    pub source: Source<'m>,
    pub hosts: Vec<&'m str>,
    /// Empty if the entry answers requests itself, as with a redirect.
    pub backends: Vec<Id<'m>>,
}

#[derive(Clone, Copy)]
pub enum Source<'m> {
    /// `root` has the hosts and the gateways: the entry's own resource, or one that delegates to it.
    Virtual {
        root: VirtualService<'m>,
        route: VirtualRoute<'m>,
    },
    GatewayApi {
        route: Route<'m>,
        rule: RouteRule<'m>,
    },
}

impl<'m> Entry<'m> {
    /// Lists the entries that may take the paths of `rules`, which belong to `config`.
    pub fn all(index: &Index<'m>, config: &Config, rules: &RuleSet<'_>) -> Vec<Self> {
        let mut entries = Vec::new();

        let paths = RulePaths::new(config);
        for root in index.all::<VirtualService>() {
            // One without hosts is a delegate.
            if root.hosts().is_empty() {
                continue;
            }

            for route in reachable_routes(root, rules, &paths) {
                let Some(id) = route.delegate(root.namespace()) else {
                    entries.push(Self::from_virtual_route(root, root, route));
                    continue;
                };

                if let Some(delegate) = index.find(id).map(VirtualService::from) {
                    for route in reachable_routes(delegate, rules, &paths) {
                        entries.push(Self::from_virtual_route(root, delegate, route));
                    }
                }
            }
        }

        let http_routes = index.all::<HttpRoute>().map(|route| *route);
        let grpc_routes = index.all::<GrpcRoute>().map(|route| *route);
        for route in http_routes.chain(grpc_routes) {
            for rule in route.rules() {
                let source = Source::GatewayApi { route, rule };
                if source.takes(rules, &[]) {
                    entries.push(Self::from_rule(index, route, rule));
                }
            }
        }

        entries
    }

    pub fn from_rule(index: &Index<'m>, route: Route<'m>, rule: RouteRule<'m>) -> Self {
        Self {
            resource: *route,
            source: Source::GatewayApi { route, rule },
            hosts: effective_hostnames(index, route),
            backends: rule.backends(route.namespace()).collect(),
        }
    }

    pub fn from_virtual_route(
        root: VirtualService<'m>,
        service: VirtualService<'m>,
        route: VirtualRoute<'m>,
    ) -> Self {
        Self {
            resource: *service,
            source: Source::Virtual { root, route },
            hosts: root.hosts(),
            backends: route.backends(service.namespace()).collect(),
        }
    }

    pub fn location(&self) -> Location<'m> {
        (self.resource.path(), self.source.span())
    }

    /// Whether the entry may take requests of the rules on its own hosts.
    pub fn may_take(&self, rules: &RuleSet<'_>) -> bool {
        self.source.takes(rules, &self.hosts)
    }

    /// Whether these proxies may use the entry.
    pub fn may_be_in(&self, index: &Index<'m>, reach: &Reach<'_, 'm>) -> bool {
        let usage = match self.source {
            Source::Virtual { root, .. } => reach.virtual_service_usage(index, root),
            Source::GatewayApi { route, rule } => reach.rule_usage(index, route, rule),
        };

        usage != Usage::No
    }

    /// Whether a gateway uses the entry, and not only the proxies inside a mesh.
    pub fn is_on_gateway(&self) -> bool {
        match self.source {
            Source::Virtual { root, .. } => root.gateway_ids().next().is_some(),
            Source::GatewayApi { route, .. } => {
                route.parents().any(|parent| parent.id.0 != Service::KIND)
            }
        }
    }
}

impl Source<'_> {
    /// Whether the conditions may take requests of the rules on `hosts`. Empty stands for all hosts.
    pub fn takes(self, rules: &RuleSet<'_>, hosts: &[&str]) -> bool {
        self.any_match(hosts, |route| rules.overlap(route) != Overlap::No)
    }

    /// Whether the conditions may take requests of a rule that passes `test`, on any host.
    pub fn takes_any(self, rules: &RuleSet<'_>, test: impl Fn(&Rule) -> bool) -> bool {
        self.any_match(&[], |route| {
            rules.overlap_with(route, &test).0 != Overlap::No
        })
    }

    fn any_match(self, hosts: &[&str], test: impl Fn(&RouteMatch<'_>) -> bool) -> bool {
        match self {
            Self::Virtual { route, .. } => matches(route.conditions(), hosts).iter().any(test),
            Self::GatewayApi { route, rule } if route.is::<GrpcRoute>() => {
                call_matches(&call_prefixes(rule), hosts).iter().any(test)
            }
            Self::GatewayApi { rule, .. } => matches(rule.conditions(), hosts).iter().any(test),
        }
    }

    fn span(self) -> Span {
        match self {
            Self::Virtual { route, .. } => route.node().span(),
            Self::GatewayApi { rule, .. } => rule.span(),
        }
    }
}

/// Lists the routes that may take the paths of the rules, up to the first that takes them all.
fn reachable_routes<'m>(
    service: VirtualService<'m>,
    rules: &RuleSet<'_>,
    paths: &RulePaths<'_>,
) -> Vec<VirtualRoute<'m>> {
    let mut routes = Vec::new();

    for route in service.routes() {
        let matches = matches(route.conditions(), &[]);
        if overlap(rules, &matches) != Overlap::No {
            routes.push(route);
        }

        let are_path_only = route.conditions().map(VirtualMatch::is_path_only);
        if paths
            .longest_covering_prefix_len(are_path_only, &matches)
            .is_some()
        {
            break;
        }
    }

    routes
}
