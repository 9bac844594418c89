//! Checks that the target of a policy or a plugin exists, in the right namespace.

use envoy_mesh::kubernetes::{Index, Resource};

use idempotency_check::Code;
use idempotency_check::Report;
use idempotency_check::did_you_mean;

pub const UNPROTECTED: &str = "requests run unprotected";

/// Reports a target that is missing from the files, or is in another namespace. A policy or a
/// plugin attaches only to a target in its own namespace.
pub fn check_target<'m>(
    index: &Index<'m>,
    resource: Resource<'m>,
    kind: &'m str,
    name: &'m str,
    report: &mut Report,
) {
    if index.find((kind, name, resource.namespace())).is_some() {
        return;
    }
    if let Some(elsewhere) = index.find((kind, name, "")) {
        return report_namespace(resource, elsewhere, report);
    }

    let others = index
        .with_kind(kind)
        .filter(|target| !target.selects_store());
    let mut names = others.map(Resource::name).peekable();
    if names.peek().is_some() {
        report.warn(
            Code::NoTarget,
            resource.targets_location(),
            format!(
                "these files have other resources of the kind {kind}, but not {name}{}: unless it is elsewhere, {UNPROTECTED}",
                did_you_mean(name, names)
            ),
            format!("correct the name, or validate the {kind} too"),
        );
    }
}

pub fn report_namespace(resource: Resource<'_>, target: Resource<'_>, report: &mut Report) {
    let resource_namespace = resource.namespace();
    let namespace = target.namespace();

    report.error(
        Code::Namespace,
        resource.namespace_location(),
        format!(
            "the {} is in {resource_namespace}, and {} in {namespace}: it is attached to nothing",
            resource.kind(),
            target.title()
        ),
        format!(
            "set namespace: {namespace}. If its targets are in several namespaces, give each namespace a copy with \
             only its own targets"
        ),
    );
}
