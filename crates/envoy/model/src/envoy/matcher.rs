//! The matcher of an `ExtensionWithMatcher`, which can skip a filter.

use envoy_yaml::Node;
use regex_syntax::escape;

use super::{find_all, members, typed_config};

view! {
    /// A list of predicates or a tree, each entry with what follows from it.
    Matcher
}

view! {
    /// What follows from a match: an action, or another matcher.
    OnMatch
}

view! {
    /// A condition of a matcher's list.
    Predicate
}

view! {
    /// The part of a request or a response that a condition tests.
    MatchInput
}

view! {
    /// A test of a text: exact, by a part, or by a regular expression.
    StringMatcher
}

pub enum PredicateKind<'m> {
    Single(Option<MatchInput<'m>>, Option<StringMatcher<'m>>),
    Not(Predicate<'m>),
    Or(Vec<Predicate<'m>>),
    And(Vec<Predicate<'m>>),
}

/// An entry of a matcher's tree.
pub struct TreeEntry<'m> {
    pub key: &'m str,
    pub is_prefix: bool,
    pub on_match: OnMatch<'m>,
}

/// Identifies a condition by its place in the tree, not by its content.
#[derive(Debug, Clone, Copy)]
pub struct ConditionId<'m>(&'m Node);

impl PartialEq for ConditionId<'_> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.0, other.0)
    }
}

impl<'m> Matcher<'m> {
    pub fn from_extension(extension: &'m Node) -> Option<Self> {
        extension
            .get("xds_matcher")
            .or_else(|| extension.get("matcher"))
            .map(Self)
    }

    pub const fn node(self) -> &'m Node {
        self.0
    }

    /// The entries of `matcher_list`, each as its predicate and what follows from a match.
    pub fn list(self) -> impl Iterator<Item = (Option<Predicate<'m>>, Option<OnMatch<'m>>)> {
        let entries = self.0.list_at(&["matcher_list", "matchers"]).iter();
        entries.map(|entry| {
            (
                entry.get("predicate").map(Predicate),
                entry.get("on_match").map(OnMatch),
            )
        })
    }

    /// The entries of `matcher_tree`.
    pub fn tree(self) -> Option<Vec<TreeEntry<'m>>> {
        let tree = self.0.get("matcher_tree")?;
        Some(tree_entries(tree).collect())
    }

    pub fn on_no_match(self) -> Option<OnMatch<'m>> {
        self.0.get("on_no_match").map(OnMatch)
    }

    /// Whether an extension decides a condition at any depth.
    pub fn has_custom_match(self) -> bool {
        self.0.any(&|node| node.get("custom_match").is_some())
    }

    /// The inputs at any depth.
    pub fn inputs(self) -> Vec<MatchInput<'m>> {
        find_all([self.0], |node| {
            input(node).filter(|input| input.raw_config().is_some())
        })
    }

    /// Each condition on a request header at any depth, as a regular expression for its whole
    /// value.
    pub fn conditions_on(self, header: &str) -> Vec<(ConditionId<'m>, String)> {
        let tests = find_all([self.0], |node| {
            (input(node)?.request_header()? == header).then_some(node)
        });

        let mut found = Vec::new();
        for test in tests {
            if let Some(value) = value_match(test)
                && let Some(regex) = value.to_regex()
            {
                found.push((value.id(), regex));
            }
            found.extend(tree_entries(test).map(|entry| (entry.id(), entry.to_regex())));
        }

        found
    }
}

impl<'m> TreeEntry<'m> {
    pub const fn id(&self) -> ConditionId<'m> {
        ConditionId(self.on_match.0)
    }

    fn to_regex(&self) -> String {
        escape(self.key) + if self.is_prefix { ".*" } else { "" }
    }
}

impl<'m> OnMatch<'m> {
    pub fn nested_matcher(self) -> Option<Matcher<'m>> {
        self.0.get("matcher").map(Matcher)
    }

    /// The settings of its action.
    pub(super) fn action(self) -> Option<&'m Node> {
        self.0.at(&["action", "typed_config"])
    }

    /// Whether the action is `SkipFilter`, or has no type and so could be.
    pub fn may_skip_filter(self) -> bool {
        self.0
            .get("action")
            .and_then(typed_config)
            .is_none_or(|(kind, _)| kind == "SkipFilter")
    }

    pub fn keeps_matching(self) -> bool {
        self.0.flag("keep_matching")
    }
}

impl<'m> Predicate<'m> {
    pub fn kind(self) -> Option<PredicateKind<'m>> {
        if let Some(single) = self.0.get("single_predicate") {
            Some(PredicateKind::Single(input(single), value_match(single)))
        } else if let Some(negated) = self.0.get("not_matcher") {
            Some(PredicateKind::Not(Self(negated)))
        } else if let Some(operands) = self.operands("or_matcher") {
            Some(PredicateKind::Or(operands))
        } else {
            self.operands("and_matcher").map(PredicateKind::And)
        }
    }

    fn operands(self, operator: &str) -> Option<Vec<Self>> {
        let predicates = self.0.get(operator)?.list("predicate");
        Some(predicates.iter().map(Self).collect())
    }
}

impl<'m> MatchInput<'m> {
    pub fn request_header(self) -> Option<&'m str> {
        let (kind, config) = typed_config(self.0)?;
        if kind != "HttpRequestHeaderMatchInput" {
            return None;
        }

        header_name(config)
    }

    pub fn response_header(self) -> Option<&'m str> {
        let config = self.raw_config()?;
        if !config.has_type(".HttpResponseHeaderMatchInput") {
            return None;
        }

        header_name(config)
    }

    /// The key of the filter state that it reads as a whole.
    pub(super) fn filter_state(self) -> Option<&'m str> {
        let (kind, config) = typed_config(self.0)?;
        if kind != "FilterStateInput" || config.get("field").is_some() {
            return None;
        }

        config.text_field("key")
    }

    /// The header that it reads, of a request or a response.
    pub fn header(self) -> Option<&'m str> {
        header_name(self.raw_config()?)
    }

    fn raw_config(self) -> Option<&'m Node> {
        self.0.get("typed_config")
    }
}

impl<'m> StringMatcher<'m> {
    pub const fn id(self) -> ConditionId<'m> {
        ConditionId(self.0)
    }

    pub fn exact(self) -> Option<&'m str> {
        self.0.text_field("exact")
    }

    /// Translates the test into a regex for the whole text; `None` for an unknown kind of test.
    pub(crate) fn to_regex(self) -> Option<String> {
        let pattern = if let Some(exact) = self.exact() {
            escape(exact)
        } else if let Some(prefix) = self.escaped("prefix") {
            format!("{prefix}.*")
        } else if let Some(suffix) = self.escaped("suffix") {
            format!(".*{suffix}")
        } else if let Some(part) = self.escaped("contains") {
            format!(".*{part}.*")
        } else {
            self.0.at(&["safe_regex", "regex"])?.text()?.to_owned()
        };

        if self.0.flag("ignore_case") {
            Some(format!("(?i:{pattern})"))
        } else {
            Some(pattern)
        }
    }

    fn escaped(self, name: &str) -> Option<String> {
        self.0.text_field(name).map(escape)
    }
}

fn input(test: &Node) -> Option<MatchInput<'_>> {
    test.get("input").map(MatchInput)
}

fn value_match(test: &Node) -> Option<StringMatcher<'_>> {
    test.get("value_match").map(StringMatcher)
}

fn header_name(input: &Node) -> Option<&str> {
    input.text_field("header_name")
}

/// Lists the entries of a `matcher_tree`: first the exact ones, then the prefixes.
fn tree_entries(tree: &Node) -> impl Iterator<Item = TreeEntry<'_>> {
    [("exact_match_map", false), ("prefix_match_map", true)]
        .into_iter()
        .flat_map(|(name, is_prefix)| {
            let entries = members(tree.at(&[name, "map"])).iter();
            entries.map(move |(key, on_match)| TreeEntry {
                key,
                is_prefix,
                on_match: OnMatch(on_match),
            })
        })
}
