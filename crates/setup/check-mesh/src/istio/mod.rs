//! Checks that Istio puts the filter where the requests are. Istio silently accepts a resource that
//! has no effect.
//!
//! For a `WasmPlugin` with a selector and `mode: SERVER`, for example, `selectors` asks whether any
//! pod has those labels, `sidecars` whether those pods have a proxy, and `listeners` whether that
//! proxy has a listener of this mode.

mod detached;
mod jwt;
mod listeners;
mod ports;
mod replicas;
mod selectors;
mod sidecars;
mod targets;
mod unread;
mod waypoint;

use envoy_mesh::istio::{Extension, Proxies};
use envoy_mesh::kubernetes::Index;
use envoy_mesh::nearby::Roots;
use envoy_mesh::target_proxies::TargetProxies;
use envoy_yaml::Filter;
use idempotency::config::Config;
use idempotency_check::Report;

pub use self::listeners::check_waypoint_context;
pub use self::unread::check_shared as list_unread_fields;
use crate::shared::{drain, hosts, routes};

const DRAIN: drain::Texts = drain::Texts {
    default: "Istio stops Envoy 5 s after the drain begins",
    setting: "terminationDrainDuration in the pods' annotation proxy.istio.io/config",
};

/// Checks that each filter and reader matches a listener, even if its configuration has errors.
pub fn check_instances(index: &Index<'_>, report: &mut Report) {
    for instance in index.manifest.filters.iter().chain(&index.manifest.readers) {
        if let Some(loader) = index.loader(instance)
            && let Some(resource) = Extension::from_loader(instance, loader)
        {
            listeners::check(instance, &Proxies::new(index, resource), report);
        }
    }
}

/// Runs the checks for a filter with a valid configuration that an Istio resource loads.
pub fn check_filter<'m>(
    index: &Index<'m>,
    roots: &Roots<'_, 'm>,
    resource: Extension<'m>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let proxies = Proxies::new(index, resource);
    if proxies.selection.targets.is_empty() {
        selectors::check(index, &proxies, report);
        sidecars::check(index, &proxies, report);
    } else {
        targets::check(index, resource, report);
    }

    unread::check(&proxies, report);
    waypoint::check(index, &proxies, filter, config, report);
    hosts::check(filter, config, proxies.accepts_any_host(), report);
    detached::check(index, &proxies, config, report);
    jwt::check(index, &proxies, filter, config, report);
    replicas::check(index, &proxies, filter, config, report);

    let longest = routes::check(
        index,
        roots,
        &TargetProxies::Istio(&proxies),
        config,
        report,
    );
    drain::check(
        proxies.drain_time(index),
        longest,
        &DRAIN,
        filter,
        config,
        report,
    );
}
