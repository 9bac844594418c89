//! The setting that says which statistics Envoy keeps.

use envoy_yaml::Node;

use super::StringMatcher;
use crate::automaton::Automaton;

view! {
    /// The `stats_matcher` of a bootstrap.
    StatsMatcher
}

/// Which statistics are kept. Each pattern is a regex for the whole name, or `None` if its kind is
/// unknown.
pub enum KeptStats {
    Only(Vec<Option<String>>),
    AllBut(Vec<Option<String>>),
}

impl StatsMatcher<'_> {
    pub fn kept(self) -> KeptStats {
        if self.0.flag("reject_all") {
            return KeptStats::Only(Vec::new());
        }

        match self.0.get("inclusion_list") {
            Some(list) => KeptStats::Only(patterns(list)),
            None => {
                let list = self.0.get("exclusion_list");
                KeptStats::AllBut(list.map(patterns).unwrap_or_default())
            }
        }
    }
}

impl KeptStats {
    /// `None` if that depends on a pattern that can't be read.
    pub fn contains(&self, name: &str) -> Option<bool> {
        match self {
            Self::Only(patterns) => any_matches(patterns, name),
            Self::AllBut(patterns) => any_matches(patterns, name).map(|is_listed| !is_listed),
        }
    }
}

/// `None` if that depends on a pattern that can't be read.
pub(super) fn any_matches(patterns: &[Option<String>], text: &str) -> Option<bool> {
    let mut answer = Some(false);

    for pattern in patterns {
        match pattern.as_deref().and_then(Automaton::from_pattern) {
            Some(automaton) if automaton.takes(text.as_bytes()) => return Some(true),
            Some(_) => {}
            None => answer = None,
        }
    }

    answer
}

pub(super) fn regexes(matchers: &[Node]) -> Vec<Option<String>> {
    let matchers = matchers.iter().map(StringMatcher::from);
    matchers.map(StringMatcher::to_regex).collect()
}

fn patterns(list: &Node) -> Vec<Option<String>> {
    regexes(list.list("patterns"))
}
