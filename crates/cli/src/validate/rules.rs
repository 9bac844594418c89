//! Finds rules that match nothing, or less than they seem to.

use std::collections::BTreeSet;

use idempotency::config::{Config, HostPattern, Matcher, PathMatcher};
use regex_automata::dfa::{Automaton as _, StartKind, dense};
use regex_automata::util::{start, syntax};
use regex_automata::{Anchored, util::primitives::StateID};
use regex_syntax::escape;

use super::{Report, routes};
use crate::manifest::{Filter, Manifest};

/// The memory limit of an automaton in bytes. Larger expressions are not checked.
const LARGEST: usize = 4 * 1024 * 1024;
/// The state limit when comparing two automata.
pub const MOST_STATES: usize = 50_000;

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let paths: Vec<Option<Paths>> = config.rules.iter().map(|rule| Paths::new(&rule.matcher.path)).collect();
    for (index, rule) in config.rules.iter().enumerate() {
        let place = |member: &str| format!("rules[{index}]{member}");
        let mut warn = |code, member: &str, message: String, advice: &str| {
            let (path, line) = (place(member), filter.plugin.line_at(&place(member)));
            let path = if filter.path.is_empty() { path } else { format!("{}: {path}", filter.path) };
            report.warn(code, (&path, line), message, advice);
        };
        for (at, method) in rule.matcher.methods.iter().enumerate().filter(|(_, method)| is_mistyped(method))
        {
            warn(
                "rule-method",
                &format!(".match.methods[{at}]"),
                format!("{method} covers only requests with exactly this method"),
                "list each method by its name, such as [\"POST\", \"PATCH\"]",
            );
        }
        if let PathMatcher::Exact(path) | PathMatcher::Prefix(path) = &rule.matcher.path
            && let Some(pattern) = pattern_in(path)
        {
            warn(
                "rule-path",
                ".match.path",
                format!(
                    "{pattern} is not a wildcard: exact and prefix are compared as text, so {path} covers hardly any request"
                ),
                "write a prefix up to there, or a regex such as \"/payments/[^/]+/refund\"",
            );
            continue;
        }
        let own = paths.get(index).and_then(Option::as_ref);
        if own.is_some_and(|own| !own.has_path_without(None)) {
            warn(
                "rule-path",
                ".match.path",
                "no path matches the regex: it has to match the whole path, which begins with \"/\" and has no query".to_owned(),
                "begin it with \"/\", and end it with .* if more may follow",
            );
            continue;
        }
        let earlier = config.rules.iter().zip(&paths).take(index).find(|(earlier, earlier_paths)| {
            covers_methods_and_hosts(&earlier.matcher, &rule.matcher)
                && own
                    .zip(earlier_paths.as_ref())
                    .is_some_and(|(own, earlier)| !own.has_path_without(Some(earlier)))
        });
        if let Some((earlier, _)) = earlier {
            warn(
                "rule-unreachable",
                ".name",
                format!(
                    "rule {} covers nothing: {} comes first and covers all of its requests",
                    rule.name, earlier.name
                ),
                "put the narrower rule first",
            );
        } else if routes::leads_nowhere(manifest, filter, rule) {
            warn(
                "rule-unrouted",
                ".match",
                format!(
                    "rule {} covers nothing: no route of this file takes requests that it matches",
                    rule.name
                ),
                "compare its hosts and its path with the domains and matches of the routes",
            );
        }
    }
}

/// Any token is a method, so the filter accepts `PSOT`, `*` and `POST|PUT`.
fn is_mistyped(method: &str) -> bool {
    let is_near = |known: &&str| strsim::damerau_levenshtein(method, known) == 1;
    method.contains(['*', '|', '.', '\'']) || ["POST", "PUT", "PATCH", "DELETE"].iter().any(is_near)
}

/// Finds an apparent placeholder in a literal path.
fn pattern_in(path: &str) -> Option<&str> {
    let end =
        path.find('{').and_then(|begin| path.get(begin..)).and_then(|rest| rest.get(..=rest.find('}')?));
    let star = path.find('*').and_then(|at| path.get(at..=at));
    let named = path.split('/').find(|part| part.len() > 1 && part.starts_with(':'));
    star.or(end).or(named)
}

pub fn covers_methods_and_hosts(wide: &Matcher, narrow: &Matcher) -> bool {
    let methods: BTreeSet<&String> = wide.methods.iter().collect();
    let covers = |pattern: &HostPattern| {
        wide.hosts.iter().any(|wide| match (wide, pattern) {
            (HostPattern::Any, _) => true,
            (HostPattern::Suffix(wide), HostPattern::Exact(host) | HostPattern::Suffix(host)) => {
                host.len() > wide.len() && host.ends_with(wide.as_str()) || wide == host
            }
            (HostPattern::Exact(wide), HostPattern::Exact(host)) => wide == host,
            (HostPattern::Suffix(_) | HostPattern::Exact(_), _) => false,
        })
    };
    narrow.methods.iter().all(|method| methods.contains(method))
        && (wide.hosts.is_empty() || (!narrow.hosts.is_empty() && narrow.hosts.iter().all(covers)))
}

/// The paths that a matcher covers, as an automaton.
pub struct Paths(dense::DFA<Vec<u32>>);

impl Paths {
    /// `None` for an expression that is too large.
    pub fn new(matcher: &PathMatcher) -> Option<Self> {
        Self::of_pattern(&Self::pattern(matcher))
    }

    /// A regular expression for the plain paths that a rule covers.
    pub fn pattern(matcher: &PathMatcher) -> String {
        match matcher {
            PathMatcher::Any => ".*".to_owned(),
            PathMatcher::Exact(path) => format!("(?i:{})/?", escape(path.strip_suffix('/').unwrap_or(path))),
            PathMatcher::Prefix(path) => match path.strip_suffix('/') {
                Some(path) => format!("(?i:{})(/.*)?", escape(path)),
                None => format!("(?i:{}).*", escape(path)),
            },
            PathMatcher::Regex(regex) => regex.as_str().to_owned(),
        }
    }

    /// Compiles a regular expression that must match the whole path.
    pub fn of_pattern(pattern: &str) -> Option<Self> {
        let config = dense::Config::new()
            .start_kind(StartKind::Anchored)
            .dfa_size_limit(Some(LARGEST))
            .determinize_size_limit(Some(LARGEST));
        // Classes such as \d match only ASCII, as in regex-lite.
        let syntax = syntax::Config::new().unicode(false).utf8(false);
        dense::Builder::new()
            .configure(config)
            .syntax(syntax)
            .build(&format!("^(?:{pattern})$"))
            .ok()
            .map(Self)
    }

    fn start(&self) -> Option<StateID> {
        self.0.start_state(&start::Config::new().anchored(Anchored::Yes)).ok()
    }

    /// Returns the state after the leading "/".
    pub fn begin(&self) -> Option<StateID> {
        Some(self.next(self.start()?, b'/'))
    }

    pub fn next(&self, state: StateID, byte: u8) -> StateID {
        self.0.next_state(state, byte)
    }

    pub fn is_match(&self, state: StateID) -> bool {
        self.0.is_match_state(self.0.next_eoi_state(state))
    }

    /// Whether no path with this prefix is covered.
    pub fn is_dead(&self, state: StateID) -> bool {
        self.0.is_dead_state(state)
    }

    /// Whether the automaton accepts `text`, which need not be a path.
    pub fn takes(&self, text: &[u8]) -> bool {
        let end = self.start().map(|start| text.iter().fold(start, |state, byte| self.next(state, *byte)));
        end.is_some_and(|end| self.is_match(end))
    }

    /// Whether some path matches `self` but not `other`. Returns `true` if the search hits its limit.
    pub fn has_path_without(&self, other: Option<&Self>) -> bool {
        self.has_path(other, false)
    }

    /// Whether some path matches both. Returns `true` if the search hits its limit.
    pub fn shares_path_with(&self, other: &Self) -> bool {
        self.has_path(Some(other), true)
    }

    fn has_path(&self, other: Option<&Self>, is_shared: bool) -> bool {
        let (Some(own), other_state) = (self.begin(), other.and_then(Self::begin)) else { return true };
        let (mut seen, mut open) = (BTreeSet::from([(own, other_state)]), vec![(own, other_state)]);
        while let Some((own, theirs)) = open.pop() {
            let is_theirs = other.zip(theirs).is_some_and(|(other, state)| other.is_match(state));
            if self.is_match(own) && is_theirs == is_shared {
                return true;
            }
            if self.is_dead(own) {
                continue;
            }
            if seen.len() > MOST_STATES {
                return true;
            }
            // The query is cut off, and a path has no spaces.
            for byte in (b'!'..=b'~').filter(|byte| !b"?#".contains(byte)) {
                let next =
                    (self.next(own, byte), other.zip(theirs).map(|(other, state)| other.next(state, byte)));
                if seen.insert(next) {
                    open.push(next);
                }
            }
        }
        false
    }
}
