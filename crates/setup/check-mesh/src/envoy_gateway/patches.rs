//! Checks that the patches of an `EnvoyPatchPolicy` reach each listener of the filter.

use std::collections::{BTreeMap, BTreeSet};

use envoy_mesh::gateway::{
    Attachment, ClientTrafficPolicy, EnvoyPatchPolicy, Gateway, GatewayClass, Listener, Merging,
};
use envoy_mesh::kubernetes::{Index, ResourceKind};
use envoy_model::envoy::{BUFFER, WINDOW};
use idempotency_check::Code;
use idempotency_check::Report;

use crate::shared::severity::error_unless;

const CODE: Code = Code::PatchTarget;

/// Reports each listener that has the filter, and lacks a patch that other listeners get.
pub fn check<'m>(index: &Index<'m>, attachment: &Attachment<'m>, report: &mut Report) {
    let policies = attachment.patch_policies(index);
    if policies.is_empty() {
        return;
    }

    let listeners = listeners(index, attachment);
    if listeners.is_empty() {
        report.add_unchecked("the listeners that patches name");
    }

    let merging = Merging::from_attachment(index, attachment);
    for policy in &policies {
        check_target(*policy, merging, report);
    }
    if merging.is_some() {
        return report.add_unchecked("the listeners of merged Gateways");
    }

    let patched = patched_listeners(index, attachment, &policies);
    for (listener, uncertainty) in listeners {
        let names = listener.envoy_names();
        let lacking = patched
            .iter()
            .filter(|(_, known)| !names.iter().any(|name| known.contains(name.as_str())));
        let lacking: BTreeSet<&str> = lacking
            .map(|((path, _), _)| path.trim_start_matches('/'))
            .collect();

        if !lacking.is_empty() {
            let [name, by_port] = names;
            error_unless(
                report,
                uncertainty,
                CODE,
                listener.location(),
                format!(
                    "the listener {} of {} has the filter, and no patch sets its {}: covered requests may be refused there",
                    listener.name(),
                    listener.gateway.title(),
                    Vec::from_iter(lacking).join(", ")
                ),
                format!("repeat the patches with name: {name}, or {by_port} with XDSNameSchemeV2"),
            );
        }
    }
}

/// The names of the patched listeners, by the `path` and the `jsonPath` that the patches change.
/// Only patches of the filter count, and those of buffer limits unless a `ClientTrafficPolicy` may
/// set them.
fn patched_listeners<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    policies: &[EnvoyPatchPolicy<'m>],
) -> BTreeMap<(&'m str, Option<&'m str>), BTreeSet<&'m str>> {
    let limits = if index.has_any::<ClientTrafficPolicy>() {
        &[][..]
    } else {
        &[BUFFER, WINDOW]
    };

    let mut patched = BTreeMap::<_, BTreeSet<&str>>::new();
    for policy in policies {
        for patch in policy.patches() {
            let Some((operation, (name, _))) = patch.operation().zip(patch.resource_name()) else {
                continue;
            };

            let path = operation.path();
            if operation.changes_filter_in(attachment.policy)
                || limits.iter().any(|limit| path.ends_with(limit))
            {
                patched
                    .entry((path, operation.json_path()))
                    .or_default()
                    .insert(name);
            }
        }
    }

    patched
}

/// Reports a patch policy with the wrong kind of target. It must target the `GatewayClass` if
/// Gateways are merged, and the Gateway otherwise.
fn check_target(policy: EnvoyPatchPolicy<'_>, merging: Option<Merging<'_>>, report: &mut Report) {
    let at = policy.target_location();
    match (policy.targets().next(), merging) {
        (Some((Gateway::KIND, _)), Some(Merging { proxy, uncertainty })) => error_unless(
            report,
            uncertainty,
            CODE,
            at,
            format!("the patches change nothing: {} has mergeGateways, and they target a Gateway", proxy.title()),
            "target the GatewayClass",
        ),
        (Some((GatewayClass::KIND, _)), None) => report.warn(
            CODE,
            at,
            "patches for a GatewayClass apply only with mergeGateways, which these files don't set for the filter's Gateway",
            "target the Gateway, or validate the EnvoyProxy of its class too",
        ),
        _ => {}
    }
}

/// The listeners that have the filter, each with the reason if that is uncertain.
fn listeners<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
) -> Vec<(Listener<'m>, Option<&'static str>)> {
    let mut found = Vec::new();
    for target in &attachment.targets {
        let (listeners, uncertainty): (Vec<_>, _) = match index.find(target.id) {
            _ if target.is_gateway() => (
                Listener::from_target(index, *target).collect(),
                target.uncertainty,
            ),
            Some(route) => (
                Listener::from_route(index, route.into()),
                target.uncertainty,
            ),
            None => {
                let uncertainty =
                    "the filter's route is not in these files, so it may have other listeners";
                (
                    listeners_of_patch_targets(index, attachment),
                    Some(uncertainty),
                )
            }
        };

        for listener in listeners {
            let restriction = listener
                .restricts_routes()
                .then_some("its allowedRoutes may leave out the filter's route");
            found.push((listener, uncertainty.or(restriction)));
        }
    }

    found
}

/// The listeners of the Gateways that the filter's patch policies target.
fn listeners_of_patch_targets<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
) -> Vec<Listener<'m>> {
    let mut listeners = Vec::new();

    for policy in attachment.patch_policies(index) {
        for (kind, name) in policy.targets() {
            if let Some(target) = index.find((kind, name, policy.namespace())) {
                listeners.extend(Listener::from_gateway(Gateway::from(target)));
            }
        }
    }

    listeners
}
