//! Looks for the Lua filter in the resources of Istio and Envoy Gateway. Any that a set lacks may be in another file.

use std::cmp::Ordering;

use idempotency::config::Config;
use idempotency_manifest::{Filter, Host, Manifest, Node, Placed};

use super::lua::{self, Fault};
use crate::report::Report;
use crate::rules::istio::{Selection, position};

const ELSEWHERE: &str = "it may be in a file that was not given";
const UNKNOWN_PLACE: &str = "the Lua filter for gRPC replays may not be right behind the filter";

/// Also for a filter whose chain is in none of the files.
pub fn fault_in_istio(manifest: &Manifest, filter: &Filter) -> Option<Fault> {
    let mut faults = Vec::new();
    if let Some(own) = manifest.resource_of(filter) {
        let selection = Selection::of(own);
        let near = |kind| manifest.of_kind(kind).filter(|it| !Selection::of(it).is_apart(&selection));
        for extension in near("TrafficExtension").filter(|it| lua::is_in(&it.node)) {
            faults.push(of_extension(extension, own, filter)?);
        }
        for resource in near("EnvoyFilter") {
            for patch in resource.node.list_at(&["spec", "configPatches"]).iter().filter(|it| lua::is_in(it))
            {
                faults.push(of_patch((resource, patch), own, filter)?);
            }
        }
    }
    let missing = || Fault::missing((&filter.path, filter.settings.span())).unless(Some(ELSEWHERE));
    Some(faults.into_iter().max_by_key(|fault| fault.doubt.is_some()).unwrap_or_else(missing))
}

/// `is_behind` is what the `filterOrder` of one Gateway says, and `doubt` why another may apply.
pub fn check_envoy_gateway(
    manifest: &Manifest,
    policy: &Placed,
    (is_behind, doubt): (bool, Option<&str>),
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    lua::check((filter, config), report, |_| {
        let Some(entry) = policy.node.list_at(&["spec", "lua"]).iter().find(|entry| lua::is_in(entry)) else {
            let doubt = match manifest.resources.iter().any(|resource| lua::is_in(&resource.node)) {
                true => "another resource has its code",
                false => ELSEWHERE,
            };
            return Some(Fault::missing((&filter.path, filter.settings.span())).unless(Some(doubt)));
        };
        (!is_behind).then(|| Fault::in_front((&policy.path, entry.span())).unless(doubt))
    });
}

fn of_extension(extension: &Placed, own: &Placed, filter: &Filter) -> Option<Fault> {
    let at = (extension.path.as_str(), extension.node.span_at(&["spec", "priority"]));
    let unknown = |doubt| Some(Fault::new(at, UNKNOWN_PLACE).unless(Some(doubt)));
    if filter.host != Host::Istio {
        return unknown("the two are not loaded in the same way");
    }
    match position(extension).cmp(&position(own)) {
        Ordering::Less => Some(Fault::in_front(at)),
        Ordering::Equal => unknown("the two have the same phase and priority"),
        Ordering::Greater => {
            let setting = Selection::of(extension).lacks(&Selection::of(own))?;
            unknown(&format!("the two differ in {setting}"))
        }
    }
}

fn of_patch((resource, patch): (&Placed, &Node), own: &Placed, filter: &Filter) -> Option<Fault> {
    let at = (resource.path.as_str(), patch.span_at(&["patch", "operation"]));
    let anchor =
        patch.at(&["match", "listener", "filterChain", "filter", "subFilter", "name"]).and_then(Node::text);
    let names_filter = anchor.is_some_and(|anchor| is_name_of(anchor, own, filter));
    match patch.at(&["patch", "operation"]).and_then(Node::text) {
        Some("INSERT_AFTER") if names_filter => None,
        Some("INSERT_BEFORE") if names_filter => Some(Fault::in_front(at)),
        Some("INSERT_FIRST") => Some(Fault::in_front(at)),
        _ => Some(
            Fault::new(at, UNKNOWN_PLACE)
                .unless(Some("it is not inserted with INSERT_AFTER and the filter's name")),
        ),
    }
}

/// Whether Istio gives the filter this name in a chain. That of a `WasmPlugin` has changed with Istio 1.30.
fn is_name_of(anchor: &str, own: &Placed, filter: &Filter) -> bool {
    if filter.host != Host::Istio {
        return anchor == filter.name;
    }
    let (name, namespace) = own.identity();
    let current = anchor.strip_prefix("extensions.istio.io/trafficextension/");
    let named = if own.kind() == "WasmPlugin" {
        let translated = current.and_then(|rest| rest.strip_suffix("~istio-translated-wasmplugin"));
        translated.or_else(|| anchor.strip_prefix("extensions.istio.io/wasmplugin/"))
    } else {
        current
    };
    named
        .and_then(|named| named.split_once('.'))
        .is_some_and(|it| it.1 == name && (namespace.is_empty() || it.0 == namespace))
}
