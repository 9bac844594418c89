//! Lists the routes of a mesh, with Istio's delegates resolved as in its `mergeVirtualServices`.

use std::collections::BTreeSet;
use std::time::Duration;

use envoy_model::paths::overlap::{Overlap, RouteMatch, RoutePath, RuleSet};
use envoy_yaml::Node;

use crate::gateway::{GrpcRoute, Route, RouteRule, RuleMatch, effective_hostnames};
use crate::istio::{VirtualMatch, VirtualRoute, VirtualService};
use crate::kubernetes::{ById, Id, Index, Location, Resource, ResourceKind, Service};
use crate::target_proxies::{TargetProxies, Usage};

/// The path of a method. Without the package, it would be any path of two segments.
pub const ANY_METHOD: &str = "/[A-Za-z0-9_]+(\\.[A-Za-z0-9_]+)+/[A-Za-z0-9_]+";

/// An entry of a `VirtualService`'s `http`, or a rule of an `HTTPRoute` or a `GRPCRoute`.
pub struct RouteEntry<'m> {
    /// Where it is written.
    pub resource: Resource<'m>,
    number: usize,
    /// Whether it delegates to a resource that the files lack.
    pub lacks_delegate: bool,
    pub source: Source<'m>,
    pub hosts: Vec<&'m str>,
    /// Empty if the entry delegates requests, or answers them itself.
    pub backends: Vec<Id<'m>>,
    /// The path prefix of each condition in a `GRPCRoute`. `None` stands for any method.
    call_prefixes: Vec<Option<String>>,
}

#[derive(Clone, Copy)]
pub enum Source<'m> {
    Virtual {
        root: VirtualService<'m>,
        /// The route of `root` that delegates to this one.
        parent: Option<VirtualRoute<'m>>,
        /// The position of `parent` in `root`.
        parent_number: Option<usize>,
        route: VirtualRoute<'m>,
    },
    GatewayApi {
        route: Route<'m>,
        rule: RouteRule<'m>,
    },
}

/// A condition of a route in a `VirtualService`, with one of the route that delegates to it. Each
/// is `None` if there is no such condition.
#[derive(Clone, Copy)]
pub struct MergedCondition<'m> {
    pub own: Option<VirtualMatch<'m>>,
    pub inherited: Option<VirtualMatch<'m>>,
}

impl<'m> RouteEntry<'m> {
    /// Lists all entries, root by root. Those of a delegate follow each route that delegates to it.
    /// A delegate without such a route is its own root, since the cluster may have one.
    pub fn all(index: &Index<'m>) -> Vec<Self> {
        let services = || index.all::<VirtualService>();
        let delegates: ById<'m, VirtualService<'m>> = services()
            .filter(|service| service.is_delegate())
            .map(|service| (service.id(), service))
            .collect();
        let with_root: BTreeSet<Id<'m>> = services()
            .flat_map(|root| root.routes().filter_map(move |route| root.delegate(route)))
            .flat_map(|id| delegates.get(id))
            .map(|delegate| delegate.id())
            .collect();

        let mut entries = Vec::new();
        for root in services() {
            if root.is_delegate() && with_root.contains(&root.id()) {
                continue;
            }

            for (route, mut entry) in root.routes().zip(Self::from_service(root, None, root)) {
                let Some(id) = root.delegate(route) else {
                    entries.push(entry);
                    continue;
                };

                let parent = Some((entry.number, route));
                entry.lacks_delegate = delegates.get(id).next().is_none();
                entries.push(entry);
                for delegate in delegates.get(id) {
                    entries.extend(Self::from_service(root, parent, *delegate));
                }
            }
        }

        entries.extend(Route::all(index).flat_map(|route| Self::from_route(index, route)));
        entries
    }

    fn from_service(
        root: VirtualService<'m>,
        parent: Option<(usize, VirtualRoute<'m>)>,
        service: VirtualService<'m>,
    ) -> impl Iterator<Item = Self> {
        let (parent_number, parent) = parent.unzip();

        let routes = service.routes().enumerate();
        routes.map(move |(number, route)| Self {
            resource: *service,
            number,
            lacks_delegate: false,
            source: Source::Virtual {
                root,
                parent,
                parent_number,
                route,
            },
            hosts: root.hosts(),
            backends: route.backends(service.namespace()).collect(),
            call_prefixes: Vec::new(),
        })
    }

    pub fn from_route(index: &Index<'m>, route: Route<'m>) -> impl Iterator<Item = Self> {
        let hosts = effective_hostnames(index, route);

        route.rules().enumerate().map(move |(number, rule)| Self {
            resource: *route,
            number,
            lacks_delegate: false,
            source: Source::GatewayApi { route, rule },
            hosts: hosts.clone(),
            backends: rule.backends(route.namespace()).collect(),
            call_prefixes: rule.conditions().map(RuleMatch::call_prefix).collect(),
        })
    }

    /// The resource that has the hosts and the gateways: its own, or one that delegates to it.
    pub fn root(&self) -> Resource<'m> {
        match self.source {
            Source::Virtual { root, .. } => *root,
            Source::GatewayApi { route, .. } => *route,
        }
    }

    /// Whether it is in a delegate, and the files don't say where that applies.
    pub fn lacks_root(&self) -> bool {
        matches!(self.source, Source::Virtual { root, .. } if root.is_delegate())
    }

    pub fn node(&self) -> &'m Node {
        match self.source {
            Source::Virtual { route, .. } => route.node(),
            Source::GatewayApi { rule, .. } => rule.node(),
        }
    }

    pub fn path(&self) -> String {
        match self.source {
            Source::Virtual { .. } => VirtualService::from(self.resource).route_path(self.number),
            Source::GatewayApi { route, .. } => route.rule_path(self.number),
        }
    }

    pub fn location(&self) -> Location<'m> {
        (self.resource.path(), self.node().span())
    }

    pub fn forwards(&self) -> bool {
        match self.source {
            Source::Virtual { route, .. } => route.forwards(),
            Source::GatewayApi { rule, .. } => !rule.redirects(),
        }
    }

    pub fn timeout(&self) -> Option<Duration> {
        match self.source {
            Source::Virtual { parent, route, .. } => route.origin_of("timeout", parent).timeout(),
            Source::GatewayApi { rule, .. } => rule.timeout(),
        }
    }

    /// The route of a `VirtualService` that decides the retries of this entry, and its path.
    pub fn origin_of_retries(&self) -> Option<(VirtualRoute<'m>, String)> {
        let Source::Virtual {
            root,
            parent,
            parent_number,
            route,
        } = self.source
        else {
            return None;
        };

        let may_be_inherited_unseen = self.lacks_delegate && route.has("retries");
        if !route.forwards() && !may_be_inherited_unseen {
            return None;
        }

        let origin = route.origin_of("retries", parent);
        let path = match parent_number {
            Some(number) if origin.delegates() => root.route_path(number),
            Some(_) | None => self.path(),
        };
        Some((origin, path))
    }

    /// The requests that each condition takes on `hosts`. Empty stands for all hosts.
    pub fn matches(&self, hosts: &[&'m str]) -> Vec<RouteMatch<'_>> {
        match self.source {
            Source::Virtual { parent, route, .. } => {
                let mut merged = Vec::new();
                for condition in MergedCondition::all(route, parent) {
                    merged.push(RouteMatch {
                        hosts: hosts.to_vec(),
                        ..condition.into()
                    });
                }
                merged
            }
            Source::GatewayApi { route, .. } if route.is::<GrpcRoute>() => {
                call_matches(&self.call_prefixes, hosts)
            }
            Source::GatewayApi { rule, .. } => matches(rule.conditions(), hosts),
        }
    }

    /// Whether Istio may drop this route of a delegate as a whole, as it does if one of its
    /// conditions conflicts with all of the parent's.
    pub fn may_be_dropped(&self) -> bool {
        let Source::Virtual {
            parent: Some(parent),
            route,
            ..
        } = self.source
        else {
            return false;
        };
        let fits = |own: VirtualMatch<'m>| parent.conditions().any(|inherited| own.fits(inherited));

        parent.conditions().next().is_some() && !route.conditions().all(fits)
    }

    pub fn is_path_only(&self) -> bool {
        match self.source {
            Source::Virtual { parent, route, .. } => {
                let routes = parent.into_iter().chain([route]);
                routes
                    .flat_map(VirtualRoute::conditions)
                    .all(VirtualMatch::is_path_only)
            }
            Source::GatewayApi { rule, .. } => rule.conditions().all(RuleMatch::is_path_only),
        }
    }

    /// Whether the entry may take requests of the rules on its own hosts.
    pub fn may_take(&self, rules: &RuleSet<'_>) -> bool {
        self.may_take_on(rules, &self.hosts)
    }

    pub fn may_take_on(&self, rules: &RuleSet<'_>, hosts: &[&'m str]) -> bool {
        overlap(rules, &self.matches(hosts)) != Overlap::No
    }

    pub fn usage(&self, index: &Index<'m>, target_proxies: &TargetProxies<'_, 'm>) -> Usage {
        match self.source {
            Source::Virtual { root, .. } => target_proxies.virtual_service_usage(index, root),
            Source::GatewayApi { route, rule } => target_proxies.rule_usage(index, route, rule),
        }
    }

    /// Whether these proxies may use the entry.
    pub fn may_be_in(&self, index: &Index<'m>, target_proxies: &TargetProxies<'_, 'm>) -> bool {
        self.usage(index, target_proxies) != Usage::No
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

impl<'m> MergedCondition<'m> {
    /// Lists the pairs that Istio may merge.
    pub fn all(route: VirtualRoute<'m>, parent: Option<VirtualRoute<'m>>) -> Vec<Self> {
        let mut all = Vec::new();
        for own in conditions_or_none(Some(route)) {
            for inherited in conditions_or_none(parent) {
                let both = own.zip(inherited);
                if !both.is_some_and(|(own, inherited)| own.conflicts_with(inherited)) {
                    all.push(Self { own, inherited });
                }
            }
        }

        all
    }

    /// Whether Istio is sure to merge the two.
    pub fn is_certain(self) -> bool {
        let both = self.own.zip(self.inherited);
        both.is_none_or(|(own, inherited)| own.fits(inherited))
    }
}

impl<'m> From<MergedCondition<'m>> for RouteMatch<'m> {
    /// Fills in what a delegate's condition leaves open, as Istio's `mergeHTTPMatchRequest` does.
    fn from(condition: MergedCondition<'m>) -> Self {
        let mut own: Self = condition.own.map(Into::into).unwrap_or_default();
        let parent: Self = condition.inherited.map(Into::into).unwrap_or_default();

        if matches!(own.path, RoutePath::Any) {
            own.path = parent.path;
            own.ignores_case |= parent.ignores_case;
        }
        if own.methods.is_empty() {
            own.methods = parent.methods;
        }

        own
    }
}

/// Turns each condition of a route into the set of requests that it takes on `hosts`. A route
/// without conditions takes every request of its hosts.
pub fn matches<'m>(
    conditions: impl Iterator<Item: Into<RouteMatch<'m>>>,
    hosts: &[&'m str],
) -> Vec<RouteMatch<'m>> {
    let mut all: Vec<RouteMatch<'m>> = conditions.map(Into::into).collect();
    if all.is_empty() {
        all.push(RouteMatch::default());
    }

    all.into_iter()
        .map(|route_match| RouteMatch {
            hosts: hosts.to_vec(),
            ..route_match
        })
        .collect()
}

pub fn overlap(rules: &RuleSet<'_>, matches: &[RouteMatch<'_>]) -> Overlap {
    matches
        .iter()
        .map(|route_match| rules.overlap(route_match))
        .max()
        .unwrap_or(Overlap::No)
}

fn call_matches<'a>(prefixes: &'a [Option<String>], hosts: &[&'a str]) -> Vec<RouteMatch<'a>> {
    let prefixes = if prefixes.is_empty() {
        &[None]
    } else {
        prefixes
    };
    let conditions = prefixes.iter().map(|prefix| RouteMatch {
        path: prefix
            .as_deref()
            .map_or(RoutePath::Regex(ANY_METHOD), RoutePath::Prefix),
        ..RouteMatch::default()
    });

    matches(conditions, hosts)
}

fn conditions_or_none(route: Option<VirtualRoute<'_>>) -> Vec<Option<VirtualMatch<'_>>> {
    let conditions = route.into_iter().flat_map(VirtualRoute::conditions);
    let mut all: Vec<_> = conditions.map(Some).collect();
    if all.is_empty() {
        all.push(None);
    }

    all
}

/// Whether a route of a `VirtualService` may take requests of the rules, on any host.
pub fn istio_route_may_take(rules: &RuleSet<'_>, route: VirtualRoute<'_>) -> bool {
    overlap(rules, &matches(route.conditions(), &[])) != Overlap::No
}

/// Whether a rule of an `HTTPRoute` may take requests of the rules, on any host.
pub fn http_rule_may_take(rules: &RuleSet<'_>, rule: RouteRule<'_>) -> bool {
    overlap(rules, &matches(rule.conditions(), &[])) != Overlap::No
}
