//! Finds the routes of a mesh that are worth comparing with each filter's rules, so that not every
//! filter goes through all routes.

use envoy_model::paths::path_set::PathSet;
use envoy_model::paths::trie::{Hosts, Trie};
use idempotency::config::Config;

use crate::entries::RouteEntry;

/// The entries of some roots.
pub type Roots<'a, 'm> = [&'a [RouteEntry<'m>]];

/// For each configuration, the roots with an entry whose outline meets that of a rule. A root stays
/// whole, because its entries shadow each other.
pub struct NearbyRoutes<'a, 'm>(Vec<Vec<&'a [RouteEntry<'m>]>>);

impl<'a, 'm> NearbyRoutes<'a, 'm> {
    /// `entries` are [`RouteEntry::all`].
    pub fn new<'c>(
        entries: &'a [RouteEntry<'m>],
        configs: impl Iterator<Item = &'c Config>,
    ) -> Self {
        let any_host = Hosts::default();
        let mut rules = Trie::default();
        let mut nearby: Vec<Vec<&'a [RouteEntry<'m>]>> = Vec::new();
        for config in configs {
            for rule in config.active_rules() {
                let paths = PathSet::from_rule(&rule.matcher.path);
                rules.insert(&any_host, &paths.outlines, nearby.len());
            }
            nearby.push(Vec::new());
        }

        for root in
            entries.chunk_by(|left, right| std::ptr::eq(left.root().node(), right.root().node()))
        {
            let add_to = |roots: &mut Vec<&'a [RouteEntry<'m>]>| {
                if !roots.last().is_some_and(|last| std::ptr::eq(*last, root)) {
                    roots.push(root);
                }
            };

            // Routes search among rules, as in a `RuleSet`: the reverse search finds fewer pairs.
            for route in root.iter().flat_map(|entry| entry.matches(&[])) {
                let paths = PathSet::from_route(route.path, route.ignores_case);
                let search = rules.any_overlapping(&any_host, &paths.outlines, |position| {
                    nearby.get_mut(position).into_iter().for_each(add_to);
                    false
                });

                if search.is_err() {
                    nearby.iter_mut().for_each(add_to);
                    break;
                }
            }
        }

        Self(nearby)
    }

    /// The roots of each configuration, in order. No other root takes requests of its rules.
    pub fn roots(&self) -> impl Iterator<Item = &Roots<'a, 'm>> {
        self.0.iter().map(Vec::as_slice)
    }
}
