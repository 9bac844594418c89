//! Reads the HTTP filters in front of the idempotency filter, as the covered requests meet them.

use envoy_model::envoy::spelling::with_proto_names;
use envoy_model::envoy::{FilterPosition, HttpFilter, Route};
use envoy_model::meaning::{Change, Effects};
use envoy_yaml::{Node, NodeAtPath};
use idempotency::config::Config;
use serde_json::Value;

use super::route_settings::RouteSettings;
use super::settings::{fields, remove_field};
use super::tokens::Verifier;

/// What a listener has in front of the filter.
pub struct Front<'m> {
    pub position: FilterPosition<'m>,
    /// Has the rules that made the records.
    pub config: &'m Config,
    /// The routes to take into account.
    pub tables: &'m [NodeAtPath],
    pub filters: Vec<FrontFilter<'m>>,
}

pub struct FrontFilter<'m> {
    pub effects: Effects<'m>,
    /// Its entry of `http_filters`, without its name.
    pub entry: Value,
    pub route_settings: RouteSettings,
    /// `None` unless it is a `jwt_authn` whose requirements can be read.
    pub verifier: Option<Verifier>,
}

impl<'m> Front<'m> {
    pub fn new(position: FilterPosition<'m>, config: &'m Config, tables: &'m [NodeAtPath]) -> Self {
        let all_effects = Effects::in_front(position);

        // Then a rule's `match` doesn't say with which path its requests pass a filter.
        let names_rule = |node: &Node| Route::from(node).named_rule().is_some();
        let covers_any_path = tables.iter().any(|table| table.node.any(&names_rule))
            || all_effects
                .iter()
                .any(|effects| effects.on_target() == Change::Written);

        let mut filters = Vec::new();
        for effects in all_effects {
            let route_settings = RouteSettings::new(effects.filter, config, tables);
            let verifier = Verifier::new(
                effects.filter,
                (!covers_any_path).then_some(config),
                (!tables.is_empty()).then_some(&route_settings),
            );

            filters.push(FrontFilter {
                entry: entry_without_name(effects.filter),
                effects,
                route_settings,
                verifier,
            });
        }

        Self {
            position,
            config,
            tables,
            filters,
        }
    }
}

impl FrontFilter<'_> {
    /// `None` for a filter that Envoy discovers later, which may be of any kind.
    pub fn package(&self) -> Option<&str> {
        let filter = self.effects.filter;
        let package = filter.without_matcher().package();

        package.filter(|_| !filter.is_discovered())
    }

    /// Whether it has this package, and no matcher decides when it runs.
    pub fn is_plain(&self, package: &str) -> bool {
        !self.effects.filter.is_discovered() && self.effects.filter.package() == Some(package)
    }

    /// Whether it has a field of this name at any depth, or a covered route has one for it.
    pub fn has_field(&self, name: &str) -> bool {
        !self.fields(name).is_empty()
    }

    /// The values of the fields with this name, also in what covered routes set for it.
    pub fn fields(&self, name: &str) -> Vec<&Value> {
        let mut found = fields(&self.entry, name);
        for setting in self.route_settings.values() {
            found.extend(fields(setting, name));
        }
        found
    }

    /// Whether the text occurs in its settings, or in what covered routes set for it.
    pub fn mentions(&self, text: &str) -> bool {
        let mut settings = self.route_settings.values().iter().chain([&self.entry]);

        settings.any(|setting| setting.to_string().contains(text))
    }
}

fn entry_without_name(filter: HttpFilter<'_>) -> Value {
    let mut entry = with_proto_names(filter.node());

    // Without a configuration, the name says which filter it is.
    if filter.config().is_some() {
        remove_field(&mut entry, "/name");
    }
    entry
}
