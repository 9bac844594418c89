//! Checks that the patches of an `EnvoyPatchPolicy` reach each listener of the filter.

use std::collections::{BTreeMap, BTreeSet};

use idempotency_manifest::{Node, Placed, namespace, operations};

use super::attachment::Attachment;
use super::envoy_proxy::Merging;
use super::listeners::Listener;
use crate::codes::Code;
use crate::report::Report;
use crate::rules::envoy::buffers::{BUFFER, WINDOW};
use crate::rules::mesh::index::Index;
use crate::rules::mesh::verdict::{at, judge, title};

const CODE: Code = Code::PatchTarget;

/// The policies that patch a filter of the attached one.
pub fn of_filter<'m>(index: &Index<'m>, attachment: &Attachment<'m>) -> Vec<&'m Placed> {
    let patches = |policy: &&Placed| operations(policy).any(|it| names_filter(it, attachment));
    index.of_kind("EnvoyPatchPolicy").filter(patches).collect()
}

fn names_filter(operation: &Node, attachment: &Attachment<'_>) -> bool {
    let name = format!("/{}/wasm/", attachment.policy.identity().0);
    operation.text_of("jsonPath").is_some_and(|path| path.contains(&name))
}

pub fn check<'m>(index: &Index<'m>, attachment: &Attachment<'m>, report: &mut Report) {
    let policies = of_filter(index, attachment);
    if policies.is_empty() {
        return;
    }
    let listeners = listeners(index, attachment);
    if listeners.is_empty() {
        report.unchecked("the listeners that patches name");
    }
    let merging = Merging::of_all(index, attachment);
    for policy in &policies {
        check_target(policy, merging, report);
    }
    if merging.is_some() {
        return report.unchecked("the listeners of merged Gateways");
    }
    let limits =
        if index.of_kind("ClientTrafficPolicy").next().is_none() { &[BUFFER, WINDOW][..] } else { &[] };
    // By what they change, the names of the patched listeners.
    let mut patched = BTreeMap::<_, BTreeSet<&str>>::new();
    for policy in &policies {
        for entry in policy.node.list_at(&["spec", "jsonPatches"]) {
            let Some((operation, name)) = entry.get("operation").zip(entry.text_of("name")) else { continue };
            let path = operation.text_of("path").unwrap_or_default();
            if names_filter(operation, attachment) || limits.iter().any(|it| path.ends_with(it)) {
                patched.entry((path, operation.text_of("jsonPath"))).or_default().insert(name);
            }
        }
    }
    for (listener, doubt) in listeners {
        let names = envoys_names(listener);
        let lacking =
            patched.iter().filter(|(_, known)| !names.iter().any(|name| known.contains(name.as_str())));
        let lacking: BTreeSet<&str> = lacking.map(|((path, _), _)| path.trim_start_matches('/')).collect();
        if !lacking.is_empty() {
            let [name, by_port] = names;
            judge(
                report,
                doubt,
                CODE,
                (&listener.gateway.path, listener.node.span()),
                format!(
                    "the listener {} of {} has the filter, and no patch sets its {}: covered requests may be refused there",
                    listener.name(),
                    title(listener.gateway),
                    Vec::from_iter(lacking).join(", ")
                ),
                format!("repeat the patches with name: {name}, or {by_port} with XDSNameSchemeV2"),
            );
        }
    }
}

/// Envoy Gateway takes patches either for a Gateway or, if it merges those, for their class.
fn check_target(policy: &Placed, merging: Option<Merging<'_>>, report: &mut Report) {
    let here = at(policy, &["spec", "targetRef"]);
    match (policy.targets().next(), merging) {
        (Some(("Gateway", _)), Some(Merging { proxy, doubt })) => judge(
            report,
            doubt,
            CODE,
            here,
            format!("the patches change nothing: {} has mergeGateways, and they target a Gateway", title(proxy)),
            "target the GatewayClass",
        ),
        (Some(("GatewayClass", _)), None) => report.warn(
            CODE,
            here,
            "patches for a GatewayClass apply only with mergeGateways, which these files don't set for the filter's Gateway",
            "target the Gateway, or validate the EnvoyProxy of its class too",
        ),
        _ => {}
    }
}

/// The listeners that have the filter, each with a doubt about that.
fn listeners<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
) -> Vec<(Listener<'m>, Option<&'static str>)> {
    let mut found = Vec::new();
    for target in &attachment.targets {
        let (listeners, doubt): (Vec<_>, _) = match index.find(target.id) {
            _ if target.id.0 == "Gateway" => (Listener::of_target(index, *target).collect(), target.doubt),
            Some(route) => (Listener::of_route(index, route), target.doubt),
            None => {
                let named = of_filter(index, attachment).into_iter().flat_map(|policy| {
                    policy.targets().filter_map(|(kind, name)| index.find((kind, name, policy.identity().1)))
                });
                let doubt = "the filter's route is not in these files, so it may have other listeners";
                (named.flat_map(Listener::all).collect(), Some(doubt))
            }
        };
        found.extend(listeners.into_iter().map(|it| {
            let may_refuse = it.node.get("allowedRoutes").is_some_and(|allowed| {
                allowed.get("kinds").is_some() || allowed.at(&["namespaces", "selector"]).is_some()
            });
            (it, doubt.or(may_refuse.then_some("its allowedRoutes may leave out the filter's route")))
        }));
    }
    found
}

/// Listeners on one port share one of Envoy, which has the name of the first, or that of the port.
fn envoys_names(listener: Listener<'_>) -> [String; 2] {
    let Listener { gateway, .. } = listener;
    let first = Listener::all(gateway).find(|it| it.port() == listener.port()).unwrap_or(listener);
    [
        format!("{}/{}/{}", namespace(gateway), gateway.identity().0, first.name()),
        format!("tcp-{}", listener.port().unwrap_or_default()),
    ]
}
