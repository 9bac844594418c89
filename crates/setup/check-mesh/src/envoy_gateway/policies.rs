//! Checks that Envoy Gateway applies the filter's policy, and that this policy switches off no
//! other.

use envoy_mesh::gateway::{
    Attachment, EnvoyExtensionPolicy, ExtensionList, Level, Neighbour, Target,
};
use envoy_mesh::kubernetes::Index;
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_yaml::Filter;
use idempotency::config::Config;
use idempotency_check::Code;
use idempotency_check::Report;

use crate::shared::matches::target_overlap;
use crate::shared::severity::error_unless;
use crate::shared::targets::check_target;

const CODE: Code = Code::PolicyConflict;

type OtherPolicy<'m> = Neighbour<'m, EnvoyExtensionPolicy<'m>>;

/// Checks the targets and the status of the filter's policy, and its conflicts with other policies.
pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let policy = attachment.policy;
    check_targets(index, attachment, report);
    check_status(policy, report);

    let rules = RuleSet::new(config);
    let list = ExtensionList::from_filter(filter);
    for neighbor in attachment.neighbours::<EnvoyExtensionPolicy>(index) {
        match neighbor.level {
            Level::Same => report_same_target(policy, &neighbor, report),
            Level::Wider => check_wider(attachment, &neighbor, report),
            Level::Narrower => check_narrower(index, &neighbor, &rules, list, report),
        }
    }
}

/// Reports a more specific policy that replaces the filter's on covered routes. One that merges and
/// lacks the filter's `list` replaces nothing.
fn check_narrower<'m>(
    index: &Index<'m>,
    neighbor: &OtherPolicy<'m>,
    rules: &RuleSet<'_>,
    list: ExtensionList,
    report: &mut Report,
) {
    if index.has_filter(**neighbor.policy) || !neighbor.policy.displaces(list, neighbor.target) {
        return;
    }

    let overlap = target_overlap(index, rules, neighbor.target);
    let uncertainty = match &overlap {
        Overlap::No => return,
        Overlap::Maybe(why) => Some(why.as_str()),
        Overlap::Yes => neighbor.uncertainty,
    };

    let (kind, name, _) = neighbor.target.id;
    error_unless(
        report,
        uncertainty,
        CODE,
        neighbor.policy.targets_location(),
        format!(
            "on the {kind} {name}, {} is more specific and replaces the filter's: there, requests run unprotected",
            neighbor.policy.title()
        ),
        format!(
            "add the filter's entries of {} to that policy, behind any that authenticate",
            list.field()
        ),
    );
}

/// Reports the targets and sections that the filter's policy and its patch policies name, and that
/// the files lack.
fn check_targets<'m>(index: &Index<'m>, attachment: &Attachment<'m>, report: &mut Report) {
    let policy = attachment.policy;
    for (kind, name) in policy.targets() {
        check_target(index, **policy, kind, name, report);
    }
    for target in attachment
        .targets
        .iter()
        .filter(|target| target.uncertainty.is_none())
    {
        check_section(index, policy, *target, report);
    }
    for patch in attachment.patch_policies(index) {
        for (kind, name) in patch.targets() {
            check_target(index, *patch, kind, name, report);
        }
    }

    let mut kinds = policy
        .target_selectors()
        .filter_map(|selector| selector.kind());
    if attachment.targets.is_empty()
        && let Some(kind) = kinds.find(|kind| index.with_kind(kind).next().is_some())
    {
        report.warn(
            Code::NoTarget,
            policy.target_selectors_location(),
            format!("targetSelectors match no {kind} of these files: unless one is elsewhere, requests run unprotected"),
            "correct the labels, or the policy's namespace",
        );
    }
}

/// Reports a `sectionName` that the target doesn't have.
fn check_section<'m>(
    index: &Index<'m>,
    policy: EnvoyExtensionPolicy<'_>,
    target: Target<'m>,
    report: &mut Report,
) {
    let Some((resource, section)) = index.find(target.id).zip(target.section) else {
        return;
    };

    let sections = target.sections_in(resource);
    if !sections.is_empty() && !sections.contains(&Some(section)) {
        report.error(
            Code::NotInserted,
            policy.targets_location(),
            format!(
                "{} has no section {section}: there, requests run unprotected",
                resource.title()
            ),
            "correct sectionName, or remove it",
        );
    }
}

/// Reports the rejections in a policy's status, which the output of `kubectl get` includes.
fn check_status(policy: EnvoyExtensionPolicy<'_>, report: &mut Report) {
    for rejection in policy.rejections() {
        let reason = rejection.reason.unwrap_or("no reason");
        let message = format!(
            "Envoy Gateway has not accepted the policy ({reason}), so the filter doesn't run"
        );
        report.error(
            Code::NotInserted,
            rejection.location,
            message,
            "read the message of this condition",
        );
    }
}

/// Reports another policy with the same target. Envoy Gateway applies only the older of the two.
fn report_same_target(
    policy: EnvoyExtensionPolicy<'_>,
    neighbor: &OtherPolicy<'_>,
    report: &mut Report,
) {
    const ADVICE: &str = "merge the two policies into one, with the filter's entries last";
    let (kind, name, _) = neighbor.target.id;
    let both = format!(
        "{} targets the {kind} {name} too, and only the older policy applies",
        neighbor.policy.title()
    );
    let at = policy.targets_location();
    let unprotected = format!("{both}: requests run unprotected");

    match policy.seniority().zip(neighbor.policy.seniority()) {
        Some((created, neighbor_created)) if created < neighbor_created => {
            report.warn(CODE, at, format!("{both}: that one has no effect"), ADVICE)
        }
        Some(_) => error_unless(report, neighbor.uncertainty, CODE, at, unprotected, ADVICE),
        // Without both creation times, this is always a warning that gives the reason for doubt.
        None => error_unless(
            report,
            Some("these files don't show which is older"),
            CODE,
            at,
            unprotected,
            ADVICE,
        ),
    }
}

/// Reports the extensions of a less specific policy that the filter's policy switches off. With
/// `mergeType`, a route's policy replaces only the lists that it has.
fn check_wider(attachment: &Attachment<'_>, neighbor: &OtherPolicy<'_>, report: &mut Report) {
    let policy = attachment.policy;
    let merges = policy.merges() && neighbor.target.is_gateway();

    for list in ExtensionList::ALL {
        if merges && !policy.has_list(list) {
            continue;
        }

        let is_repeated = |entry| policy.entries(list).any(|copy| copy.repeats(entry));
        if neighbor.policy.entries(list).all(is_repeated) {
            continue;
        }

        let field = list.field();
        let advice = if policy.has_list(list) {
            format!("copy those entries to the front of {field}")
        } else {
            "set mergeType: JSONMerge (Envoy Gateway 1.9), or copy those entries".to_owned()
        };
        let message = format!(
            "on its targets, this policy switches off the extensions in {field} of {}",
            neighbor.policy.title()
        );
        error_unless(
            report,
            neighbor.uncertainty,
            CODE,
            policy.list_location(list),
            message,
            advice,
        );
    }
}
