//! Finds the embedded store on proxies of Istio that have several pods.

use envoy_mesh::istio::{DestinationRule, Proxies, Proxy};
use envoy_mesh::kubernetes::Index;
use envoy_yaml::Filter;
use idempotency::config::Config;
use idempotency_check::Report;

use crate::shared::replicas::{self, SeveralPods};

pub fn check<'m>(
    index: &Index<'m>,
    proxies: &Proxies<'_, 'm>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let uncertainty = if proxies.selects_all_pods() {
        Some("the resource selects every pod, and these may get no covered requests")
    } else if proxies.kind == Proxy::Sidecar
        && index.all().any(DestinationRule::has_consistent_hash)
    {
        Some(
            "consistentHash of a DestinationRule may keep a retry on its pod, until the pods change",
        )
    } else {
        None
    };

    let several = SeveralPods::from_workloads(index, &proxies.workloads);
    replicas::check(
        several.map(|several| several.or_uncertain(uncertainty)),
        filter,
        config,
        report,
    );
}
