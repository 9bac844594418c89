//! The paths of a rule or a route. Text and samples answer most questions, since an automaton is slow to build.

use std::cell::OnceCell;

use idempotency::config::PathMatcher;
use regex_syntax::escape;

use super::automaton::{Automaton, TooComplex};
use super::outline::{self, Outline};
use super::trie::Trie;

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

pub struct PathSet<'a> {
    form: Form<'a>,
    pub outlines: Vec<Outline>,
    /// One of the paths.
    sample: Option<String>,
    automaton: OnceCell<Option<Box<Automaton>>>,
}

enum Form<'a> {
    /// Each text is a prefix or a whole path.
    Texts {
        texts: Vec<(String, bool)>,
        ignores_case: bool,
    },
    /// A rule's expression is compiled already.
    Regex {
        pattern: String,
        compiled: Option<&'a PathMatcher>,
    },
}

impl<'a> PathSet<'a> {
    /// The paths in any case, with and without their last slash.
    pub fn from_rule(matcher: &'a PathMatcher) -> Self {
        let toggled = |path: &str| {
            path.strip_suffix('/')
                .map_or_else(|| format!("{path}/"), str::to_owned)
        };
        match matcher {
            PathMatcher::Exact(path) => {
                Self::from_texts(vec![(path.clone(), false), (toggled(path), false)], true)
            }
            PathMatcher::Prefix(path) if path.ends_with('/') => {
                Self::from_texts(vec![(path.clone(), true), (toggled(path), false)], true)
            }
            PathMatcher::Prefix(path) => Self::from_texts(vec![(path.clone(), true)], true),
            PathMatcher::Any | PathMatcher::Regex(_) => Self::from_exemption(matcher),
        }
    }

    /// A rule that is off matches only as it is written.
    pub fn from_exemption(matcher: &'a PathMatcher) -> Self {
        match matcher {
            PathMatcher::Any => Self::from_route(RoutePath::Any, false),
            PathMatcher::Exact(path) => Self::from_route(RoutePath::Exact(path), false),
            PathMatcher::Prefix(path) => Self::from_route(RoutePath::Prefix(path), false),
            PathMatcher::Regex(regex) => {
                Self::from_regex(regex.as_str(), as_written(regex.as_str()), Some(matcher))
            }
        }
    }

    /// As in Envoy, `ignores_case` has no effect on an expression.
    pub fn from_route(path: RoutePath, ignores_case: bool) -> Self {
        let texts = match path {
            RoutePath::Any | RoutePath::Unknown(_) | RoutePath::Prefix("") => {
                vec![("/".to_owned(), true)]
            }
            RoutePath::Exact(path) => vec![(path.to_owned(), false)],
            RoutePath::Prefix(path) => vec![(path.to_owned(), true)],
            RoutePath::Segments(path) => {
                let path = path.trim_end_matches('/');
                vec![(path.to_owned(), false), (format!("{path}/"), true)]
            }
            RoutePath::Regex(pattern) => return Self::from_regex(pattern, pattern, None),
        };
        Self::from_texts(texts, ignores_case)
    }

    fn from_texts(mut texts: Vec<(String, bool)>, ignores_case: bool) -> Self {
        texts.retain(|(text, _)| text.starts_with('/'));
        // The outline of the other text differs at most in its last slash.
        let widest = texts.iter().max_by_key(|(_, is_prefix)| *is_prefix);
        Self {
            outlines: widest
                .map(|(text, is_prefix)| Outline::from_text(text, *is_prefix))
                .into_iter()
                .collect(),
            sample: texts.first().map(|(text, _)| text.clone()),
            form: Form::Texts {
                texts,
                ignores_case,
            },
            automaton: OnceCell::new(),
        }
    }

    fn from_regex(pattern: &str, written: &str, compiled: Option<&'a PathMatcher>) -> Self {
        let parsed = outline::parse(written);
        Self {
            outlines: parsed
                .as_ref()
                .map_or_else(|| vec![Outline::from_text("/", true)], Outline::from_regex),
            sample: parsed.as_ref().and_then(outline::sample),
            form: Form::Regex {
                pattern: pattern.to_owned(),
                compiled,
            },
            automaton: OnceCell::new(),
        }
    }

    /// Outlines that meet those of every set which includes this one.
    pub fn sample_outlines(&self) -> Vec<Outline> {
        self.sample.as_ref().map_or_else(
            || self.outlines.clone(),
            |path| vec![Outline::from_text(path, false)],
        )
    }

    fn automaton(&self) -> Option<&Automaton> {
        let build = || match &self.form {
            Form::Regex { pattern, .. } => Automaton::from_pattern(pattern),
            Form::Texts {
                texts,
                ignores_case,
            } => {
                let each = texts
                    .iter()
                    .map(|(text, is_prefix)| escape(text) + if *is_prefix { ".*" } else { "" });
                let flag = if *ignores_case { "i" } else { "" };
                Automaton::from_pattern(&format!(
                    "(?{flag}:{})",
                    each.collect::<Vec<_>>().join("|")
                ))
            }
        };
        self.automaton
            .get_or_init(|| build().map(Box::new))
            .as_deref()
    }

    /// `false` if that is not certain.
    pub fn is_empty(&self) -> bool {
        self.sample.is_none()
            && self
                .automaton()
                .is_some_and(|paths| !paths.has_path_without(None))
    }

    /// `None` for an expression that is too large.
    pub fn contains(&self, path: &str) -> Option<bool> {
        match &self.form {
            Form::Texts { .. } => Some(self.has_text(path, false)),
            Form::Regex {
                compiled: Some(PathMatcher::Regex(regex)),
                ..
            } => Some(regex.is_match(path)),
            Form::Regex { .. } if self.sample.as_deref() == Some(path) => Some(true),
            Form::Regex { .. } => Some(self.automaton()?.takes(path.as_bytes())),
        }
    }

    /// Whether one of the texts takes the path, or all paths with this prefix.
    fn has_text(&self, path: &str, is_prefix: bool) -> bool {
        let Form::Texts {
            texts,
            ignores_case,
        } = &self.form
        else {
            return false;
        };
        texts.iter().any(|(text, takes_more)| {
            let compared = if *takes_more {
                path.get(..text.len())
            } else {
                Some(path).filter(|_| !is_prefix)
            };
            compared.is_some_and(|it| it == text || *ignores_case && it.eq_ignore_ascii_case(text))
        })
    }

    /// Whether it has every path of `other`; `false` if that is not certain.
    pub fn includes(&self, other: &Self) -> bool {
        match (&self.form, &other.form) {
            _ if self.has_text("/", true) => true,
            (
                Form::Texts { ignores_case, .. },
                Form::Texts {
                    texts,
                    ignores_case: theirs,
                },
            ) => {
                (*ignores_case || !theirs)
                    && texts
                        .iter()
                        .all(|(text, is_prefix)| self.has_text(text, *is_prefix))
            }
            (
                Form::Regex { pattern, .. },
                Form::Regex {
                    pattern: theirs, ..
                },
            ) if pattern == theirs => true,
            _ => {
                other
                    .sample
                    .as_ref()
                    .is_none_or(|path| self.contains(path) == Some(true))
                    && self
                        .automaton()
                        .zip(other.automaton())
                        .is_some_and(|(own, it)| !it.has_path_without(Some(own)))
            }
        }
    }

    /// Whether it has a path of the rule, in the rule's own spelling, that passes the test; `false` if that is not certain.
    pub fn shares_written_path(&self, rule: &PathMatcher, test: impl Fn(&str) -> bool) -> bool {
        let written = match rule {
            PathMatcher::Regex(regex) => {
                PathSet::from_route(RoutePath::Regex(as_written(regex.as_str())), false)
            }
            PathMatcher::Any | PathMatcher::Exact(_) | PathMatcher::Prefix(_) => {
                PathSet::from_exemption(rule)
            }
        };
        let both = self.automaton().zip(written.automaton());
        both.is_some_and(|(own, theirs)| {
            matches!(own.shared_path_where(theirs, false, test), Ok(Some(_)))
        })
    }

    /// Compares the paths of a route with those of a rule, within the limit of the index that has found one of them.
    pub fn shared_with(&self, rule: &Self, index: &Trie) -> Result<Shared, TooComplex> {
        let is_shared =
            |path: &String| rule.contains(path) == Some(true) && self.contains(path) == Some(true);
        let (own, theirs) = (
            self.sample.as_deref().unwrap_or("/"),
            rule.sample.as_deref().unwrap_or("/"),
        );
        let stem = own.trim_end_matches('/');
        let deeper: String = theirs
            .split('/')
            .skip(stem.split('/').count())
            .flat_map(|it| ["/", it])
            .collect();
        if let Some(path) = [own.to_owned(), theirs.to_owned(), format!("{stem}{deeper}")]
            .into_iter()
            .find(is_shared)
        {
            return Ok(Shared::Path(path));
        }
        index.spend_on_automata()?;
        let (own, theirs) = self.automaton().zip(rule.automaton()).ok_or(TooComplex)?;
        if let Some(path) = own.shared_path(theirs, false)? {
            return Ok(Shared::Path(path));
        }
        Ok(match (own.shared_path(theirs, true)?, &self.form) {
            (None, _) => Shared::Nothing,
            // The route is written for this spelling.
            (Some(path), Form::Texts { .. }) => Shared::Path(path),
            (Some(path), Form::Regex { .. }) => Shared::Spelling(path),
        })
    }
}

/// A rule's expression without what the loader adds for case and the last slash.
fn as_written(pattern: &str) -> &str {
    pattern
        .strip_prefix("^(?i:")
        .and_then(|rest| rest.strip_suffix(")/?$"))
        .unwrap_or(pattern)
}
