//! The paths of a rule or a route. An automaton is slow to build, so most questions are answered by
//! comparing exact paths and prefixes, or by trying one sample path of the set.

use std::cell::OnceCell;

use idempotency::config::PathMatcher;
use regex_syntax::escape;

use super::outline::{self, Outline};
use super::trie::Trie;
use crate::automaton::{Automaton, TooComplex};

/// How a route matches the path.
#[derive(Debug, Default, Clone, Copy)]
pub enum RoutePath<'a> {
    #[default]
    Any,
    Exact(&'a str),
    Prefix(&'a str),
    /// A prefix of whole segments.
    Segments(&'a str),
    /// Matches the whole path.
    Regex(&'a str),
    /// A kind that isn't read, by its name.
    Unknown(&'a str),
}

/// What the paths of a route have in common with those of a rule.
pub enum Shared {
    Nothing,
    Path(String),
    /// Only paths such as this one, which a service must decode to get one of the rule's.
    Spelling(String),
}

/// The paths that a rule or a route matches.
pub struct PathSet<'a> {
    form: Form<'a>,
    /// The literal text that its paths share, with wildcards, as keys for a `Trie`.
    pub outlines: Vec<Outline>,
    /// One of the paths.
    sample: Option<String>,
    automaton: OnceCell<Option<Box<Automaton>>>,
}

enum Form<'a> {
    Literals {
        literals: Vec<Literal>,
        ignores_case: bool,
    },
    /// `compiled` is the matcher of a rule, which tests a path without an automaton. A route has
    /// none.
    Regex {
        pattern: String,
        compiled: Option<&'a PathMatcher>,
    },
}

/// A prefix or a whole path.
struct Literal {
    path: String,
    is_prefix: bool,
}

impl Literal {
    fn exact(path: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            is_prefix: false,
        }
    }

    fn prefix(path: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            is_prefix: true,
        }
    }

    fn to_regex(&self) -> String {
        let rest = if self.is_prefix { ".*" } else { "" };
        escape(&self.path) + rest
    }
}

impl<'a> PathSet<'a> {
    /// Builds the set of paths that a rule covers: in any case, with and without the last slash.
    pub fn from_rule(matcher: &'a PathMatcher) -> Self {
        let literals = match matcher {
            PathMatcher::Exact(path) => {
                vec![
                    Literal::exact(path),
                    Literal::exact(toggle_last_slash(path)),
                ]
            }
            PathMatcher::Prefix(path) if path.ends_with('/') => {
                vec![
                    Literal::prefix(path),
                    Literal::exact(toggle_last_slash(path)),
                ]
            }
            PathMatcher::Prefix(path) => vec![Literal::prefix(path)],
            // The loader has built case and the last slash into a rule's regex already.
            PathMatcher::Any | PathMatcher::Regex(_) => return Self::from_exemption(matcher),
        };

        Self::from_literals(literals, true)
    }

    /// Builds the set of a rule's paths in the rule's own spelling.
    pub(crate) fn from_rule_as_written(matcher: &'a PathMatcher) -> Self {
        match matcher {
            PathMatcher::Regex(regex) => {
                Self::from_route(RoutePath::Regex(as_written(regex.as_str())), false)
            }
            PathMatcher::Any | PathMatcher::Exact(_) | PathMatcher::Prefix(_) => {
                Self::from_exemption(matcher)
            }
        }
    }

    /// Builds the set of paths that a rule in mode `off` exempts. Such a rule matches only as it is
    /// written, with no allowance for case or the last slash.
    pub(crate) fn from_exemption(matcher: &'a PathMatcher) -> Self {
        match matcher {
            PathMatcher::Any => Self::from_route(RoutePath::Any, false),
            PathMatcher::Exact(path) => Self::from_route(RoutePath::Exact(path), false),
            PathMatcher::Prefix(path) => Self::from_route(RoutePath::Prefix(path), false),
            PathMatcher::Regex(regex) => {
                Self::from_regex(regex.as_str(), as_written(regex.as_str()), Some(matcher))
            }
        }
    }

    /// Builds the set of paths that a route matches. As in Envoy, `ignores_case` has no effect on a
    /// regex.
    pub fn from_route(path: RoutePath, ignores_case: bool) -> Self {
        let literals = match path {
            RoutePath::Any | RoutePath::Unknown(_) | RoutePath::Prefix("") => {
                vec![Literal::prefix("/")]
            }
            RoutePath::Exact(path) => vec![Literal::exact(path)],
            RoutePath::Prefix(path) => vec![Literal::prefix(path)],
            RoutePath::Segments(path) => {
                let path = path.trim_end_matches('/');
                vec![Literal::exact(path), Literal::prefix(format!("{path}/"))]
            }
            // Unlike a rule's regex, a route's is used as written, and has no compiled matcher.
            RoutePath::Regex(pattern) => return Self::from_regex(pattern, pattern, None),
        };

        Self::from_literals(literals, ignores_case)
    }

    /// Builds a set from exact paths and prefixes. `literals` must be one path, perhaps also with
    /// its last slash toggled, because the set gets only one outline. Those that don't begin with a
    /// slash match nothing.
    fn from_literals(mut literals: Vec<Literal>, ignores_case: bool) -> Self {
        literals.retain(|literal| literal.path.starts_with('/'));

        // Take the prefix if there is one (`true` is the greater key), since its outline covers the
        // exact path too. Two exact paths have the same outline, which always ends with a slash.
        let outlines = match literals.iter().max_by_key(|literal| literal.is_prefix) {
            Some(widest) => vec![Outline::from_text(&widest.path, widest.is_prefix)],
            None => Vec::new(),
        };

        Self {
            outlines,
            sample: literals.first().map(|literal| literal.path.clone()),
            form: Form::Literals {
                literals,
                ignores_case,
            },
            automaton: OnceCell::new(),
        }
    }

    /// Builds the set of paths that `pattern` matches. The outlines and the sample come from
    /// `written`, which is the pattern without what the loader adds to a rule's regex.
    fn from_regex(pattern: &str, written: &str, compiled: Option<&'a PathMatcher>) -> Self {
        let parsed = outline::parse(written);
        let outlines = match &parsed {
            Some(regex) => Outline::from_regex(regex),
            None => vec![Outline::from_text("/", true)],
        };

        Self {
            outlines,
            sample: parsed.as_ref().and_then(outline::sample),
            form: Form::Regex {
                pattern: pattern.to_owned(),
                compiled,
            },
            automaton: OnceCell::new(),
        }
    }

    /// Returns the outlines with which to search for sets that include this one. Such a set must
    /// have the sample path, so the outline of that path is enough, and finds fewer candidates.
    pub fn sample_outlines(&self) -> Vec<Outline> {
        match &self.sample {
            Some(path) => vec![Outline::from_text(path, false)],
            None => self.outlines.clone(),
        }
    }

    /// The set's automaton, which the first call builds; `None` if the regex is invalid or too
    /// large.
    fn automaton(&self) -> Option<&Automaton> {
        self.automaton
            .get_or_init(|| self.build_automaton().map(Box::new))
            .as_deref()
    }

    fn build_automaton(&self) -> Option<Automaton> {
        match &self.form {
            Form::Regex { pattern, .. } => Automaton::from_pattern(pattern),
            Form::Literals {
                literals,
                ignores_case,
            } => {
                let alternatives: Vec<String> = literals.iter().map(Literal::to_regex).collect();
                let flag = if *ignores_case { "i" } else { "" };
                Automaton::from_pattern(&format!("(?{flag}:{})", alternatives.join("|")))
            }
        }
    }

    /// Whether the set has no path; `false` if that is not certain.
    pub fn is_empty(&self) -> bool {
        self.sample.is_none()
            && self
                .automaton()
                .is_some_and(|paths| !paths.has_path_without(None))
    }

    /// Whether the set has this path; `None` for an expression that is too large.
    pub fn contains(&self, path: &str) -> Option<bool> {
        match &self.form {
            Form::Literals { .. } => Some(self.literals_match(path, false)),
            Form::Regex {
                compiled: Some(PathMatcher::Regex(regex)),
                ..
            } => Some(regex.is_match(path)),
            Form::Regex { .. } if self.sample.as_deref() == Some(path) => Some(true),
            Form::Regex { .. } => Some(self.automaton()?.takes(path.as_bytes())),
        }
    }

    /// Whether one of the set's exact paths or prefixes matches `path`. With `is_prefix`, it must
    /// match every path that begins with `path`. Always `false` for a regex.
    fn literals_match(&self, path: &str, is_prefix: bool) -> bool {
        let Form::Literals {
            literals,
            ignores_case,
        } = &self.form
        else {
            return false;
        };

        let is_same = |left: &str, right: &str| {
            left == right || (*ignores_case && left.eq_ignore_ascii_case(right))
        };
        literals.iter().any(|literal| {
            if literal.is_prefix {
                path.get(..literal.path.len())
                    .is_some_and(|start| is_same(start, &literal.path))
            } else {
                !is_prefix && is_same(path, &literal.path)
            }
        })
    }

    /// Whether the set has every path of `subset`; `false` if that is not certain.
    pub fn includes(&self, subset: &Self) -> bool {
        // A set that has "/" as a prefix has every path.
        if self.literals_match("/", true) {
            return true;
        }

        match (&self.form, &subset.form) {
            (
                Form::Literals { ignores_case, .. },
                Form::Literals {
                    literals,
                    ignores_case: subset_ignores_case,
                },
            ) => {
                (*ignores_case || !subset_ignores_case)
                    && literals
                        .iter()
                        .all(|literal| self.literals_match(&literal.path, literal.is_prefix))
            }
            (
                Form::Regex { pattern, .. },
                Form::Regex {
                    pattern: subset_pattern,
                    ..
                },
            ) if pattern == subset_pattern => true,
            _ => self.includes_by_search(subset),
        }
    }

    /// Decides `includes` with automata, unless the sample of `subset` disproves it already.
    fn includes_by_search(&self, subset: &Self) -> bool {
        if let Some(path) = &subset.sample
            && self.contains(path) != Some(true)
        {
            return false;
        }

        match (self.automaton(), subset.automaton()) {
            (Some(automaton), Some(subset)) => !subset.has_path_without(Some(automaton)),
            _ => false,
        }
    }

    /// Whether the set has a path of `rule` that passes the test; `false` if that is not certain.
    pub(crate) fn shares_path_where(&self, rule: &PathSet, test: impl Fn(&str) -> bool) -> bool {
        match (self.automaton(), rule.automaton()) {
            (Some(route), Some(rule)) => {
                matches!(route.shared_path_where(rule, false, test), Ok(Some(_)))
            }
            _ => false,
        }
    }

    /// Finds a path that this route's set shares with a rule's. It tries likely samples first, then
    /// the automata, and last the spellings that a service decodes. Using automata is charged to
    /// the budget of `index`.
    pub(crate) fn shared_with(&self, rule: &Self, index: &Trie) -> Result<Shared, TooComplex> {
        for path in self.likely_shared_paths(rule) {
            if rule.contains(&path) == Some(true) && self.contains(&path) == Some(true) {
                return Ok(Shared::Path(path));
            }
        }

        index.spend_on_automata()?;
        let (Some(route_automaton), Some(rule_automaton)) = (self.automaton(), rule.automaton())
        else {
            return Err(TooComplex);
        };
        if let Some(path) = route_automaton.shared_path(rule_automaton, false)? {
            return Ok(Shared::Path(path));
        }

        let Some(spelling) = route_automaton.shared_path(rule_automaton, true)? else {
            return Ok(Shared::Nothing);
        };
        Ok(match self.form {
            // A literal route names this spelling on purpose, so the overlap counts as certain.
            Form::Literals { .. } => Shared::Path(spelling),
            Form::Regex { .. } => Shared::Spelling(spelling),
        })
    }

    /// Guesses three paths that both sets may have: the route's sample, the rule's sample, and the
    /// route's continued by the rule's deeper segments. `/v1` and `/a/pay` give `/v1/pay`.
    fn likely_shared_paths(&self, rule: &Self) -> [String; 3] {
        let route_sample = self.sample.as_deref().unwrap_or("/");
        let rule_sample = rule.sample.as_deref().unwrap_or("/");

        let stem = route_sample.trim_end_matches('/');
        let deeper: String = rule_sample
            .split('/')
            .skip(stem.split('/').count())
            .flat_map(|segment| ["/", segment])
            .collect();

        [
            route_sample.to_owned(),
            rule_sample.to_owned(),
            format!("{stem}{deeper}"),
        ]
    }
}

/// A rule's expression without what the loader adds for case and the last slash.
fn as_written(pattern: &str) -> &str {
    pattern
        .strip_prefix("^(?i:")
        .and_then(|rest| rest.strip_suffix(")/?$"))
        .unwrap_or(pattern)
}

fn toggle_last_slash(path: &str) -> String {
    match path.strip_suffix('/') {
        Some(without_slash) => without_slash.to_owned(),
        None => format!("{path}/"),
    }
}
