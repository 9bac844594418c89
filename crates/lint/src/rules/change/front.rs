//! Reads the HTTP filters in front of the idempotency filter, as the covered requests meet them.

use idempotency::config::Config;
use idempotency_manifest::{Node, Placed};
use idempotency_model::envoy::spelling::with_proto_names;
use idempotency_model::envoy::{HttpFilter, Route, Site, find_all};
use idempotency_model::meaning::{Change, Effects};
use idempotency_model::paths::overlap::{Overlap, RuleSet};
use idempotency_model::paths::route_table::{self, VisitedRoute};
use serde_json::{Value, json};

use super::tokens::Verifier;

/// What a listener has in front of the filter.
pub struct Front<'m> {
    pub site: Site<'m>,
    /// Has the rules that made the records.
    pub config: &'m Config,
    /// The routes to take into account.
    pub tables: &'m [Placed],
    pub filters: Vec<FrontFilter<'m>>,
}

pub struct FrontFilter<'m> {
    pub effects: Effects<'m>,
    /// Its entry of `http_filters`, without its name.
    pub entry: Value,
    pub of_routes: RouteSettings,
    /// `None` unless it is a `jwt_authn` whose requirements can be read.
    pub verifier: Option<Verifier>,
}

/// What the covered routes set for a filter.
pub enum RouteSettings {
    /// All have these, so it doesn't matter which of them takes a request.
    Alike(Vec<Value>),
    /// Each route's condition with its settings, in their order.
    Different(Vec<Value>),
}

impl<'m> Front<'m> {
    pub fn new(site: Site<'m>, config: &'m Config, tables: &'m [Placed]) -> Self {
        let all_effects = Effects::in_front(site);

        // Then a rule's `match` doesn't say with which path its requests pass a filter.
        let names_rule = |node: &Node| Route::from(node).named_rule().is_some();
        let covers_any_path = tables.iter().any(|table| table.node.any(&names_rule))
            || all_effects
                .iter()
                .any(|effects| effects.of_target() == Change::Written);

        let mut filters = Vec::new();
        for effects in all_effects {
            let of_routes = RouteSettings::new(effects.filter, config, tables);
            let verifier = Verifier::new(
                effects.filter,
                Some(config).filter(|_| !covers_any_path),
                Some(&of_routes).filter(|_| !tables.is_empty()),
            );

            filters.push(FrontFilter {
                entry: entry_without_name(effects.filter),
                effects,
                of_routes,
                verifier,
            });
        }

        Self {
            site,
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
        for setting in self.of_routes.values() {
            found.extend(fields(setting, name));
        }
        found
    }

    /// Whether the text occurs in its settings, or in what covered routes set for it.
    pub fn mentions(&self, text: &str) -> bool {
        let mut settings = self.of_routes.values().iter().chain([&self.entry]);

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

impl RouteSettings {
    fn new(filter: HttpFilter<'_>, config: &Config, tables: &[Placed]) -> Self {
        let Some(name) = filter.name() else {
            return Self::Alike(Vec::new());
        };
        let names_filter = |table: &Placed| table.node.any(&|node| node.get(name).is_some());
        if !tables.iter().any(names_filter) {
            return Self::Alike(Vec::new());
        }

        let rules = RuleSet::enforced(config);
        let mut routes = Vec::new();
        for table in tables {
            route_table::walk(&table.node, config, |visited| {
                if visited.overlap(&rules) != Overlap::No {
                    let domains: Vec<&str> = visited.host().domains().collect();
                    let condition = visited.route().node().get("match").map(with_proto_names);
                    let requests = json!([domains, condition]);
                    routes.push((requests, settings_of_route(name, visited)));
                }
            });
        }

        let first = routes.first().map(|(_, settings)| settings.clone());
        let first = first.unwrap_or_default();
        if routes.iter().all(|(_, settings)| *settings == first) {
            return Self::Alike(first);
        }

        Self::Different(routes.into_iter().map(|route| json!(route)).collect())
    }

    pub fn values(&self) -> &[Value] {
        match self {
            Self::Alike(values) | Self::Different(values) => values,
        }
    }
}

/// What a route sets or inherits for the filter with this name, the most specific first.
fn settings_of_route(name: &str, visited: &VisitedRoute<'_, '_>) -> Vec<Value> {
    let [route, host, table] = visited.levels;
    let path = ["typed_per_filter_config", name];

    // A route's weighted clusters have such settings too.
    let mut nodes = find_all([route], |level| level.at(&path));
    nodes.extend(host.at(&path));
    nodes.extend(table.at(&path));

    let mut settings: Vec<Value> = nodes.into_iter().map(with_proto_names).collect();
    if let Some(metadata) = route.at(&["metadata", "filter_metadata", name]) {
        settings.push(json!({ "metadata": metadata.to_json() }));
    }
    settings
}

/// The values of the fields with this name, at any depth.
pub fn fields<'v>(settings: &'v Value, name: &str) -> Vec<&'v Value> {
    let mut found = Vec::from_iter(settings.get(name));

    if let Some(members) = settings.as_object() {
        found.extend(members.values().flat_map(|member| fields(member, name)));
    }
    if let Some(items) = settings.as_array() {
        found.extend(items.iter().flat_map(|item| fields(item, name)));
    }
    found
}

/// The items of the list at a JSON pointer. Envoy takes a single value for a list of one.
pub fn items<'v>(settings: &'v Value, pointer: &str) -> &'v [Value] {
    match settings.pointer(pointer) {
        Some(Value::Array(items)) => items,
        Some(single) => std::slice::from_ref(single),
        None => &[],
    }
}

pub fn text<'v>(settings: &'v Value, pointer: &str) -> Option<&'v str> {
    settings.pointer(pointer)?.as_str()
}

/// Whether the switch at a JSON pointer is set to anything but `false`, such as a variable.
pub fn may_be_on(settings: &Value, pointer: &str) -> bool {
    settings
        .pointer(pointer)
        .is_some_and(|switch| *switch != false)
}

/// Removes the field at a JSON pointer, and returns its value.
pub fn remove_field(settings: &mut Value, pointer: &str) -> Option<Value> {
    let (parent, name) = pointer.rsplit_once('/')?;

    settings.pointer_mut(parent)?.as_object_mut()?.remove(name)
}
