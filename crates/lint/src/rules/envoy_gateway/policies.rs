//! Checks that Envoy Gateway applies the filter's policy, and that this policy switches off no other.

use idempotency::config::Config;
use idempotency_manifest::{Filter, Node, Placed};

use super::attachment::{Attachment, Level, Neighbour, Target};
use super::patches;
use crate::codes::Code;
use crate::paths::overlap::{Overlap, RuleSet};
use crate::report::Report;
use crate::rules::istio::selection::check_target;
use crate::rules::mesh::index::Index;
use crate::rules::mesh::routes::overlap_of_target;
use crate::rules::mesh::verdict::{at, judge, title};

const CODE: Code = Code::PolicyConflict;
const LISTS: [&str; 4] = ["wasm", "dynamicModule", "extProc", "lua"];

pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    let own = attachment.policy;
    check_targets(index, attachment, report);
    check_status(own, report);
    let (rules, list) = (RuleSet::new(config), if filter.is_native { "dynamicModule" } else { "wasm" });
    for other in attachment.neighbours(index, "EnvoyExtensionPolicy") {
        match other.level {
            Level::Same => report_equal(own, &other, report),
            Level::Wider => check_wider(attachment, &other, report),
            Level::Narrower => {
                let merges = other.target.id.0 != "Gateway" && has(other.policy, "mergeType");
                if index.has_filter(other.policy) || (merges && !has(other.policy, list)) {
                    continue;
                }
                let overlap = overlap_of_target(index, &rules, other.target);
                let doubt = match &overlap {
                    Overlap::No => continue,
                    Overlap::Maybe(why) => Some(why.as_str()),
                    Overlap::Yes => other.doubt,
                };
                let (kind, name, _) = other.target.id;
                judge(
                    report,
                    doubt,
                    CODE,
                    at(other.policy, &["spec", "targetRefs"]),
                    format!(
                        "on the {kind} {name}, {} is more specific and replaces the filter's: there, requests run unprotected",
                        title(other.policy)
                    ),
                    format!("add the filter's entries of {list} to that policy"),
                );
            }
        }
    }
}

fn check_targets<'m>(index: &Index<'m>, attachment: &Attachment<'m>, report: &mut Report) {
    let own = attachment.policy;
    own.targets().for_each(|target| check_target(index, own, target, report));
    for target in attachment.targets.iter().filter(|it| it.doubt.is_none()) {
        check_section(index, own, *target, report);
    }
    for patch in patches::of_filter(index, attachment) {
        patch.targets().for_each(|target| check_target(index, patch, target, report));
    }
    let mut kinds = own.node.list_at(&["spec", "targetSelectors"]).iter().filter_map(|it| it.text_of("kind"));
    if let Some(kind) =
        kinds.find(|kind| attachment.targets.is_empty() && index.of_kind(kind).next().is_some())
    {
        report.warn(
            Code::NoTarget,
            at(own, &["spec", "targetSelectors"]),
            format!("targetSelectors match no {kind} of these files: unless one is elsewhere, requests run unprotected"),
            "correct the labels, or the policy's namespace",
        );
    }
}

fn check_section<'m>(index: &Index<'m>, own: &Placed, target: Target<'m>, report: &mut Report) {
    let Some((resource, section)) = index.find(target.id).zip(target.section) else { return };
    let parts =
        resource.node.list_at(&["spec", if target.id.0 == "Gateway" { "listeners" } else { "rules" }]);
    if !parts.is_empty() && parts.iter().all(|part| part.text_of("name") != Some(section)) {
        report.error(
            Code::NotInserted,
            at(own, &["spec", "targetRefs"]),
            format!("{} has no section {section}: there, requests run unprotected", title(resource)),
            "correct sectionName, or remove it",
        );
    }
}

/// A policy from `kubectl get` has the verdict of Envoy Gateway.
fn check_status(policy: &Placed, report: &mut Report) {
    let ancestors = policy.node.list_at(&["status", "ancestors"]).iter();
    for condition in ancestors.flat_map(|ancestor| ancestor.list("conditions")) {
        if (condition.text_of("type"), condition.text_of("status")) == (Some("Accepted"), Some("False")) {
            let reason = condition.text_of("reason").unwrap_or("no reason");
            let message =
                format!("Envoy Gateway has not accepted the policy ({reason}), so the filter doesn't run");
            report.error(
                Code::NotInserted,
                (&policy.path, condition.span()),
                message,
                "read the message of this condition",
            );
        }
    }
}

fn report_equal(own: &Placed, other: &Neighbour<'_>, report: &mut Report) {
    const ADVICE: &str = "merge the two policies into one, with the filter's entries last";
    let (kind, name, _) = other.target.id;
    let both =
        format!("{} targets the {kind} {name} too, and only the older policy applies", title(other.policy));
    let here = at(own, &["spec", "targetRefs"]);
    let unprotected = format!("{both}: requests run unprotected");
    match age(own).zip(age(other.policy)) {
        Some((own, others)) if own < others => {
            report.warn(CODE, here, format!("{both}: that one has no effect"), ADVICE)
        }
        Some(_) => judge(report, other.doubt, CODE, here, unprotected, ADVICE),
        None => judge(report, Some("these files don't show which is older"), CODE, here, unprotected, ADVICE),
    }
}

/// Envoy Gateway's order among policies. Kubernetes writes times in UTC, so their texts compare.
fn age(policy: &Placed) -> Option<(&str, &str, &str)> {
    let (name, namespace) = policy.identity();
    Some((policy.node.at(&["metadata", "creationTimestamp"])?.text()?, namespace, name))
}

/// With `mergeType`, a route's policy replaces only the lists that it has.
fn check_wider(attachment: &Attachment<'_>, other: &Neighbour<'_>, report: &mut Report) {
    let own = attachment.policy;
    let merges = has(own, "mergeType") && other.target.id.0 == "Gateway";
    for list in LISTS.into_iter().filter(|list| has(own, list) || !merges) {
        let is_copied = |entry: &Node| {
            own.node.list_at(&["spec", list]).iter().any(|it| match entry.text_of("name") {
                Some(name) => it.text_of("name") == Some(name),
                None => it.to_json() == entry.to_json(),
            })
        };
        if !other.policy.node.list_at(&["spec", list]).iter().all(is_copied) {
            let advice = if has(own, list) {
                format!("copy those entries to the front of {list}")
            } else {
                "set mergeType: JSONMerge (Envoy Gateway 1.9), or copy those entries".to_owned()
            };
            let message = format!(
                "on its targets, this policy switches off the extensions in {list} of {}",
                title(other.policy)
            );
            judge(report, other.doubt, CODE, at(own, &["spec", list]), message, advice);
        }
    }
}

fn has(policy: &Placed, setting: &str) -> bool {
    policy.node.at(&["spec", setting]).is_some_and(|it| !it.is_null())
}
