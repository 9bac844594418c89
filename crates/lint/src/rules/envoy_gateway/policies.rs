//! Checks that Envoy Gateway applies the filter's policy, and that this policy switches off no other.

use idempotency::config::Config;
use idempotency_manifest::Filter;

use crate::codes::Code;
use crate::model::gateway::{
    Attachment, EnvoyExtensionPolicy, ExtensionList, Level, Neighbour, Target,
};
use crate::model::kubernetes::Index;
use crate::paths::overlap::{Overlap, RuleSet};
use crate::report::Report;
use crate::rules::mesh::matches::target_overlap;
use crate::rules::mesh::targets::check_target;
use crate::rules::mesh::verdict::judge;

const CODE: Code = Code::PolicyConflict;

type OtherPolicy<'m> = Neighbour<'m, EnvoyExtensionPolicy<'m>>;

pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    let own = attachment.policy;
    check_targets(index, attachment, report);
    check_status(own, report);
    let (rules, list) = (RuleSet::new(config), ExtensionList::from_filter(filter));
    for other in attachment.neighbours::<EnvoyExtensionPolicy>(index) {
        match other.level {
            Level::Same => report_equal(own, &other, report),
            Level::Wider => check_wider(attachment, &other, report),
            Level::Narrower => {
                let merges = !other.target.is_gateway() && other.policy.merges();
                if index.has_filter(**other.policy) || (merges && !other.policy.has_list(list)) {
                    continue;
                }
                let overlap = target_overlap(index, &rules, other.target);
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
                    other.policy.targets_location(),
                    format!(
                        "on the {kind} {name}, {} is more specific and replaces the filter's: there, requests run unprotected",
                        other.policy.title()
                    ),
                    format!(
                        "add the filter's entries of {} to that policy",
                        list.field()
                    ),
                );
            }
        }
    }
}

fn check_targets<'m>(index: &Index<'m>, attachment: &Attachment<'m>, report: &mut Report) {
    let own = attachment.policy;
    own.targets()
        .for_each(|target| check_target(index, **own, target, report));
    for target in attachment.targets.iter().filter(|it| it.doubt.is_none()) {
        check_section(index, own, *target, report);
    }
    for patch in attachment.patch_policies(index) {
        patch
            .targets()
            .for_each(|target| check_target(index, *patch, target, report));
    }
    let mut kinds = own.target_selectors().filter_map(|it| it.kind());
    if let Some(kind) =
        kinds.find(|kind| attachment.targets.is_empty() && index.with_kind(kind).next().is_some())
    {
        report.warn(
            Code::NoTarget,
            own.target_selectors_location(),
            format!("targetSelectors match no {kind} of these files: unless one is elsewhere, requests run unprotected"),
            "correct the labels, or the policy's namespace",
        );
    }
}

fn check_section<'m>(
    index: &Index<'m>,
    own: EnvoyExtensionPolicy<'_>,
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
            own.targets_location(),
            format!(
                "{} has no section {section}: there, requests run unprotected",
                resource.title()
            ),
            "correct sectionName, or remove it",
        );
    }
}

/// A policy from `kubectl get` has the verdict of Envoy Gateway.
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

fn report_equal(own: EnvoyExtensionPolicy<'_>, other: &OtherPolicy<'_>, report: &mut Report) {
    const ADVICE: &str = "merge the two policies into one, with the filter's entries last";
    let (kind, name, _) = other.target.id;
    let both = format!(
        "{} targets the {kind} {name} too, and only the older policy applies",
        other.policy.title()
    );
    let here = own.targets_location();
    let unprotected = format!("{both}: requests run unprotected");
    match own.seniority().zip(other.policy.seniority()) {
        Some((own, others)) if own < others => report.warn(
            CODE,
            here,
            format!("{both}: that one has no effect"),
            ADVICE,
        ),
        Some(_) => judge(report, other.doubt, CODE, here, unprotected, ADVICE),
        None => judge(
            report,
            Some("these files don't show which is older"),
            CODE,
            here,
            unprotected,
            ADVICE,
        ),
    }
}

/// With `mergeType`, a route's policy replaces only the lists that it has.
fn check_wider(attachment: &Attachment<'_>, other: &OtherPolicy<'_>, report: &mut Report) {
    let own = attachment.policy;
    let merges = own.merges() && other.target.is_gateway();
    for list in ExtensionList::ALL
        .into_iter()
        .filter(|list| own.has_list(*list) || !merges)
    {
        if !other
            .policy
            .entries(list)
            .all(|entry| own.entries(list).any(|it| it.repeats(entry)))
        {
            let field = list.field();
            let advice = if own.has_list(list) {
                format!("copy those entries to the front of {field}")
            } else {
                "set mergeType: JSONMerge (Envoy Gateway 1.9), or copy those entries".to_owned()
            };
            let message = format!(
                "on its targets, this policy switches off the extensions in {field} of {}",
                other.policy.title()
            );
            judge(
                report,
                other.doubt,
                CODE,
                own.list_location(list),
                message,
                advice,
            );
        }
    }
}
