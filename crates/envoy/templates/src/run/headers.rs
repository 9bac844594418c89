//! The request headers that a rule reads.

use idempotency::config::{KeyPart, Rule, ScopePart};

use crate::scope_parts;

/// Whether the name has only letters, digits, `-` and `_`, so that a template needn't escape it.
pub(super) fn is_plain_name(name: &str) -> bool {
    name.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// The headers in a rule's scope, key and fingerprint.
pub(super) fn header_names(rule: &Rule) -> Vec<&str> {
    let mut names = Vec::new();

    for part in scope_parts(rule) {
        if let ScopePart::Header(name) = part {
            names.push(name.as_str());
        }
    }

    for part in rule.key_from.iter().flat_map(|source| &source.0) {
        if let KeyPart::Header(name) = part {
            names.push(name.as_str());
        }
    }

    names.push(&rule.header);
    names.extend(rule.fingerprint.headers.iter().map(String::as_str));
    names
}
