//! Names what may matter in Istio's resources, and no check reads.

use crate::model::istio::Proxies;
use crate::model::istio::known_fields::{LOADER, NETWORKING};
use crate::model::kubernetes::Index;
use crate::report::Report;
use crate::rules::mesh::unread::{note, note_all, note_api, note_fields};

const DOMAIN: &str = "istio.io";

pub fn check(index: &Index<'_>, proxies: &Proxies<'_, '_>, report: &mut Report) {
    let loader = proxies.resource;
    note_all(index, NETWORKING, DOMAIN, "no kind", report);
    note_fields(*loader, LOADER, report);
    note_api(*loader, DOMAIN, report);
    if loader.has_revision() {
        note(*loader, "the label istio.io/rev", report);
    }

    for workload in &proxies.workloads {
        for name in workload.interception_annotations() {
            note(workload.resource, name, report);
        }
        if workload.has_host_network() {
            note(workload.resource, "hostNetwork", report);
        }
    }
}
