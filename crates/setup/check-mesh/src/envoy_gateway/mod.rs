//! Checks that Envoy Gateway applies the filter's policy, with the settings that the filter needs.
//!
//! For an `EnvoyExtensionPolicy` on a Gateway, for example, `policies` looks for a policy on a
//! route that replaces it, `patches` for a listener that the `EnvoyPatchPolicy` misses, and
//! `envoy_proxy` for authentication behind the filter.

mod detached;
mod envoy_proxy;
mod jwt;
mod patch_names;
mod patches;
mod policies;
mod replicas;
mod unread;

use std::time::Duration;

use envoy_mesh::gateway::{Attachment, EnvoyExtensionPolicy, ProxySettings};
use envoy_mesh::kubernetes::Index;
use envoy_mesh::nearby::Roots;
use envoy_mesh::target_proxies::TargetProxies;
use envoy_yaml::Filter;
use idempotency::config::Config;
use idempotency_check::Report;
use idempotency_check::rules::envoy::hidden_metrics;
use idempotency_check::rules::grpc;

pub use self::patch_names::check as check_patch_names;
pub use self::unread::check_shared as list_unread_fields;
use crate::shared::{drain, hosts, routes};

/// A gateway routes by the host, unlike a sidecar.
const ACCEPTS_ANY_HOST: bool = false;

const DRAIN: drain::Texts = drain::Texts {
    default: "Envoy Gateway stops Envoy 60 s after the drain begins",
    setting: "shutdown.drainTimeout of the EnvoyProxy",
};

/// Runs all checks for a filter that an `EnvoyExtensionPolicy` loads.
pub fn check_filter<'m>(
    index: &Index<'m>,
    roots: &Roots<'_, 'm>,
    policy: EnvoyExtensionPolicy<'m>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let attachment = Attachment::new(index, policy);
    let settings = ProxySettings::from_attachment(index, &attachment);

    policies::check(index, &attachment, filter, config, report);
    patches::check(index, &attachment, report);
    unread::check(policy, report);
    hosts::check(filter, config, ACCEPTS_ANY_HOST, report);
    jwt::check(index, &attachment, filter, config, report);
    envoy_proxy::check(index, &attachment, &settings, filter, config, report);
    detached::check(index, &attachment, &settings, config, report);
    for settings in &settings {
        grpc::check_envoy_gateway(index.manifest, policy, settings, filter, config, report);

        if let Some((kept, at)) = settings.proxies.iter().find_map(|proxy| proxy.kept_stats()) {
            hidden_metrics::check_setting("telemetry.metrics.matches", at, &kept, filter, report);
        }
    }
    replicas::check(index, &attachment, &settings, filter, config, report);

    let longest = routes::check(
        index,
        roots,
        &TargetProxies::EnvoyGateway(&attachment),
        config,
        report,
    );
    let drain = shortest_drain(&settings);
    drain::check(drain, longest, &DRAIN, filter, config, report);
}

/// The shortest drain time of the Gateways. `None` if one of them sets none.
fn shortest_drain(gateways: &[ProxySettings<'_>]) -> Option<Duration> {
    let mut timeouts = Vec::new();
    for settings in gateways {
        timeouts.push(settings.drain_timeout()?);
    }

    timeouts.into_iter().min()
}
