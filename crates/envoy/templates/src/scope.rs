//! Reads a rule's scope.

use idempotency::config::{Mode, Rule, Scope, ScopePart};

/// The claim that names one caller. Several callers may share any other, such as a tenant.
pub const SUBJECT: &str = "sub";

/// The parts of the rule's scope. A shared scope has none.
pub fn scope_parts(rule: &Rule) -> &[ScopePart] {
    match &rule.scope {
        Scope::Shared => &[],
        Scope::Parts(parts) => parts,
    }
}

/// The headers, in lower case, that name the caller of an enforced rule. A credential is meant to
/// come from the client.
pub fn caller_headers(rule: &Rule) -> Vec<String> {
    if rule.mode != Mode::Enforce {
        return Vec::new();
    }

    scope_parts(rule)
        .iter()
        .filter(|part| !part.is_credential())
        .filter_map(header_of)
        .map(str::to_ascii_lowercase)
        .collect()
}

pub fn has_subject(rule: &Rule) -> bool {
    let mut parts = scope_parts(rule).iter();

    parts.any(|part| matches!(part, ScopePart::JwtClaim { claim, .. } if claim == SUBJECT))
}

pub fn has_authorization(rule: &Rule) -> bool {
    scope_parts(rule).contains(&ScopePart::Authorization)
}

fn header_of(part: &ScopePart) -> Option<&str> {
    if let ScopePart::Header(name) = part {
        return Some(name);
    }

    if let ScopePart::Property(path) = part
        && let [request, headers, name] = path.as_slice()
        && request == "request"
        && headers == "headers"
    {
        return Some(name);
    }
    None
}
