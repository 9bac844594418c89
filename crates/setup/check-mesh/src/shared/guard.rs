//! Finds out whether a gateway's own retries can't send a claimed request twice.
//!
//! The module gives a claimed inline request one attempt. With detached rules, each execution listener
//! also needs the retry guard, which the Helm chart sets up.

use envoy_mesh::entries::http_rule_may_take;
use envoy_mesh::gateway::{Attachment, EnvoyPatchPolicy, GrpcRoute, JsonPatch, Route};
use envoy_mesh::istio::{Context, EnvoyFilter, Proxies, service_of_host};
use envoy_mesh::kubernetes::{Id, Index, is_same_id};
use envoy_mesh::target_proxies::TargetProxies;
use envoy_model::envoy::{Guard, GuardGap};
use envoy_model::execution::ExecutionTarget;
use envoy_model::paths::overlap::{Overlap, RuleSet};
use idempotency::config::{Config, Mode, Rule};

use super::matches::target_overlap;

/// The retry guard of a gateway.
pub struct GatewayGuard<'a> {
    /// The rules that it leaves out, because they have `trust_route_retries`. `None` if no rule
    /// has.
    pub trusting_rules: Option<RuleSet<'a>>,
    cluster_gaps: Vec<ClusterGap<'a>>,
}

/// A setting of clusters that the guard doesn't cover.
struct ClusterGap<'a> {
    /// The backend of these clusters. `None` if it may be any.
    backend: Option<Id<'a>>,
    gap: GuardGap,
}

impl<'a> GatewayGuard<'a> {
    /// Finds the guard; `None` unless the files show all of it.
    pub fn find<'m: 'a>(
        index: &Index<'m>,
        target_proxies: &TargetProxies<'_, 'm>,
        config: &'a Config,
    ) -> Option<Self> {
        let cluster_gaps = match target_proxies {
            _ if config.execute_if.is_empty() => {
                gaps_of_inline_rules(index, target_proxies, config)?
            }
            TargetProxies::Istio(proxies) if guards_waypoint(index, proxies, config) => Vec::new(),
            _ if !guards_all_listeners(index, config) => return None,
            TargetProxies::Istio(proxies) if !proxies.accepts_any_host() => {
                gaps_on_istio(index, proxies)
            }
            TargetProxies::EnvoyGateway(attachment) => {
                gaps_on_envoy_gateway(index, attachment, config)
            }
            TargetProxies::Istio(_) | TargetProxies::Unknown => return None,
        };

        let is_trusting = |rule: &Rule| rule.mode == Mode::Enforce && rule.trust_route_retries;
        let has_trusting_rule = config.active_rules().any(is_trusting);

        Some(Self {
            trusting_rules: has_trusting_rule.then(|| RuleSet::filtered(config, is_trusting)),
            cluster_gaps,
        })
    }

    /// Returns why the guard doesn't cover a route to these backends, if there is a reason.
    pub fn gap(&self, backends: &[Id<'_>]) -> Option<GuardGap> {
        let found = self.cluster_gaps.iter().find(|cluster| {
            cluster
                .backend
                .is_none_or(|own| backends.iter().any(|backend| is_same_id(own, *backend)))
        })?;

        Some(found.gap)
    }
}

/// Finds the gaps of proxies on which every request runs inline. Returns `None` unless the files
/// show that the module limits the router that makes the routes' retries.
fn gaps_of_inline_rules<'m>(
    index: &Index<'m>,
    target_proxies: &TargetProxies<'_, 'm>,
    config: &Config,
) -> Option<Vec<ClusterGap<'m>>> {
    if config.rules_through_listener().next().is_some() || !is_of_the_chart(target_proxies) {
        return None;
    }

    match target_proxies {
        // The routes of a sidecar's service are those of its clients' proxies.
        TargetProxies::Istio(proxies) => {
            (proxies.is_waypoint_of_the_chart() || !proxies.accepts_any_host()).then(Vec::new)
        }
        TargetProxies::EnvoyGateway(attachment) => {
            Some(gaps_on_envoy_gateway(index, attachment, config))
        }
        TargetProxies::Unknown => None,
    }
}

fn is_of_the_chart(target_proxies: &TargetProxies<'_, '_>) -> bool {
    match target_proxies {
        TargetProxies::Istio(proxies) => proxies.resource.is_of_the_chart(),
        TargetProxies::EnvoyGateway(attachment) => attachment.policy.is_of_the_chart(),
        TargetProxies::Unknown => false,
    }
}

fn guards_all_listeners(index: &Index<'_>, config: &Config) -> bool {
    let targets = ExecutionTarget::all(config);

    !targets.is_empty()
        && targets.iter().all(|target| {
            let manager = target.internal_manager(index.manifest);
            manager.and_then(Guard::for_execution).is_some()
        })
}

/// Whether a filter of the chart forbids the retries of a waypoint's claimed requests. Those on
/// its routes all run inline, and its execution listener has no retries.
fn guards_waypoint(index: &Index<'_>, proxies: &Proxies<'_, '_>, config: &Config) -> bool {
    let Some(cluster) = &config.execute_cluster else {
        return false;
    };

    let name = format!("{cluster}.inline");
    proxies.is_waypoint_of_the_chart()
        && index
            .all::<EnvoyFilter>()
            .filter(|filter| filter.is_of_the_chart())
            .flat_map(|filter| filter.patches())
            .any(|patch| patch.filter_name() == Some(&name))
}

/// Finds the patches of Istio's gateway that take clusters out of the guard's reach.
fn gaps_on_istio<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>) -> Vec<ClusterGap<'m>> {
    index
        .all::<EnvoyFilter>()
        .filter(|filter| !filter.selection().is_apart(&proxies.selection))
        .flat_map(|filter| filter.patches())
        .filter(|patch| matches!(patch.context(), None | Some(Context::Gateway)))
        .filter_map(|patch| {
            Some(ClusterGap {
                backend: patch
                    .cluster_service()
                    .map(|host| service_of_host(host, "")),
                gap: patch.guard_gap()?,
            })
        })
        .collect()
}

/// Finds a reason why the guard may not cover one of Envoy Gateway's clusters.
fn gaps_on_envoy_gateway<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    config: &Config,
) -> Vec<ClusterGap<'m>> {
    let gap = if adds_cluster_filters(index, attachment, &RuleSet::new(config)) {
        Some(GuardGap::ClusterFilters)
    } else {
        index
            .all::<EnvoyPatchPolicy>()
            .flat_map(EnvoyPatchPolicy::patches)
            .find_map(JsonPatch::guard_gap)
    };

    Vec::from_iter(gap.map(|gap| ClusterGap { backend: None, gap }))
}

/// Whether Envoy Gateway adds filters to the cluster of any covered route. It does so for admission
/// control, and for a credential of one backend.
fn adds_cluster_filters<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    rules: &RuleSet<'_>,
) -> bool {
    let policies = attachment.admission_policies(index);
    let has_admission_control = policies.iter().any(|neighbour| {
        neighbour.policy.adds_cluster_filters()
            && target_overlap(index, rules, neighbour.target) != Overlap::No
    });

    let has_credential = Route::all(index).any(|route| {
        route.rules().any(|rule| {
            rule.may_inject_in_cluster(index, route.namespace())
                && attachment.has_rule(route, rule)
                && (route.is::<GrpcRoute>() || http_rule_may_take(rules, rule))
        })
    });

    has_admission_control || has_credential
}
