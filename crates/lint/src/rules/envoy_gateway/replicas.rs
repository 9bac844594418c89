//! Finds the embedded store on Gateways that have several pods.

use idempotency::config::Config;
use idempotency_manifest::Filter;

use crate::model::gateway::{Attachment, EnvoyProxy, ProxySettings};
use crate::model::kubernetes::Index;
use crate::report::Report;
use crate::rules::mesh::replicas::{self, SeveralPods};

pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    settings: &[ProxySettings<'m>],
    own: (&Filter, &Config),
    report: &mut Report,
) {
    let workloads: Vec<_> = index
        .workloads
        .iter()
        .filter(|it| attachment.has_workload(it))
        .collect();
    let found = settings
        .iter()
        .filter_map(several_pods)
        .chain(SeveralPods::from_workloads(index, &workloads));
    replicas::check(SeveralPods::most_certain(found), own, report);
}

fn several_pods(settings: &ProxySettings<'_>) -> Option<SeveralPods> {
    let several = (settings
        .find(EnvoyProxy::autoscaler)
        .and_then(SeveralPods::from_autoscaler))
    .or_else(|| {
        Some(SeveralPods::on_each_node(
            settings.find(EnvoyProxy::daemon_set)?.resource,
        ))
    })
    .or_else(|| SeveralPods::from_replicas(settings.find(EnvoyProxy::deployment)?))?;
    Some(several.or_doubt(settings.doubt))
}
