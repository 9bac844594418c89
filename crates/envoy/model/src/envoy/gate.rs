//! Recognises the gates of `envoy-snippet --into`: composite filters with exactly one filter in
//! them.

use envoy_templates::blocks::Gate;
use envoy_yaml::Node;

use super::http_filter::HttpFilter;
use super::matcher::{Matcher, OnMatch, Predicate, PredicateKind};

impl<'m> HttpFilter<'m> {
    /// The filter in a gate that passes every request which its list doesn't skip.
    pub(super) fn behind_skipping_gate(self) -> Option<Self> {
        let matcher = self.composite_matcher()?;
        let only_skips = matcher.list().all(|(_, on_match)| {
            on_match.is_some_and(|then| then.nested_matcher().is_none() && then.may_skip_filter())
        });

        gated_filter(matcher.on_no_match()?).filter(|_| only_skips)
    }

    /// The filter in a gate that passes every claimed request.
    pub(super) fn behind_claim_gate(self) -> Option<Self> {
        let matcher = self.composite_matcher()?;
        let [(Some(predicate), Some(on_match))] = Vec::from_iter(matcher.list())[..] else {
            return None;
        };

        let is_exact = tests_claim(predicate) && matcher.on_no_match().is_none();
        gated_filter(on_match).filter(|_| is_exact)
    }

    /// Whether this is a gate that skips the same requests as the matcher of `filter`.
    pub fn is_gated_like(self, filter: Self) -> bool {
        let list = |entry: Self| Some(entry.matcher()?.node().get("matcher_list")?.to_json());

        self.behind_skipping_gate().is_some() && list(self) == list(filter)
    }

    fn composite_matcher(self) -> Option<Matcher<'m>> {
        let matcher = self.matcher()?;
        let is_composite = self.without_matcher().package() == Some("composite");

        (is_composite && matcher.tree().is_none()).then_some(matcher)
    }
}

/// The one filter that an action runs. With any further setting, such as a sample, it may not.
fn gated_filter(on_match: OnMatch<'_>) -> Option<HttpFilter<'_>> {
    let action: &Node = on_match.action().filter(|_| !on_match.keeps_matching())?;
    let has_only_filter = action.has_type(".ExecuteFilterAction") && action.members().len() == 2;

    let filter = action.get("typed_config")?;
    has_only_filter.then_some(filter.into())
}

fn tests_claim(predicate: Predicate<'_>) -> bool {
    let Some(PredicateKind::Or(alternatives)) = predicate.kind() else {
        return false;
    };

    let expected = Gate::CLAIM_STATES.map(|(key, regex)| Some((key, regex.to_owned())));
    alternatives.into_iter().map(tested_state).eq(expected)
}

/// The key of the filter state that a predicate tests, and a regex for its value.
fn tested_state(predicate: Predicate<'_>) -> Option<(&str, String)> {
    let PredicateKind::Single(input, value) = predicate.kind()? else {
        return None;
    };

    Some((input?.filter_state()?, value?.to_regex()?))
}
