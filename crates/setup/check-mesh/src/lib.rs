//! Runs the checks for Istio or Envoy Gateway on each resource that loads a filter.
//!
//! `docs/dev/control-planes.md` has the behaviour of the control planes, and its sources. A check
//! is silent if the set lacks another resource that it needs, and `unread` names the fields that no
//! check reads.

use envoy_mesh::entries::RouteEntry;
use envoy_mesh::gateway::Attachment;
use envoy_mesh::istio::{Extension, Proxies};
use envoy_mesh::kubernetes::Index;
use envoy_mesh::nearby::NearbyRoutes;
use envoy_mesh::target_proxies::TargetProxies;
use envoy_yaml::{Filter, Host, Manifest};
mod envoy_gateway;
mod istio;
mod shared;

use idempotency::config::Config;

use crate::shared::bypass::{self, Protection};
use crate::shared::{rewrites, route_tables};
use idempotency_check::Report;

/// Runs the checks of Istio or Envoy Gateway for each filter that is not in one of Envoy's chains.
/// If the control plane is unknown, only the routes are checked.
pub fn check(manifest: &Manifest, loaded: &[(&Filter, Config)], report: &mut Report) {
    envoy_gateway::check_patch_names(manifest, report);
    istio::check_waypoint_context(manifest, report);

    let index = Index::new(manifest);
    istio::check_instances(&index, report);

    let in_mesh = || loaded.iter().filter(|(filter, _)| filter.chain.is_none());
    let entries = RouteEntry::all(&index);
    let nearby = NearbyRoutes::new(&entries, in_mesh().map(|(_, config)| config));

    let mut on_istio = Vec::new();
    let mut on_envoy_gateway = Vec::new();
    for ((filter, config), roots) in in_mesh().zip(nearby.roots()) {
        let loader = index.loader(filter);
        if let Some(extension) = loader.and_then(|loader| Extension::from_loader(filter, loader)) {
            istio::check_filter(&index, roots, extension, filter, config, report);
            on_istio.push((filter, config, roots, Proxies::new(&index, extension)));
        } else if filter.host == Host::EnvoyGateway
            && let Some(policy) = loader
        {
            envoy_gateway::check_filter(&index, roots, policy.into(), filter, config, report);
            on_envoy_gateway.push((
                filter,
                config,
                roots,
                Attachment::new(&index, policy.into()),
            ));
        } else {
            shared::routes::check(&index, roots, &TargetProxies::Unknown, config, report);
        }
    }

    if !on_istio.is_empty() {
        istio::list_unread_fields(&index, report);
    }
    if !on_envoy_gateway.is_empty() {
        envoy_gateway::list_unread_fields(&index, report);
    }

    // One filter may protect a route that leads around another, so these checks need them all.
    let mut protections = Vec::new();
    for (filter, config, roots, proxies) in &on_istio {
        let target_proxies = TargetProxies::Istio(proxies);
        protections.push(Protection::new(roots, filter, config, target_proxies));
    }
    for (filter, config, roots, attachment) in &on_envoy_gateway {
        let target_proxies = TargetProxies::EnvoyGateway(attachment);
        protections.push(Protection::new(roots, filter, config, target_proxies));
    }

    let rewriting = rewrites::find_all(&index, &entries);
    for protection in &protections {
        bypass::check(&index, protection, &protections, report);
        rewrites::check(&index, &rewriting, protection, &protections, report);
        route_tables::check(
            &index,
            protection.roots,
            &protection.target_proxies,
            protection.config,
            report,
        );
    }
}
