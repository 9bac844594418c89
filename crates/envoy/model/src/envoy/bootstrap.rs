//! What a bootstrap lets Envoy's admin interface do and show.

use envoy_yaml::Node;

use super::stats_matcher::{StatsMatcher, any_matches, regexes};

view! {
    /// The file with which an Envoy starts.
    Bootstrap
}

impl<'m> Bootstrap<'m> {
    /// Finds it in the answer of `/config_dump`.
    pub fn in_dump(dump: &'m Node) -> Option<Self> {
        let mut sections = dump.list("configs").iter();
        sections.find_map(|section| section.get("bootstrap").map(Self))
    }

    /// Whether `allow_paths` lets this request pass. Envoy matches the path together with its
    /// query. `None` if that depends on an entry that can't be read.
    pub fn allows_admin_path(self, path: &str) -> Option<bool> {
        let entries = self.0.list_at(&["admin", "allow_paths"]);
        if entries.is_empty() {
            return Some(true);
        }

        any_matches(&regexes(entries), path)
    }

    pub fn stats_matcher(self) -> Option<StatsMatcher<'m>> {
        let matcher = self.0.at(&["stats_config", "stats_matcher"]);
        matcher.map(StatsMatcher::from)
    }
}
