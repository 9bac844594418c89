//! Lists the fields of Istio's resources that may matter but that no check reads.

use envoy_mesh::istio::Proxies;
use envoy_mesh::istio::known_fields::{LOADER, NETWORKING};
use envoy_mesh::kubernetes::Index;
use idempotency_check::Report;

use crate::shared::unread::{
    list_foreign_api, list_unchecked, list_unchecked_settings, list_unknown_fields,
};

const DOMAIN: &str = "istio.io";

/// Lists those of the resources that all filters share.
pub fn check_shared(index: &Index<'_>, report: &mut Report) {
    list_unchecked_settings(index, NETWORKING, DOMAIN, "no kind", report);
}

/// Lists those of one filter's resource and workloads.
pub fn check(proxies: &Proxies<'_, '_>, report: &mut Report) {
    let loader = proxies.resource;
    list_unknown_fields(*loader, LOADER, report);
    list_foreign_api(*loader, DOMAIN, report);
    if loader.has_revision() {
        list_unchecked(*loader, "the label istio.io/rev", report);
    }

    for workload in &proxies.workloads {
        for name in workload.interception_annotations() {
            list_unchecked(workload.resource, name, report);
        }
        if workload.has_host_network() {
            list_unchecked(workload.resource, "hostNetwork", report);
        }
    }
}
