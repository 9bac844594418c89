//! Finds the [gaps](Gap) of a filter that sets a header.

use envoy_yaml::Node;
use idempotency::config::Config;

use super::gap::Gap;
use super::jwt_rules::{JwtRules, WantedToken};
use super::lua_writes::always_replaces;
use super::request_changes::RequestChanges;
use crate::automaton::Automaton;
use crate::envoy::{HttpFilter, Route, RouteLevel, StringMatcher, is_on};
use crate::paths::overlap::RuleSet;

const LENIENT_SETTINGS: [&str; 5] = [
    "failure_mode_allow",
    "filter_enabled",
    "filter_enabled_metadata",
    "shadow_mode",
    "allow_missing",
];

/// A filter whose settings, or those of some route, say that it sets or removes a header.
pub(super) struct HeaderSetter<'m> {
    filter: HttpFilter<'m>,
    header: &'m str,
    /// Its gap on the routes that have no settings for it, apart from `jwt_rules`.
    usual_gap: Option<Gap>,
    jwt_rules: Option<JwtRules<'m>>,
}

impl<'m> HeaderSetter<'m> {
    /// The wanted ones among `rules` are those that read the header.
    pub fn new(
        filter: HttpFilter<'m>,
        header: &'m str,
        config: &'m Config,
        rules: &RuleSet<'_>,
    ) -> Self {
        let jwt_rules = filter
            .config()
            .filter(|_| filter.package() == Some("jwt_authn"))
            .map(|settings| {
                JwtRules::new(settings, WantedToken::SetsHeader(header), config, rules)
            });

        Self {
            filter,
            header,
            usual_gap: gap_of_settings(filter, header, &[]),
            jwt_rules,
        }
    }

    /// Its gap where the files don't show the routes.
    pub fn gap_without_routes(&self) -> Option<Gap> {
        let has_token = self.jwt_rules.as_ref().is_none_or(JwtRules::guard_rules);
        self.usual_gap.or((!has_token).then_some(Gap::NoToken))
    }

    /// Its gap on a route. `levels` begins with the most specific one. With `covers_any_path`, the
    /// rules' own paths don't limit which requests of the route are covered.
    pub fn gap(
        &self,
        route: Route<'_>,
        levels: &[RouteLevel<'_>],
        covers_any_path: bool,
    ) -> Option<Gap> {
        let settings: Vec<&Node> = levels
            .iter()
            .flat_map(|level| self.filter.settings_in(*level))
            .collect();

        let gap = if settings.is_empty() {
            self.usual_gap
        } else {
            gap_of_settings(self.filter, self.header, &settings)
        };
        let Some(jwt_rules) = self.jwt_rules.as_ref().filter(|_| gap.is_none()) else {
            return gap;
        };

        let requirement = settings.first().copied().and_then(requirement_name);
        let has_token = jwt_rules.guard_covered(route, requirement, covers_any_path);
        (!has_token).then_some(Gap::NoToken)
    }
}

/// The gap of a filter with these settings of a route, of which the most specific is the first.
fn gap_of_settings(filter: HttpFilter<'_>, header: &str, settings: &[&Node]) -> Option<Gap> {
    let config = filter.config().unwrap_or(&Node::NULL);
    if config.get("extension_config").is_some() || filter.package() == Some("composite") {
        return Some(Gap::Matcher);
    }

    let decisive = settings.first().copied().unwrap_or(filter.node());
    if may_disable(decisive) {
        return Some(Gap::Disabled);
    }

    for name in LENIENT_SETTINGS {
        if may_be_on(config, name) {
            return Some(Gap::Lenient(name));
        }
    }

    let mut all: Vec<&Node> = settings.iter().map(|setting| fields(setting)).collect();
    all.push(config);

    if filter.package() == Some("lua") {
        let script = script_of(config, fields(decisive));
        let is_sure = script.is_some_and(|script| always_replaces(script, header));
        return (!is_sure).then_some(Gap::Script);
    }
    if filter.is_header_mutation() {
        let mutations: Vec<&Node> = all
            .into_iter()
            .flat_map(|part| part.list_at(&["mutations", "request_mutations"]))
            .collect();
        return mutation_gap(&mutations, header);
    }

    let is_declared = RequestChanges::from_settings(filter, &all).has_header(header);
    (!is_declared).then_some(Gap::OnlySomeRoutes)
}

/// The gap of a list of header mutations.
pub(super) fn mutation_gap(mutations: &[&Node], header: &str) -> Option<Gap> {
    let mut gap = Some(Gap::OnlySomeRoutes);

    for mutation in mutations {
        if removes(mutation, header) {
            gap = None;
        }

        let Some(append) = mutation.get("append") else {
            continue;
        };
        let text = |name| append.at(&["header", name]).and_then(Node::text);
        if !text("key").is_some_and(|key| key.eq_ignore_ascii_case(header)) {
            continue;
        }

        let value = text("value").unwrap_or_default();
        let may_be_empty = value.is_empty() || value.contains(['%', '$']);
        let is_applied = !may_be_empty || append.flag("keep_empty_value");
        let action = match append.get("append_action") {
            Some(action) => action.text().unwrap_or_default(),
            None => "APPEND_IF_EXISTS_OR_ADD",
        };

        gap = if gap.is_none() || (is_applied && action.starts_with("OVERWRITE_")) {
            None
        } else if gap == Some(Gap::Appended) || (is_applied && action.starts_with("APPEND_")) {
            Some(Gap::Appended)
        } else {
            Some(Gap::EmptyValue)
        };
    }

    gap
}

fn removes(mutation: &Node, header: &str) -> bool {
    if let Some(name) = mutation.text_field("remove") {
        return name.eq_ignore_ascii_case(header);
    }

    mutation
        .at(&["remove_on_match", "key_matcher"])
        .and_then(|matcher| StringMatcher::from(matcher).to_regex())
        .and_then(|pattern| Automaton::from_pattern(&pattern))
        .is_some_and(|automaton| automaton.takes(header.as_bytes()))
}

/// The script that a Lua filter runs on a route with this setting, if the file has its text.
fn script_of<'m>(config: &'m Node, setting: &'m Node) -> Option<&'m str> {
    let is_of_route = setting.has_type(".LuaPerRoute");

    let source = if let Some(source) = setting.get("source_code") {
        source
    } else if is_of_route && let Some(name) = setting.text_field("name") {
        config.at(&["source_codes", name])?
    } else if let Some(source) = config.get("default_source_code") {
        source
    } else {
        return config.text_field("inline_code");
    };
    source.text_field("inline_string")
}

/// Whether a filter's entry, or a route's setting for the filter, may switch it off.
pub(super) fn may_disable(setting: &Node) -> bool {
    let is_unreadable = setting.text().is_some();

    is_unreadable || may_be_on(setting, "disabled") || may_be_on(fields(setting), "disabled")
}

/// The entry of `requirement_map` that a route's setting for `jwt_authn` names.
pub(super) fn requirement_name(setting: &Node) -> Option<&str> {
    fields(setting).text_field("requirement_name")
}

/// The fields of a route's setting, also from inside a `FilterConfig` or a `TypedStruct`.
fn fields(setting: &Node) -> &Node {
    let inner = setting.get("config").unwrap_or(setting);
    inner.typed().map_or(inner, |(_, fields)| fields)
}

/// A template's variable counts as on.
fn may_be_on(parent: &Node, name: &str) -> bool {
    parent.get(name).is_some_and(is_on)
}
