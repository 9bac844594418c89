//! Decides whether a rate limit can count detached requests in the execution listener.

use envoy_templates::snippet::has_direct_rule;
use envoy_yaml::Manifest;
use idempotency::config::Config;

use super::difference::Difference;
use super::table::ApiMessage;
use super::{Hop, Routing};
use crate::envoy::{ConnectionManager, HttpFilter};
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table;

/// Whether vouching for this filter asks for its place behind the idempotency filter. An unknown
/// rate limit needs that vouch to stay in front.
pub fn is_movable_limit(filter: HttpFilter<'_>, config: &Config) -> bool {
    let is_known = filter
        .package()
        .is_some_and(|package| ApiMessage::FilterInFront.look_up(package).is_some());

    filter.is_rate_limit() && is_known && !has_direct_rule(config)
}

impl<'m> Hop<'m> {
    /// Whether the execution listener behind `main` has all that this rate limit of `main` reads.
    pub fn can_take_limit(
        manifest: &'m Manifest,
        main: ConnectionManager<'m>,
        limit: HttpFilter<'m>,
        config: &Config,
    ) -> bool {
        let is_pinned = main
            .http_filters()
            .iter()
            .any(|filter| filter.passes_context());
        let hop = Self {
            manifest,
            main: Some(main),
            execution: main,
            filters_in_front: Vec::new(),
            filters_behind: vec![limit],
            routing: if is_pinned {
                Routing::pinned_behind(main)
            } else {
                Routing::Repeated
            },
        };

        let rules = RuleSet::filtered(config, |rule| rule.execute_timeout().is_some());
        let mut differences = hop.filter_differences();
        for table in main.possible_tables(manifest) {
            route_table::walk(&table.node, config, |visited| {
                if visited.overlap(&rules) != Overlap::No {
                    differences.extend(hop.filter_setting_differences(visited, &table.path));
                }
            });
        }

        is_movable_limit(limit, config) && !differences.iter().any(Difference::is_lost)
    }
}
