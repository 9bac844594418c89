//! Finds the routes of a gateway on which a covered path reaches a protected backend without the
//! filter.
//!
//! A backend counts as protected if a route that is meant to have the filter sends it covered
//! requests.

use envoy_mesh::entries::{RouteEntry, Source};
use envoy_mesh::gateway::{EnvoyExtensionPolicy, ExtensionList, Level, Listener, Neighbour};
use envoy_mesh::kubernetes::{ById, Id, Index, is_same_id};
use envoy_mesh::nearby::Roots;
use envoy_mesh::target_proxies::TargetProxies;
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_yaml::Filter;
use idempotency::config::{Config, Rule};
use idempotency_check::Code;
use idempotency_check::Report;

use super::hosts;
use super::matches::covered_entries;

/// A filter, and the proxies that have it.
pub struct Protection<'a, 'm> {
    pub filter: &'a Filter,
    pub config: &'a Config,
    pub target_proxies: TargetProxies<'a, 'm>,
    /// The routes that are worth comparing with its rules.
    pub roots: &'a Roots<'a, 'm>,
    /// The entries that may take the paths of its enforced rules. Empty for sidecars, since no route
    /// leads around those.
    pub entries: Vec<&'a RouteEntry<'m>>,
}

/// A policy of Envoy Gateway that replaces the filter's on a route.
type Displacing<'m> = Neighbour<'m, EnvoyExtensionPolicy<'m>>;

/// Why the requests of a route run unprotected.
enum Cause<'m> {
    OtherProxies,
    Displaced(EnvoyExtensionPolicy<'m>),
    OtherHosts,
}

/// Warns of each route that leads around `own`, unless one of `all` filters protects it.
pub fn check<'m>(
    index: &Index<'m>,
    own: &Protection<'_, 'm>,
    all: &[Protection<'_, 'm>],
    report: &mut Report,
) {
    // A sidecar or a waypoint stands in front of its service, whichever route leads there.
    if !own.target_proxies.routes_by_host() {
        return;
    }

    let rules = RuleSet::enforced(own.config);
    let displacing = displacing_policies(index, own);
    let mut protected = Vec::new();
    let mut unprotected = Vec::new();

    for &entry in &own.entries {
        if !entry.may_be_in(index, &own.target_proxies) {
            unprotected.push((entry, Cause::OtherProxies));
            continue;
        }
        if !entry.may_take(&rules) {
            unprotected.push((entry, Cause::OtherHosts));
            continue;
        }

        protected.extend_from_slice(&entry.backends);
        if let Some(policy) = find_displacing(index, &displacing, entry) {
            unprotected.push((entry, Cause::Displaced(policy)));
        }
    }

    let protected: ById<'m, ()> = protected.into_iter().map(|id| (id, ())).collect();
    for (entry, cause) in unprotected {
        let Some(backend) = entry.backends.iter().find(|id| protected.contains(**id)) else {
            continue;
        };

        let mut others = all.iter().filter(|other| !std::ptr::eq(*other, own));
        if entry.is_on_gateway() && !others.any(|other| other.protects(index, entry, &rules)) {
            warn(entry, *backend, &cause, &own.target_proxies, report);
        }
    }
}

impl<'a, 'm> Protection<'a, 'm> {
    pub fn new(
        roots: &'a Roots<'a, 'm>,
        filter: &'a Filter,
        config: &'a Config,
        target_proxies: TargetProxies<'a, 'm>,
    ) -> Self {
        let entries = if target_proxies.routes_by_host() || target_proxies.is_waypoint() {
            covered_entries(roots, config, &RuleSet::enforced(config))
        } else {
            Vec::new()
        };

        Self {
            filter,
            config,
            target_proxies,
            roots,
            entries,
        }
    }

    /// Whether this filter covers all the paths of another's `rules` that the entry takes.
    fn protects(&self, index: &Index<'m>, entry: &RouteEntry<'m>, rules: &RuleSet<'_>) -> bool {
        // A route that is not on a sidecar or a waypoint says nothing about those.
        if !self.target_proxies.routes_by_host() || !entry.may_be_in(index, &self.target_proxies) {
            return false;
        }

        // The check of this filter's own routes reports the hosts that its rules lack.
        let is_covered = |rule: &Rule| {
            let mut own_rules = self.config.enforced_rules();
            own_rules.any(|own| hosts::covers_paths(own, rule))
        };
        let own_rules = RuleSet::enforced(self.config);

        entry.may_take(&own_rules)
            && entry
                .matches(&[])
                .iter()
                .all(|route| rules.overlap_with(route, |rule| !is_covered(rule)).0 == Overlap::No)
    }
}

/// Lists the more specific policies that replace the filter's.
fn displacing_policies<'m>(index: &Index<'m>, own: &Protection<'_, 'm>) -> Vec<Displacing<'m>> {
    let TargetProxies::EnvoyGateway(attachment) = own.target_proxies else {
        return Vec::new();
    };

    let list = ExtensionList::from_filter(own.filter);
    let mut policies = attachment.neighbours::<EnvoyExtensionPolicy>(index);
    policies.retain(|neighbour| {
        neighbour.level == Level::Narrower && neighbour.policy.displaces(list, neighbour.target)
    });

    policies
}

/// Finds the policy that replaces the filter's on this entry, or on one of its listeners.
fn find_displacing<'m>(
    index: &Index<'m>,
    policies: &[Displacing<'m>],
    entry: &RouteEntry<'m>,
) -> Option<EnvoyExtensionPolicy<'m>> {
    let Source::GatewayApi { route, rule } = entry.source else {
        return None;
    };

    let neighbour = policies.iter().find(|neighbour| {
        let target = neighbour.target;
        if target.is_gateway() {
            return Listener::from_route(index, route).iter().any(|listener| {
                is_same_id(target.id, listener.gateway.id())
                    && target.section == Some(listener.name())
                    && !listener.refuses(route)
            });
        }

        is_same_id(target.id, route.id())
            && (target.section.is_none() || target.section == rule.name())
    })?;
    Some(neighbour.policy)
}

fn warn(
    entry: &RouteEntry<'_>,
    (kind, name, _): Id<'_>,
    cause: &Cause<'_>,
    target_proxies: &TargetProxies<'_, '_>,
    report: &mut Report,
) {
    let (code, reason, advice) = match cause {
        Cause::OtherProxies if matches!(target_proxies, TargetProxies::EnvoyGateway(_)) => (
            Code::Bypassed,
            "the filter's policy doesn't target it".to_owned(),
            "add the route or its Gateway to the policy's targets, or narrow the route's matches",
        ),
        Cause::OtherProxies => (
            Code::Bypassed,
            "its gateway lacks the filter".to_owned(),
            "give that gateway the filter too, or narrow the route's matches",
        ),
        Cause::Displaced(policy) => (
            Code::Bypassed,
            format!("{} replaces the filter's", policy.title()),
            "add the filter's entries to that policy, behind any that authenticate, or narrow the route's matches",
        ),
        Cause::OtherHosts => (
            hosts::CODE,
            format!("the rules' hosts lack {}", entry.hosts.join(" and ")),
            "add the route's hosts to those of the rules, or narrow its matches",
        ),
    };

    let message = format!(
        "{} leads a covered path to the {kind} {name} unprotected: {reason}",
        entry.resource.title()
    );
    report.warn(code, entry.location(), message, advice);
}
