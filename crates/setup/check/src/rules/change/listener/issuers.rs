//! Finds a provider of `jwt_authn` whose issuer changes, while a scope includes the claim `iss`.

use std::collections::BTreeSet;

use envoy_templates::scope_parts;
use idempotency::config::{Rule, ScopePart};

use super::front::Front;
use super::sources::scope_has_header_from_claim;
use super::tokens::Reader;
use crate::codes::Code;
use crate::report::{Finding, Severity};
use crate::rules::change::{describe_life, downtime_advice};

const ISSUER_CLAIM: &str = "iss";

/// Returns an error if one issuer takes the place of another, so that the same callers get another
/// scope.
pub fn compare(old: &Front<'_>, new: &Front<'_>) -> Option<Finding> {
    let rule_count = old.config.enforced_rules().count();

    for rule in old.config.enforced_rules() {
        let reader = Reader {
            rule: &rule.name,
            is_like_all: rule_count == 1,
        };
        if !scope_has_issuer(old, rule, reader) {
            continue;
        }

        if let Some(before) = issuers(old, reader)
            && let Some(after) = issuers(new, reader)
            && !before.is_subset(&after)
            && !after.is_subset(&before)
        {
            return Some(finding(new, rule));
        }
    }

    None
}

fn scope_has_issuer(front: &Front<'_>, rule: &Rule, reader: Reader<'_>) -> bool {
    for part in scope_parts(rule) {
        let claim = match part {
            ScopePart::JwtClaim { claim, .. } => Some(claim),
            ScopePart::Property(path) if path.iter().any(|name| name.ends_with("jwt_authn")) => {
                path.last()
            }
            ScopePart::Property(_)
            | ScopePart::Header(_)
            | ScopePart::Authorization
            | ScopePart::PeerCertificate(_)
            | ScopePart::Constant(_)
            | ScopePart::Cookie(_) => None,
        };
        if claim.is_some_and(|claim| claim == ISSUER_CLAIM) {
            return true;
        }
    }

    scope_has_header_from_claim(front, rule, reader, ISSUER_CLAIM)
}

fn issuers<'f>(front: &'f Front<'_>, reader: Reader<'_>) -> Option<BTreeSet<&'f str>> {
    let mut issuers = BTreeSet::new();

    for filter in &front.filters {
        if let Some(verifier) = &filter.verifier {
            issuers.extend(verifier.issuers(reader)?);
        }
    }

    Some(issuers)
}

/// It names no issuer, because that is a part of the scope.
fn finding(front: &Front<'_>, rule: &Rule) -> Finding {
    let manager = front.position.manager;

    let mut finding = Finding::new(
        Severity::Error,
        Code::ChangedScope,
        (manager.path(), manager.span()),
        format!(
            "jwt_authn accepts another issuer, and the scope of rule {} includes the claim iss. A \
             caller with a token from the new issuer would get another scope, so retries of \
             earlier requests would run again",
            rule.name
        ),
        format!(
            "keep the old issuer. If you need the new issuer, {}",
            downtime_advice(&describe_life(rule))
        ),
    );
    finding.rule = Some(rule.name.clone());
    finding
}
