//! Tells whether `jwt_authn` demands a token of the requests that some rules cover.

use envoy_yaml::Manifest;
use idempotency::config::Config;

use super::header_origin::levels_by_cluster;
use super::header_setter::{may_disable, requirement_name};
use super::jwt_rules::{JwtRules, WantedToken};
use crate::envoy::{ConnectionManager, HttpFilter, Route, RouteLevel};
use crate::paths::overlap::RuleSet;
use crate::paths::route_table;

/// Whether the covered requests that a manager forwards have a verified token. The greatest of
/// several values holds for all their requests together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenDemand {
    /// The manager forwards no covered request.
    NoRequests,
    Always,
    /// Some request may pass without a token, or the files don't show the routes.
    NotAlways,
}

/// A `jwt_authn` filter.
struct Verifier<'m> {
    filter: HttpFilter<'m>,
    rules: JwtRules<'m>,
}

impl TokenDemand {
    /// Looks at the requests of the wanted ones among `rules`.
    pub fn find(
        manifest: &Manifest,
        manager: ConnectionManager<'_>,
        config: &Config,
        rules: &RuleSet<'_>,
    ) -> Self {
        let tables = manager.possible_tables(manifest);
        let filters = manager.http_filters().into_iter();
        let verifiers: Vec<Verifier<'_>> = filters
            .filter_map(|filter| Verifier::new(filter, config, rules))
            .collect();
        if tables.is_empty() || verifiers.is_empty() {
            return Self::NotAlways;
        }

        let mut demand = Self::NoRequests;
        for table in &tables {
            route_table::walk(&table.node, config, |visited| {
                let route = visited.route();
                if route.action().is_none() || !visited.is_covered_as_written(rules) {
                    return;
                }

                for levels in levels_by_cluster(visited) {
                    let has_token = verifiers
                        .iter()
                        .any(|verifier| verifier.guards(route, &levels));
                    demand = demand.max(if has_token {
                        Self::Always
                    } else {
                        Self::NotAlways
                    });
                }
            });
        }

        demand
    }
}

impl<'m> Verifier<'m> {
    /// Returns `None` for a filter of another kind.
    fn new(filter: HttpFilter<'m>, config: &'m Config, rules: &RuleSet<'_>) -> Option<Self> {
        let settings = filter
            .config()
            .filter(|_| filter.package() == Some("jwt_authn"))?;

        Some(Self {
            filter,
            rules: JwtRules::new(settings, WantedToken::Any, config, rules),
        })
    }

    /// Whether the covered requests of a route need a token. `levels` begins with the most specific.
    fn guards(&self, route: Route<'_>, levels: &[RouteLevel<'_>]) -> bool {
        let setting = levels
            .iter()
            .flat_map(|level| self.filter.settings_in(*level))
            .next();
        let requirement = setting.and_then(requirement_name);
        let covers_any_path = route.named_rule().is_some();

        !may_disable(setting.unwrap_or(self.filter.node()))
            && self
                .rules
                .guard_covered(route, requirement, covers_any_path)
    }
}
