//! Chooses a request's rule, or says why it has none.
//!
//! A rule covers the requests that it matches. A reading of a path is one way in which a service
//! may interpret it, such as with escapes decoded or dot segments resolved.

use std::borrow::Cow;
use std::rc::Rc;

use super::matching::{Fit, Method, Reading, fit, fit_of_host_and_path};
use crate::config::{MissingKey, Mode, Rule, Unprotectable};
use crate::http::authority::Authority;
use crate::http::headers::{HeaderBlock, RequestHead};
use crate::http::path::{path_of, plain_path, readings, readings_in_place, unescape};
use crate::http::protocol::{KEYED_METHODS, is_grpc, is_safe, is_upgrade};

/// Whether a request is covered.
#[derive(Debug, Clone)]
pub enum Coverage<'c> {
    Covered(&'c Rc<Rule>),
    /// The request passes unchanged.
    Bypass(Bypass),
    /// The route names a rule that doesn't exist. The request is refused: passing it would drop the
    /// protection that the operator configured.
    Misconfigured,
}

/// Why a request passes untouched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bypass {
    /// A safe method (RFC 9110 section 9.2.1).
    SafeMethod,
    /// A tunnel or upgrade, which has no single response to store.
    Upgrade,
    /// No rule matches.
    NotCovered,
    /// Rules match its host and path, but not its method.
    Method,
    /// The rule that matches is off.
    RuleOff,
    /// Route metadata disables the filter.
    RouteOff,
    /// gRPC carries its outcome in trailers.
    Grpc,
    /// The rule lets requests without a key pass.
    NoKey,
}

impl Bypass {
    /// A name for metrics and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Bypass::SafeMethod => "safe_method",
            Bypass::Upgrade => "upgrade",
            Bypass::NotCovered => "not_covered",
            Bypass::Method => "method",
            Bypass::RuleOff => "rule_off",
            Bypass::RouteOff => "route_off",
            Bypass::Grpc => "grpc",
            Bypass::NoKey => "no_key",
        }
    }
}

/// An override from route metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouteOverride {
    /// The rules' matchers decide.
    None,
    /// No rule applies.
    Off,
    /// The named rule applies, regardless of its matcher.
    Rule(Vec<u8>),
}

/// Finds the rule for a request. Safe methods and CONNECT pass even where the route names a rule.
/// Another spelling of a covered method is covered, since services may take it for the same.
///
/// It sees no header, so a rule without `methods` takes no PUT or DELETE here.
#[must_use]
pub fn decide_coverage<'c>(
    rules: &'c [Rc<Rule>],
    method: &[u8],
    authority: &Authority<'_>,
    path_and_query: &[u8],
    route_override: &RouteOverride,
) -> Coverage<'c> {
    if is_safe(method) {
        return Coverage::Bypass(Bypass::SafeMethod);
    }
    if method == b"CONNECT" {
        return Coverage::Bypass(Bypass::Upgrade);
    }

    let rule = match route_override {
        RouteOverride::Off => return Coverage::Bypass(Bypass::RouteOff),
        RouteOverride::Rule(name) => match rules
            .iter()
            .find(|rule| rule.name.as_bytes() == name.as_slice())
        {
            Some(rule) => rule,
            None => return Coverage::Misconfigured,
        },
        RouteOverride::None => {
            match choose_rule(rules, Method::Listed(method), authority, path_and_query) {
                Some(rule) => rule,
                None => return Coverage::Bypass(Bypass::NotCovered),
            }
        }
    };

    coverage_by(rule)
}

/// Like [`decide_coverage`], but a rule without `methods` also takes a PUT or DELETE that has the
/// header of its key.
#[must_use]
pub fn decide_with_headers<'c>(
    rules: &'c [Rc<Rule>],
    method: &[u8],
    authority: &Authority<'_>,
    path_and_query: &[u8],
    route_override: &RouteOverride,
    has_header: &dyn Fn(&str) -> bool,
) -> Coverage<'c> {
    let coverage = decide_coverage(rules, method, authority, path_and_query, route_override);
    let is_method = |keyed: &&str| keyed.as_bytes().eq_ignore_ascii_case(method);
    if !matches!(coverage, Coverage::Bypass(Bypass::NotCovered))
        || !KEYED_METHODS.iter().any(is_method)
    {
        return coverage;
    }

    choose_rule(rules, Method::Keyed(method), authority, path_and_query)
        .filter(|rule| rule.key_headers().any(has_header))
        .map_or(coverage, coverage_by)
}

fn coverage_by(rule: &Rc<Rule>) -> Coverage<'_> {
    match rule.mode {
        Mode::Enforce | Mode::Shadow => Coverage::Covered(rule),
        Mode::Off => Coverage::Bypass(Bypass::RuleOff),
    }
}

/// Finds the rule whose `match` takes the request. One with a looser [`Fit`] gets only what would
/// otherwise pass.
fn choose_rule<'c>(
    rules: &'c [Rc<Rule>],
    method: Method<'_>,
    authority: &Authority<'_>,
    path_and_query: &[u8],
) -> Option<&'c Rc<Rule>> {
    // The readings outlast the rounds below, since each remembers which regexes match it.
    let readings: &[Reading<'_>] = match plain_path(path_and_query) {
        Some(path) => &[Reading::new(Cow::Borrowed(path))],
        None => &readings(path_and_query)
            .map(Reading::new)
            .collect::<Vec<_>>(),
    };
    let mut found = None;

    for loosest in Fit::ALL {
        let mut has_looser = false;
        found = strictest_match(rules, method, authority, readings, &mut |fit| {
            has_looser |= fit > loosest;
            fit <= loosest
        });

        if !has_looser || found.is_some_and(|rule| rule.mode != Mode::Off) {
            break;
        }
    }

    found
}

/// Finds the strictest rule that applies under any reading of the path.
///
/// A service may read the path in any of these ways, and none may avoid a stricter rule. Of equally
/// strict rules, the first one applies.
fn strictest_match<'c>(
    rules: &'c [Rc<Rule>],
    method: Method<'_>,
    authority: &Authority<'_>,
    readings: &[Reading<'_>],
    is_close_enough: &mut dyn FnMut(Fit) -> bool,
) -> Option<&'c Rc<Rule>> {
    let mut found = None;

    for reading in readings {
        let matching = rules.iter().enumerate().filter(|(_, rule)| {
            fit(rule, method, authority, reading).is_some_and(&mut *is_close_enough)
        });

        for (position, rule) in matching {
            let rank = (leniency(rule), position);
            if found.is_none_or(|(best, _)| rank < best) {
                found = Some((rank, rule));
            }

            // The first match decides this reading, unless the host is in doubt. An ambiguous host
            // may be that of any rule. An absent one is that of the first rule that takes all
            // hosts.
            if !authority.is_ambiguous && (!authority.may_be_any() || rule.matcher.hosts.is_empty())
            {
                break;
            }
        }
    }

    found.map(|(_, rule)| rule)
}

/// Returns a sort key by which the strictest rule comes first: the one that lets the fewest
/// requests pass without a claim.
fn leniency(rule: &Rule) -> (Mode, bool, bool, bool) {
    (
        rule.mode,
        rule.missing_key == MissingKey::Pass,
        rule.grpc == Unprotectable::Pass,
        rule.upgrade == Unprotectable::Pass,
    )
}

/// Whether `..` in the path leads from one enforced rule to another. Either rule is then the wrong
/// one for some services.
#[must_use]
pub fn is_between_rules(rules: &[Rc<Rule>], head: &RequestHead<'_>) -> bool {
    let path = head.path_and_query();
    if plain_path(path).is_some() || !has_parent_segment(path) {
        return false;
    }

    let method = head.method();
    let authority = head.authority();
    let has_header = |name: &str| head.headers.first(name).is_some();
    let rule_of = |reading: Reading<'_>| {
        let find = |method| rule_of_reading(rules, method, &authority, &reading);
        find(Method::Listed(method)).or_else(|| {
            find(Method::Keyed(method)).filter(|rule| rule.key_headers().any(has_header))
        })
    };
    let mut enforced = readings(path)
        .filter_map(|path| rule_of(Reading::new(path)))
        .filter(|rule| rule.mode == Mode::Enforce);

    let Some(first) = enforced.next() else {
        return false;
    };
    enforced.any(|rule| !Rc::ptr_eq(first, rule))
}

/// Finds the rule that covers one reading: of those in front of any exemption, the first with the
/// closest fit.
fn rule_of_reading<'c>(
    rules: &'c [Rc<Rule>],
    method: Method<'_>,
    authority: &Authority<'_>,
    reading: &Reading<'_>,
) -> Option<&'c Rc<Rule>> {
    rules
        .iter()
        .filter_map(|rule| Some((fit(rule, method, authority, reading)?, rule)))
        .take_while(|(_, rule)| rule.mode != Mode::Off)
        .min_by_key(|(fit, _)| *fit)
        .map(|(_, rule)| rule)
}

fn has_parent_segment(path_and_query: &[u8]) -> bool {
    unescape(path_of(path_and_query), false)
        .split(|byte| matches!(byte, b'/' | b'\\' | b';'))
        .any(|segment| segment == b"..")
}

/// Whether the path matches the rule only after a dot segment or an escaped slash is resolved, as
/// `/static/../payments` does. Envoy may give such a request any route.
pub(crate) fn takes_detour(rule: &Rule, head: &RequestHead<'_>) -> bool {
    let path = head.path_and_query();
    if plain_path(path).is_some() {
        return false;
    }

    let authority = head.authority();
    let is_covered =
        |path: Cow<'_, [u8]>| fit_of_host_and_path(rule, &authority, &Reading::new(path)).is_some();
    !readings_in_place(path).into_iter().any(is_covered) && readings(path).any(is_covered)
}

/// Why no rule matches a request: [`Bypass::Method`] or [`Bypass::NotCovered`].
#[must_use]
pub fn why_not_covered(
    rules: &[Rc<Rule>],
    authority: &Authority<'_>,
    path_and_query: &[u8],
) -> Bypass {
    let reading = Reading::new(Cow::Borrowed(path_of(path_and_query)));
    let matches_target =
        |rule: &Rc<Rule>| fit_of_host_and_path(rule, authority, &reading).is_some();
    if rules.iter().any(matches_target) {
        Bypass::Method
    } else {
        Bypass::NotCovered
    }
}

/// Returns the covered method that differs from `method` only in case. Methods are case-sensitive
/// (RFC 9110 section 9.1), but not every service compares them so.
#[must_use]
pub fn misspelt_method<'r>(rule: &'r Rule, method: &[u8]) -> Option<&'r str> {
    let meant = rule
        .methods()
        .find(|covered| covered.as_bytes().eq_ignore_ascii_case(method))?;
    (meant.as_bytes() != method).then_some(meant)
}

/// Detects upgrades and gRPC, which have no single response to store.
#[must_use]
pub fn protocol_bypass(headers: &HeaderBlock) -> Option<Bypass> {
    if is_upgrade(headers) {
        return Some(Bypass::Upgrade);
    }
    is_grpc(headers).then_some(Bypass::Grpc)
}
