//! Compares one rule's `match` with a method, a host and one reading of a path.

use std::borrow::Cow;
use std::cell::OnceCell;

use crate::config::{HostPattern, Matches, Mode, PathMatcher, Rule};
use crate::http::authority::{Authority, split_port};
use crate::http::path::decode;

/// One reading of a path.
pub(super) struct Reading<'p> {
    path: Text<'p>,
    decoded: OnceCell<Vec<Text<'static>>>,
}

/// A text that rules are compared with.
struct Text<'p> {
    bytes: Cow<'p, [u8]>,
    matches: Matches,
}

impl<'p> Reading<'p> {
    pub(super) fn new(path: Cow<'p, [u8]>) -> Self {
        Self {
            path: Text::new(path),
            decoded: OnceCell::new(),
        }
    }

    /// If the path still has escapes, such as `%20` or `%C3%89`: the text that they stand for, and
    /// that text in lower case. A regex itself ignores only the case of ASCII letters.
    fn decoded(&self) -> &[Text<'static>] {
        self.decoded.get_or_init(|| {
            let Some(text) = decode(&self.path.bytes) else {
                return Vec::new();
            };

            let texts = lower_case(&text).into_iter().chain([text]);
            texts.map(|text| Text::new(text.into_bytes())).collect()
        })
    }
}

impl<'p> Text<'p> {
    fn new(bytes: impl Into<Cow<'p, [u8]>>) -> Self {
        Self {
            bytes: bytes.into(),
            matches: Matches::default(),
        }
    }
}

/// Returns the text in lower case, if that changes more than ASCII letters.
fn lower_case(text: &str) -> Option<String> {
    if text.is_ascii() {
        return None;
    }

    // `str::to_lowercase` has a second form of sigma for the end of a word.
    let mut lower_case = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_ascii() {
            lower_case.push(character.to_ascii_lowercase());
        } else {
            lower_case.extend(character.to_lowercase());
        }
    }
    (!lower_case.eq_ignore_ascii_case(text)).then_some(lower_case)
}

/// How closely a rule matches a path, the closest first.
///
/// A rule yields to a later one that matches more closely. The rule that wins decides the store
/// key, so this order must never change: a retry would miss its record, and run again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Direct,
    /// Only the widened form of its regex matches.
    Widened,
    /// Its regex matches only once all escapes are decoded.
    Decoded,
}

impl Fit {
    pub(super) const ALL: [Self; 3] = [Self::Direct, Self::Widened, Self::Decoded];
}

/// A request's method, and the list in which a rule must have it.
#[derive(Clone, Copy)]
pub(super) enum Method<'m> {
    Listed(&'m [u8]),
    Keyed(&'m [u8]),
}

/// Returns how the rule matches the request, if it does.
pub(super) fn fit(
    rule: &Rule,
    method: Method<'_>,
    authority: &Authority<'_>,
    reading: &Reading<'_>,
) -> Option<Fit> {
    let fit = fit_of_host_and_path(rule, authority, reading)?;
    let (methods, method) = match method {
        Method::Listed(method) => (&rule.matcher.methods, method),
        Method::Keyed(method) => (&rule.matcher.keyed_methods, method),
    };

    methods
        .iter()
        .any(|covered| covered.as_bytes().eq_ignore_ascii_case(method))
        .then_some(fit)
}

/// Returns how the rule matches the host and the path, whatever the method is.
pub(super) fn fit_of_host_and_path(
    rule: &Rule,
    authority: &Authority<'_>,
    reading: &Reading<'_>,
) -> Option<Fit> {
    // Check the path first: it rules out most rules quickly.
    let fit = fit_of_path(rule, reading)?;

    let hosts = &rule.matcher.hosts;
    let has_host = hosts.is_empty() || hosts.iter().any(|pattern| host_matches(pattern, authority));
    has_host.then_some(fit)
}

fn fit_of_path(rule: &Rule, reading: &Reading<'_>) -> Option<Fit> {
    let matcher = &rule.matcher;

    if path_matches(rule, &matcher.path, &reading.path) {
        return match &matcher.narrow_path {
            Some(narrow) if !path_matches(rule, narrow, &reading.path) => Some(Fit::Widened),
            Some(_) | None => Some(Fit::Direct),
        };
    }

    // An exact path or a prefix is written with its escapes.
    if rule.mode == Mode::Off || !matches!(matcher.path, PathMatcher::Regex(_)) {
        return None;
    }
    reading
        .decoded()
        .iter()
        .any(|text| path_matches(rule, &matcher.path, text))
        .then_some(Fit::Decoded)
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

/// Whether `path` matches `matcher`, which is one of `rule`'s. Case and a trailing slash are
/// ignored, but rules that are off are exemptions, so they match only as written.
fn path_matches(rule: &Rule, matcher: &PathMatcher, path: &Text<'_>) -> bool {
    let is_lenient = rule.mode != Mode::Off;
    let beginning = matcher.beginning().as_bytes();
    let Some((start, rest)) = path.bytes.split_at_checked(beginning.len()) else {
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
        // The expression is anchored when it is loaded.
        PathMatcher::Regex(regex) => rule.regexes.is_match(regex, &path.bytes, &path.matches),
    }
}
