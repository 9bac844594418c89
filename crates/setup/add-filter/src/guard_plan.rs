//! Decides which routers of a connection manager and its execution listener need the retry guard.

use envoy_model::envoy::{Cluster, GuardNeed, RouteAction};
use envoy_model::paths::route_table;
use idempotency::config::Config;

use crate::detachment::{Detachment, Inputs};
use crate::listeners::is_in_bootstrap;

pub enum Guarded {
    /// Every covered route is pinned, and nothing else can touch a request's retries.
    Neither,
    /// Covered requests run inline, on routes whose other requests keep their retries.
    MainListener,
    Both(GuardNeed),
}

impl Guarded {
    pub fn decide(inputs: Inputs<'_>, detachment: Option<&Detachment<'_>>) -> Self {
        let Some(detachment) = detachment else {
            return Self::MainListener;
        };
        if let Some(need) = find_need(inputs, detachment) {
            return Self::Both(need);
        }

        let config = inputs.config;
        let has_inline_rule = config
            .active_rules()
            .any(|rule| rule.execute_timeout().is_none());
        if has_inline_rule || !detachment.fallbacks.is_empty() || !config.execute_if.is_empty() {
            return Self::MainListener;
        }

        Self::Neither
    }

    pub const fn main_listener(&self) -> bool {
        !matches!(self, Self::Neither)
    }

    pub const fn execution_listener(&self) -> bool {
        matches!(self, Self::Both(_))
    }

    /// Tells the cases of [`Self::describe`] apart.
    pub fn topic(&self, config: &Config) -> &'static str {
        match self {
            _ if config.enforced_rules().next().is_none() => "retries",
            Self::Neither => "safe-retries",
            Self::MainListener => "retry-guard",
            Self::Both(_) => "retry-guards",
        }
    }

    /// Words the change for the user.
    pub fn describe(&self, config: &Config) -> String {
        const GUARD: &str = "the router has the retry guard, a set of filters that keeps it from sending a request of \
            an enforced rule twice";

        if config.enforced_rules().next().is_none() {
            return "the router's retries are restricted only for enforced rules. No rule is enforced, so the router \
                retries every request as before".to_owned();
        }

        match self {
            Self::Neither => "the router retries a request of an enforced rule only if the request has not reached the \
                service".to_owned(),
            Self::MainListener => GUARD.to_owned(),
            Self::Both(need) => format!("{GUARD}. Detached requests need the retry guard too, because {}", need.reason),
        }
    }
}

fn find_need(inputs: Inputs<'_>, detachment: &Detachment<'_>) -> Option<GuardNeed> {
    let hop = &detachment.hop;
    if detachment.is_repeated() {
        let reason = "the internal listener that sends them to your service chooses their route a second time";
        return Some(GuardNeed::seen(reason, hop.execution.span()));
    }

    GuardNeed::for_manager(inputs.manifest, hop.execution, inputs.config)
        .or_else(|| GuardNeed::for_filters(&hop.filters_behind))
        .or_else(|| need_of_pinned_routes(inputs, detachment))
        .or_else(|| need_of_vouches(detachment))
}

fn need_of_pinned_routes(inputs: Inputs<'_>, detachment: &Detachment<'_>) -> Option<GuardNeed> {
    let table = detachment.hop.execution.inline_routes()?;
    let mut need = None;

    route_table::walk(table, inputs.config, |visited| {
        let is_pinned = visited
            .position
            .is_some_and(|position| detachment.is_detached(position));
        if need.is_none()
            && is_pinned
            && let Some(action) = visited.route().action()
        {
            need = GuardNeed::for_clusters(inputs.manifest, action)
                .or_else(|| need_of_discovered_cluster(inputs, action));
        }
    });

    need
}

/// A cluster from a file of CDS can get a policy at any time.
fn need_of_discovered_cluster(inputs: Inputs<'_>, action: RouteAction<'_>) -> Option<GuardNeed> {
    let cluster = action
        .clusters()
        .filter_map(|name| Cluster::named(inputs.manifest, name))
        .find(|cluster| !is_in_bootstrap(cluster.path()))?;

    Some(GuardNeed::for_unseen_cluster(cluster.name(), action.span()))
}

/// A setting that keeps its meaning may still ask for retries. A filter in front can't, since the
/// module drops such headers, and the filters behind have a check of their own.
fn need_of_vouches(detachment: &Detachment<'_>) -> Option<GuardNeed> {
    let manager = detachment.hop.execution;
    let filters = manager.http_filters();
    let is_filter = |name: &str| filters.iter().any(|filter| filter.name() == Some(name));

    let name = detachment
        .used_vouches
        .iter()
        .find(|name| !is_filter(name))?;
    let reason = format!("it is unknown whether {name} affects retries");
    Some(GuardNeed::seen(&reason, manager.span()))
}
