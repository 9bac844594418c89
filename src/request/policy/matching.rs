//! Compares one rule's `match` with a method, a host and one reading of a path.

use crate::config::{HostPattern, Mode, PathMatcher, Rule};
use crate::http::authority::{Authority, split_port};

pub(super) fn covers(rule: &Rule, method: &[u8], authority: &Authority<'_>, path: &[u8]) -> bool {
    covers_host_and_path(rule, authority, path)
        && rule
            .matcher
            .methods
            .iter()
            .any(|covered| covered.as_bytes().eq_ignore_ascii_case(method))
}

/// Whether a rule that covers the path leaves it to a later rule that covers it too.
pub(super) fn yields(rule: &Rule, path: &[u8]) -> bool {
    let narrow = rule.matcher.narrow_path.as_ref();
    narrow.is_some_and(|narrow| !path_matches(narrow, path, true))
}

/// Whether the rule matches the host and the path, whatever the method is.
pub(super) fn covers_host_and_path(rule: &Rule, authority: &Authority<'_>, path: &[u8]) -> bool {
    let hosts = &rule.matcher.hosts;
    // Check the path first: it rules out most rules quickly.
    path_matches(&rule.matcher.path, path, rule.mode != Mode::Off)
        && (hosts.is_empty() || hosts.iter().any(|pattern| host_matches(pattern, authority)))
}

fn host_matches(pattern: &HostPattern, authority: &Authority<'_>) -> bool {
    let (HostPattern::Exact(text) | HostPattern::Suffix(text)) = pattern else {
        return true;
    };
    // An unclear host matches every pattern, so that the request is refused later.
    if authority.may_be_any() {
        return true;
    }

    let (expected, port) = split_port(text.as_bytes());
    let host = authority.host;
    let Some(label_length) = host.len().checked_sub(expected.len()) else {
        return false;
    };
    let Some((label, end)) = host.split_at_checked(label_length) else {
        return false;
    };

    // A suffix needs a label in front of it, and an exact name must have none.
    let needs_label = matches!(pattern, HostPattern::Suffix(_));
    let has_label = !label.is_empty();
    let matches = has_label == needs_label && end.eq_ignore_ascii_case(expected);

    // A pattern without a port covers every port.
    matches && port.is_none_or(|port| port == authority.port)
}

/// Whether `path` matches `matcher`. `is_lenient` ignores case and a trailing slash. Rules that are
/// off are exemptions, so they match only as written.
fn path_matches(matcher: &PathMatcher, path: &[u8], is_lenient: bool) -> bool {
    let beginning = matcher.beginning().as_bytes();
    let Some((start, rest)) = path.split_at_checked(beginning.len()) else {
        return false;
    };

    // The paths of one API begin alike, so the comparison starts at the end.
    let has_beginning = start.iter().zip(beginning).rev().all(|(actual, expected)| {
        actual == expected || (is_lenient && actual.eq_ignore_ascii_case(expected))
    });
    if !has_beginning {
        return false;
    }

    match matcher {
        PathMatcher::Any => true,
        PathMatcher::Exact(exact) => {
            let end: &[u8] = if exact.ends_with('/') { b"/" } else { b"" };
            rest == end || (is_lenient && matches!(rest, b"" | b"/"))
        }
        PathMatcher::Prefix(prefix) => {
            !prefix.ends_with('/') || rest.starts_with(b"/") || (is_lenient && rest.is_empty())
        }
        // The expression is anchored when it is loaded. Bytes that aren't UTF-8 are replaced rather
        // than left uncovered: `/pay/.*` has to see `/pay/\xff`.
        PathMatcher::Regex(regex) => regex.is_match(&String::from_utf8_lossy(path)),
    }
}
