//! Finds the embedded store on Gateways that have several pods.

use envoy_mesh::gateway::{Attachment, EnvoyProxy, ProxySettings};
use envoy_mesh::kubernetes::Index;
use envoy_yaml::Filter;
use idempotency::config::Config;
use idempotency_check::Report;

use crate::shared::replicas::{self, SeveralPods};

pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    settings: &[ProxySettings<'m>],
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let workloads: Vec<_> = index
        .workloads
        .iter()
        .filter(|workload| attachment.has_workload(workload))
        .collect();
    let found = settings
        .iter()
        .filter_map(several_pods)
        .chain(SeveralPods::from_workloads(index, &workloads));

    replicas::check(SeveralPods::most_certain(found), filter, config, report);
}

/// Finds the autoscaler, `DaemonSet` or replica count by which an `EnvoyProxy` has several pods.
fn several_pods(settings: &ProxySettings<'_>) -> Option<SeveralPods> {
    let autoscaler = settings.find(EnvoyProxy::autoscaler);
    let several = if let Some(several) = autoscaler.and_then(SeveralPods::from_autoscaler) {
        several
    } else if let Some(daemon_set) = settings.find(EnvoyProxy::daemon_set) {
        SeveralPods::on_each_node(daemon_set.resource)
    } else {
        SeveralPods::from_replicas(settings.find(EnvoyProxy::deployment)?)?
    };

    Some(several.or_uncertain(settings.uncertainty))
}
