//! Compares the resource that loads a filter with the other resources of the set, and with what its control plane does.
//!
//! `docs/dev/control-planes.md` has that behaviour and its sources. A check is silent if the set lacks the neighbour that it needs,
//! and `unread` names the fields that no check reads.

pub mod drain;
pub mod hosts;
pub mod index;
pub mod jwt;
pub mod names;
pub mod reach;
pub mod replicas;
pub mod retries;
pub mod routes;
pub mod unread;
pub mod verdict;
pub mod workload;

use idempotency::config::Config;
use idempotency_manifest::{Filter, Host, Manifest, Placed};

use self::index::Index;
use self::reach::Reach;
use super::envoy_gateway::attachment::Attachment;
use super::envoy_gateway::envoy_proxy::Settings;
use super::grpc;
use super::istio::proxies::Proxies;
use crate::report::Report;
use crate::rules::envoy_gateway::{envoy_proxy, patches, policies};
use crate::rules::istio::{selection, waypoint};

pub fn check(manifest: &Manifest, loaded: &[(&Filter, Config)], report: &mut Report) {
    let index = Index::new(manifest);
    for instance in manifest.filters.iter().chain(&manifest.readers) {
        if let Some(resource) = index.resource_of(instance).filter(|it| is_of_istio(instance, it)) {
            selection::check_mode(instance, &Proxies::of(&index, resource), report);
        }
    }
    for (filter, config) in loaded.iter().filter(|(filter, _)| filter.chain.is_none()) {
        let own = (*filter, config);
        match index.resource_of(filter) {
            Some(resource) if is_of_istio(filter, resource) => check_istio(&index, resource, own, report),
            Some(policy) if filter.host == Host::EnvoyGateway => {
                check_envoy_gateway(&index, policy, own, report);
            }
            Some(_) | None => {
                routes::check(&index, &Reach::Unknown, config, report);
            }
        }
    }
}

fn is_of_istio(instance: &Filter, resource: &Placed) -> bool {
    instance.host == Host::Istio || resource.kind() == "EnvoyFilter"
}

fn check_istio<'m>(index: &Index<'m>, resource: &'m Placed, own: (&Filter, &Config), report: &mut Report) {
    let proxies = Proxies::of(index, resource);
    selection::check(index, &proxies, report);
    unread::note_istio(index, &proxies, report);
    waypoint::check(index, &proxies, own, report);
    hosts::check(own, proxies.accepts_any_host(), report);
    jwt::check_istio(index, &proxies, own, report);
    replicas::check_istio(index, &proxies, own, report);
    let longest = routes::check(index, &Reach::Istio(&proxies), own.1, report);
    drain::check_istio(index, &proxies, longest, own, report);
}

fn check_envoy_gateway<'m>(
    index: &Index<'m>,
    policy: &'m Placed,
    own: (&Filter, &Config),
    report: &mut Report,
) {
    let attachment = Attachment::of(index, policy);
    let settings = Settings::of(index, &attachment);
    policies::check(index, &attachment, own, report);
    patches::check(index, &attachment, report);
    unread::note_envoy_gateway(index, policy, report);
    hosts::check(own, false, report);
    jwt::check_envoy_gateway(index, &attachment, own, report);
    envoy_proxy::check(index, &attachment, &settings, own, report);
    for settings in &settings {
        grpc::check_envoy_gateway(
            index.manifest,
            policy,
            (settings.puts_lua_behind(), settings.doubt),
            own,
            report,
        );
    }
    replicas::check_envoy_gateway(index, &attachment, &settings, own, report);
    let longest = routes::check(index, &Reach::EnvoyGateway(&attachment), own.1, report);
    drain::check_envoy_gateway(&settings, longest, own, report);
}
