//! The setting that says which statistics Envoy keeps.

use idempotency_manifest::Node;

use super::StringMatcher;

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

fn patterns(list: &Node) -> Vec<Option<String>> {
    let matchers = list.list("patterns").iter().map(StringMatcher::from);
    matchers.map(StringMatcher::to_regex).collect()
}
