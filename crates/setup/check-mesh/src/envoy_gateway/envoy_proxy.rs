//! Checks the `EnvoyProxy` of a filter's Gateways: its order of filters, its variables and its
//! clusters.
//!
//! A gate is an authentication or authorization filter that a `SecurityPolicy` switches on.

use std::collections::BTreeSet;

use envoy_mesh::gateway::{Attachment, EnvoyProxy, Gate, Merging, ProxySettings};
use envoy_mesh::kubernetes::{Index, Location};
use envoy_yaml::Filter;
use idempotency::config::Config;
use idempotency_check::Code;
use idempotency_check::Report;

use crate::shared::severity::error_unless;

/// Whether a `SecurityPolicy` uses an authentication or authorization filter on the filter's
/// routes.
#[derive(Clone, Copy)]
struct GateUsage<'a> {
    /// The type of that filter.
    gate: &'a str,
    is_used: bool,
    /// Why the files don't prove that it is used.
    uncertainty: Option<&'a str>,
}

/// Checks the filter order, variables and clusters of each `EnvoyProxy` that may apply to the
/// filter.
pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    all_settings: &[ProxySettings<'m>],
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let policies = attachment.security_policies(index, Gate::AUTHORIZATION);
    let gates = Gate::ALL.map(|gate| {
        let users = policies
            .iter()
            .filter(|neighbor| neighbor.policy.has_gate(gate));
        // `None` if no policy uses the gate, and `Some(None)` if one is certain to.
        let most_certain = users.map(|neighbor| neighbor.uncertainty).min();
        GateUsage {
            gate: gate.filter,
            is_used: most_certain.is_some(),
            uncertainty: most_certain.flatten(),
        }
    });

    check_merging(index, attachment, report);
    for settings in all_settings {
        if settings.uncertainty.is_some() {
            report.add_unchecked("which EnvoyProxy the filter's Gateway takes");
        }
        check_order(settings, &gates, filter, report);
        check_variables(settings, filter, config, report);
        check_cluster(index, settings, filter, config, report);
    }
}

/// Reports a Gateway's own `EnvoyProxy` that is ignored because its class merges Gateways.
fn check_merging<'m>(index: &Index<'m>, attachment: &Attachment<'m>, report: &mut Report) {
    let gateways = attachment.known_gateways(index);
    if gateways.is_empty()
        && let Some(merging) = Merging::guess(index)
        && let Some(ignored) = index
            .all::<EnvoyProxy>()
            .find(|proxy| !proxy.merges_gateways())
    {
        report_ignored(merging, ignored.location(), report);
    }

    for gateway in gateways {
        let Some(reference) = gateway.parameters() else {
            continue;
        };
        if gateway.class_proxy(index).is_none() {
            report.add_unchecked("whether the Gateway's class merges its Gateways");
        }

        let gateway_proxy = EnvoyProxy::from_reference(index, reference, gateway.namespace());
        if let Some(merging) = Merging::from_gateway(index, gateway)
            && gateway_proxy.is_none_or(|proxy| !proxy.is_same(*merging.proxy))
        {
            report_ignored(merging, (gateway.path(), reference.span()), report);
        }
    }
}

fn report_ignored(merging: Merging<'_>, at: Location<'_>, report: &mut Report) {
    let Merging { proxy, uncertainty } = merging;
    error_unless(
        report,
        uncertainty,
        Code::PolicyConflict,
        at,
        format!(
            "{} has mergeGateways, so Envoy Gateway ignores the Gateway's own EnvoyProxy",
            proxy.title()
        ),
        "move its settings into the EnvoyProxy of the class, and name no other in the Gateway",
    );
}

/// Reports the filters that authenticate or authorize behind the filter.
fn check_order(
    settings: &ProxySettings<'_>,
    gates: &[GateUsage<'_>],
    filter: &Filter,
    report: &mut Report,
) {
    let module = if filter.is_native {
        "dynamic_modules"
    } else {
        "wasm"
    };
    let order = settings.filter_order();
    let at = order
        .location
        .unwrap_or((&filter.path, filter.settings.span()));
    let used: Vec<&str> = gates
        .iter()
        .filter(|usage| usage.is_used)
        .map(|usage| usage.gate)
        .collect();

    for usage in gates {
        let gate = usage.gate;

        // The order depends on the listener's filters, so try the fewest that it can have, and all.
        let fewest: BTreeSet<&str> = used
            .iter()
            .copied()
            .chain([module, gate, "router"])
            .collect();
        let is_behind_with_fewest =
            is_behind(&order.sort(&|kind| fewest.contains(kind)), gate, module);
        let is_behind_with_all = is_behind(&order.sort(&|_| true), gate, module);
        if !is_behind_with_fewest && !is_behind_with_all {
            continue;
        }
        // RBAC is behind by default, which is no fault where nothing uses it.
        if !usage.is_used && gate == "rbac" {
            continue;
        }

        let uncertainty = if !usage.is_used {
            Some("no SecurityPolicy of these files uses it on the filter's routes")
        } else if is_behind_with_fewest && is_behind_with_all {
            usage.uncertainty.or(settings.uncertainty)
        } else {
            Some("the order depends on which other filters the listener has")
        };

        let advice = format!(
            "in filterOrder of the Gateway's EnvoyProxy, put envoy.filters.http.{module} after envoy.filters.http.rbac, and before no \
             filter that authenticates. That moves all such filters of the Gateway, so {gate} no longer sees a path or \
             a header that one of them sets. Test that a request without credentials is still refused"
        );
        let message = format!(
            "{gate} is behind the filter: a client whose access was revoked still gets replays"
        );
        error_unless(report, uncertainty, Code::FilterOrder, at, message, advice);

        // One entry of `filterOrder` often puts the filter in front of several others. If no policy
        // uses any of them, one warning is enough.
        if used.is_empty() {
            break;
        }
    }
}

/// Whether `chain` has `module`, and no `gate` in front of it.
fn is_behind(chain: &[&str], gate: &str, module: &str) -> bool {
    chain.iter().find(|kind| [module, gate].contains(kind)) == Some(&module)
}

/// Warns of each variable that the filter needs and the `EnvoyProxy` doesn't give its pods. Without
/// it, Envoy may reject the new listener and keep the one without the filter.
fn check_variables(
    settings: &ProxySettings<'_>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    if filter.is_native {
        return;
    }
    let Some(proxy) = settings.proxies.first() else {
        return;
    };

    for name in config.environment_variables() {
        if !settings
            .proxies
            .iter()
            .any(|proxy| proxy.may_set_variable(name))
        {
            report.warn(
                Code::Environment,
                proxy.provider_location(),
                format!(
                    "{} gives its pods no variable {name}: unless they get it in another way, the filter does not load, and \
                     Envoy may keep a listener without it",
                    proxy.title()
                ),
                "add it to provider.kubernetes.envoyDeployment.container.env, from a Secret",
            );
        }
    }
}

/// Reports a store cluster that is defined in an `EnvoyProxy` which neither the filter's Gateway
/// nor its class names.
fn check_cluster(
    index: &Index<'_>,
    settings: &ProxySettings<'_>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let Some(redis) = config.redis() else { return };

    let clusters: Vec<_> = index
        .manifest
        .clusters
        .iter()
        .filter(|cluster| cluster.name() == redis.cluster)
        .collect();
    let has_cluster = |proxy: &EnvoyProxy<'_>| {
        clusters
            .iter()
            .any(|cluster| cluster.path.starts_with(proxy.path()))
    };

    if settings.uncertainty.is_none()
        && !settings.proxies.iter().any(has_cluster)
        && let Some(proxy) = index.all::<EnvoyProxy>().find(has_cluster)
    {
        report.error(
            Code::RedisCluster,
            (&filter.path, filter.plugin.span_at("store.redis.cluster")),
            format!("the cluster {} is in {}, which the filter's Gateway doesn't use: the store is never available", redis.cluster, proxy.title()),
            if settings.proxies.iter().any(|proxy| proxy.merges_gateways()) {
                "move the cluster into the EnvoyProxy that has mergeGateways"
            } else {
                "name it in infrastructure.parametersRef of the Gateway. If the Gateway names another EnvoyProxy \
                 there, copy the cluster and the filter's variables into that one instead, so that it keeps its settings"
            },
        );
    }
}
