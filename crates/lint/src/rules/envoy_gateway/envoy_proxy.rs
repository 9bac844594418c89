//! Checks the `EnvoyProxy` of a filter's Gateways: its order of filters, its variables and its clusters.

use std::collections::BTreeSet;

use idempotency::config::Config;
use idempotency_manifest::Filter;

use crate::codes::Code;
use crate::model::gateway::{Attachment, EnvoyProxy, Gate, Merging, ProxySettings};
use crate::model::kubernetes::{Index, Location};
use crate::report::Report;
use crate::rules::mesh::verdict::judge;

pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    all: &[ProxySettings<'m>],
    own: (&Filter, &Config),
    report: &mut Report,
) {
    let policies = attachment.security_policies(index, Gate::AUTHORIZATION);
    let gates = Gate::ALL.map(|gate| {
        let using = policies.iter().filter(|it| it.policy.has_gate(gate));
        (gate.filter, using.map(|it| it.doubt).min())
    });
    check_merging(index, attachment, report);
    for settings in all {
        if settings.doubt.is_some() {
            report.unchecked("which EnvoyProxy the filter's Gateway takes");
        }
        check_order(settings, &gates, own.0, report);
        check_variables(settings, own, report);
        check_cluster(index, settings, own, report);
    }
}

fn check_merging<'m>(index: &Index<'m>, attachment: &Attachment<'m>, report: &mut Report) {
    let gateways = attachment.known_gateways(index);
    if gateways.is_empty()
        && let Some(merging) = Merging::guess(index)
        && let Some(other) = index.all::<EnvoyProxy>().find(|it| !it.merges_gateways())
    {
        report_ignored(merging, other.location(), report);
    }
    for gateway in gateways {
        let Some(reference) = gateway.parameters() else {
            continue;
        };
        if gateway.class_proxy(index).is_none() {
            report.unchecked("whether the Gateway's class merges its Gateways");
        }
        let own = EnvoyProxy::from_reference(index, reference, gateway.namespace());
        let is_other = |it: &Merging<'m>| own.is_none_or(|own| !own.is_same(*it.proxy));
        if let Some(merging) = Merging::from_gateway(index, gateway).filter(is_other) {
            report_ignored(merging, (gateway.path(), reference.span()), report);
        }
    }
}

fn report_ignored(Merging { proxy, doubt }: Merging<'_>, place: Location<'_>, report: &mut Report) {
    judge(
        report,
        doubt,
        Code::PolicyConflict,
        place,
        format!(
            "{} has mergeGateways, so Envoy Gateway ignores the Gateway's own EnvoyProxy",
            proxy.title()
        ),
        "move its settings into the EnvoyProxy of the class, and name no other in the Gateway",
    );
}

/// `gates` has each type of filter, and if a policy may use it on the filter's routes, the doubt about that.
fn check_order(
    settings: &ProxySettings<'_>,
    gates: &[(&str, Option<Option<&str>>)],
    filter: &Filter,
    report: &mut Report,
) {
    let own = if filter.is_native {
        "dynamic_modules"
    } else {
        "wasm"
    };
    let order = settings.filter_order();
    let here = order
        .location
        .unwrap_or((&filter.path, filter.settings.span()));
    let used = gates
        .iter()
        .filter(|(_, usage)| usage.is_some())
        .map(|(kind, _)| *kind);
    for &(gate, usage) in gates {
        let fewest: BTreeSet<&str> = used.clone().chain([own, gate, "router"]).collect();
        let is_behind = |is_there: &dyn Fn(&str) -> bool| {
            order
                .sort(is_there)
                .into_iter()
                .find(|kind| [own, gate].contains(kind))
                == Some(own)
        };
        let doubt = match (
            usage,
            is_behind(&|kind| fewest.contains(kind)),
            is_behind(&|_| true),
        ) {
            (_, false, false) => continue,
            // RBAC is behind by default, which is no fault where nothing uses it.
            (None, ..) if gate == "rbac" => continue,
            (None, ..) => Some("no SecurityPolicy of these files uses it on the filter's routes"),
            (Some(doubt), true, true) => doubt.or(settings.doubt),
            (Some(_), ..) => Some("the order depends on which other filters the listener has"),
        };
        let advice = format!(
            "in filterOrder of the Gateway's EnvoyProxy, put envoy.filters.http.{own} after envoy.filters.http.rbac, and before no \
             filter that authenticates"
        );
        let message = format!(
            "{gate} is behind the filter: a client whose access was revoked still gets replays"
        );
        judge(report, doubt, Code::FilterOrder, here, message, advice);
        // One entry often puts the filter in front of several.
        if usage.is_none() && used.clone().next().is_none() {
            break;
        }
    }
}

/// If the filter lacks a variable, Envoy may reject the new listener and keep the one without the filter.
fn check_variables(
    settings: &ProxySettings<'_>,
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    let Some(proxy) = settings.proxies.first().filter(|_| !filter.is_native) else {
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

/// An `EnvoyProxy` has no effect until a Gateway or its class names it.
fn check_cluster(
    index: &Index<'_>,
    settings: &ProxySettings<'_>,
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    let Some(redis) = config.redis() else { return };
    let clusters: Vec<_> = index
        .manifest
        .clusters
        .iter()
        .filter(|it| it.name() == redis.cluster)
        .collect();
    let has_it = |proxy: &EnvoyProxy<'_>| {
        clusters
            .iter()
            .any(|cluster| cluster.path.starts_with(proxy.path()))
    };
    if settings.doubt.is_none()
        && !settings.proxies.iter().any(has_it)
        && let Some(proxy) = index.all::<EnvoyProxy>().find(has_it)
    {
        report.error(
            Code::RedisCluster,
            (&filter.path, filter.plugin.span_at("store.redis.cluster")),
            format!("the cluster {} is in {}, which the filter's Gateway doesn't use: the store is never available", redis.cluster, proxy.title()),
            if settings.proxies.iter().any(|it| it.merges_gateways()) {
                "move the cluster into the EnvoyProxy that has mergeGateways"
            } else {
                "name it in infrastructure.parametersRef of the Gateway"
            },
        );
    }
}
