//! What an HTTP filter may do to a request before the next filter sees it.

use envoy_templates::blocks::Uncovered;
use envoy_yaml::{Manifest, Node, NodeAtPath};

use super::lua_writes::LuaWrites;
use super::reader::unreadable_lua_sources;
use super::request_changes::RequestChanges;
use super::texts::is_script;
use crate::envoy::{ConnectionManager, FilterPosition, HttpFilter, RouteTable, find_all};

/// The packages of the filters that change nothing but the headers which their settings name, or
/// that decode each request in the same way. The members of a `composite` count on their own.
#[rustfmt::skip]
const PREDICTABLE: &[&str] = &[
    "adaptive_concurrency", "admission_control", "alternate_protocols_cache", "api_key_auth",
    "bandwidth_limit", "basic_auth", "buffer", "cache", "cache_v2", "cdn_loop", "composite",
    "compressor", "connect_grpc_bridge", "cors", "csrf", "custom_response", "decompressor",
    "dynamic_forward_proxy", "fault", "file_system_buffer", "gcp_authn", "geoip",
    "grpc_field_extraction", "grpc_http1_bridge", "grpc_stats", "grpc_web", "header_mutation",
    "header_to_metadata", "health_check", "ip_tagging", "json_to_metadata", "jwt_authn",
    "local_ratelimit", "oauth2", "on_demand", "original_src", "rate_limit_quota", "ratelimit",
    "rbac", "router", "set_filter_state", "set_metadata", "stateful_session", "tap",
];
/// The filters that Istio puts into every chain, for its telemetry and its peers' identities.
const OF_ISTIO: [&str; 6] = [
    "istio.alpn",
    "istio.metadata_exchange",
    "istio.stats",
    "istio_authn",
    "waypoint_downstream_peer_metadata",
    "waypoint_upstream_peer_metadata",
];

const TARGET: [Area; 3] = [Area::Method, Area::Host, Area::Path];
const EVERYTHING: [Area; 5] = [
    Area::Method,
    Area::Host,
    Area::Path,
    Area::Headers,
    Area::Body,
];

/// A part of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Area {
    Method,
    Host,
    Path,
    Query,
    Headers,
    Body,
}

/// Whether a filter changes something. The variants rise in certainty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    No,
    /// That is up to code or a server that the files don't show.
    Unseen,
    /// Its settings or its script say so.
    Written,
}

pub struct Effects<'m> {
    pub filter: HttpFilter<'m>,
    declared: RequestChanges<'m>,
    scripts: LuaWrites,
    written: Vec<Area>,
    unseen: Vec<Area>,
    /// The headers that a mutation adds only if the client has sent none.
    defaulted_headers: Vec<String>,
}

impl<'m> Effects<'m> {
    /// Lists the effects of these filters of a manager, without the project's own filters and those
    /// that never run.
    pub fn for_filters(
        manifest: &Manifest,
        manager: ConnectionManager<'_>,
        filters: &[HttpFilter<'m>],
    ) -> Vec<Self> {
        let tables = manager.possible_tables(manifest);
        let own_entries: Vec<&Node> = manifest
            .instances()
            .filter_map(|instance| ConnectionManager::entry(manifest, instance))
            .map(HttpFilter::node)
            .collect();

        filters
            .iter()
            .filter(|filter| !filter.is_generated() && !own_entries.contains(&filter.node()))
            .filter_map(|filter| Self::new(*filter, &tables))
            .collect()
    }

    /// Lists the effects of the filters in front of the idempotency filter.
    pub fn in_front(position: FilterPosition<'m>) -> Vec<Self> {
        Self::for_filters(position.manifest, position.manager, &position.in_front())
    }

    /// Whether the filter's matcher may not learn of an internal redirect, because its header has
    /// another name, or a filter in front removes it.
    pub fn on_redirect_header(position: FilterPosition<'m>) -> Change {
        let by_prefix = match position.manifest.header_prefix {
            Some(_) => Change::Unseen,
            None => Change::No,
        };
        Self::in_front(position)
            .iter()
            .map(|effects| effects.on_header(Uncovered::REDIRECT_HEADER))
            .fold(by_prefix, Change::max)
    }

    fn new(filter: HttpFilter<'m>, tables: &[NodeAtPath]) -> Option<Self> {
        let mut settings = vec![filter.node()];
        for table in tables {
            let mut of_routes = filter.all_settings(Some(RouteTable::from(&table.node)));
            of_routes.pop();
            settings.extend(of_routes);
        }

        let is_never_enabled =
            filter.is_disabled_by_default().value && !tables.is_empty() && settings.len() == 1;
        if is_never_enabled || filter.name().is_some_and(|name| OF_ISTIO.contains(&name)) {
            return None;
        }

        let mut effects = Self {
            filter,
            declared: RequestChanges::from_settings(filter, &settings),
            scripts: LuaWrites::default(),
            written: Vec::new(),
            unseen: Vec::new(),
            defaulted_headers: find_all(settings.iter().copied(), defaulted_header),
        };
        if effects.declared.has_query {
            effects.written.push(Area::Query);
        }

        effects.read(filter.without_matcher(), &settings, !tables.is_empty());
        for action in find_all(settings.iter().copied(), as_composite_action) {
            effects.read_composite_action(action);
        }
        Some(effects)
    }

    fn read_composite_action(&mut self, action: &Node) {
        let chain = action.list_at(&["filter_chain", "typed_config"]);
        let members: Vec<&Node> = chain.iter().chain(action.get("typed_config")).collect();
        if members.is_empty() {
            self.unseen.extend(EVERYTHING);
        }

        for member in members {
            self.read(member.into(), &[member], true);
        }
    }

    /// Adds what a filter of this kind does with these settings.
    fn read(&mut self, filter: HttpFilter<'_>, settings: &[&Node], are_routes_known: bool) {
        match filter.package().filter(|_| !filter.is_discovered()) {
            Some("lua") => self.read_scripts(settings, are_routes_known),
            Some("ext_authz") => self.read_authorization(filter),
            Some("ext_proc") => self.read_processor(filter, settings),
            Some("grpc_json_transcoder") => self.written.extend([Area::Path, Area::Body]),
            Some(package) if PREDICTABLE.contains(&package) => {}
            Some(_) | None => self.unseen.extend(EVERYTHING),
        }
    }

    fn read_scripts(&mut self, settings: &[&Node], are_routes_known: bool) {
        let scripts = find_all(settings.iter().copied(), |node| {
            node.text().filter(|text| is_script(text))
        });
        for script in &scripts {
            self.scripts.read(script);
        }

        let has_script_elsewhere = settings
            .iter()
            .any(|setting| !unreadable_lua_sources(setting).is_empty());
        let relies_on_unknown_routes = scripts.is_empty() && !are_routes_known;
        if has_script_elsewhere || relies_on_unknown_routes || self.scripts.loads_code {
            self.unseen.extend(EVERYTHING);
        }
        if self.scripts.has_body {
            self.written.push(Area::Body);
        }
    }

    /// A server that speaks HTTP sets only the allowed headers. One that speaks gRPC sets any.
    fn read_authorization(&mut self, filter: HttpFilter<'_>) {
        let config = filter.config().unwrap_or(&Node::NULL);
        if config.get("http_service").is_some() {
            return;
        }

        match config.get("decoder_header_mutation_rules") {
            Some(rules) => self.unseen.extend(allowed_by(rules)),
            None => self
                .unseen
                .extend(TARGET.into_iter().chain([Area::Headers])),
        }
    }

    fn read_processor(&mut self, filter: HttpFilter<'_>, settings: &[&Node]) {
        let config = filter.config().unwrap_or(&Node::NULL);
        let modes = find_all(settings.iter().copied(), |node| node.get("processing_mode"));

        let gets_body = config.flag("allow_mode_override")
            || modes
                .iter()
                .any(|mode| !matches!(mode.text_field("request_body_mode"), None | Some("NONE")));
        let gets_headers = config.get("processing_mode").is_none()
            || modes
                .iter()
                .any(|mode| mode.text_field("request_header_mode") != Some("SKIP"));

        if gets_body {
            self.unseen.push(Area::Body);
        }
        if gets_headers || gets_body {
            let rules = config.get("mutation_rules").unwrap_or(&Node::NULL);
            self.unseen.extend(allowed_by(rules));
        }
    }

    /// Whether the filter changes this area. For a single header, ask [`Self::on_header`].
    pub fn on_area(&self, area: Area) -> Change {
        let names: &[&str] = match area {
            Area::Method => &[":method"],
            Area::Host => &[":authority", "host"],
            Area::Path => &[":path"],
            Area::Query | Area::Headers | Area::Body => &[],
        };
        let by_settings = if self.written.contains(&area) {
            Change::Written
        } else if self.unseen.contains(&area) {
            Change::Unseen
        } else {
            Change::No
        };

        names
            .iter()
            .map(|name| self.by_scripts(name))
            .fold(by_settings, Change::max)
    }

    /// Whether the filter changes the method, the host or the path.
    pub fn on_target(&self) -> Change {
        TARGET
            .into_iter()
            .map(|area| self.on_area(area))
            .fold(Change::No, Change::max)
    }

    /// Whether the filter sets or removes the ordinary header with this name in lower case.
    pub fn on_header(&self, name: &str) -> Change {
        if self.declared.has_header(name) {
            return Change::Written;
        }

        self.by_scripts(name).max(self.on_area(Area::Headers))
    }

    /// Like [`Self::on_header`], but a change counts only if it also applies to the client's own
    /// value.
    pub fn on_clients_header(&self, name: &str) -> Change {
        if self.defaulted_headers.iter().any(|header| header == name) {
            return Change::No;
        }

        let change = self.on_header(name);
        if self
            .scripts
            .open_headers
            .iter()
            .any(|header| header == name)
        {
            change.min(Change::Unseen)
        } else {
            change
        }
    }

    fn by_scripts(&self, name: &str) -> Change {
        let mut prefixes = self.scripts.header_prefixes.iter();

        if self.scripts.headers.iter().any(|header| header == name) {
            Change::Written
        } else if prefixes.any(|prefix| name.starts_with(prefix)) {
            Change::Unseen
        } else {
            Change::No
        }
    }

    /// Whether the filter may change the method, the host or the path, and leave the request on its
    /// route.
    pub fn may_keep_route_of_changed_target(&self) -> bool {
        let filter = self.filter.without_matcher();
        let chooses_again = match filter.package() {
            Some("lua") => !self.filter.is_lua_that_keeps_route(),
            Some("ext_authz") => filter.clears_route_cache(),
            Some(_) | None => false,
        };

        self.on_target() != Change::No && !chooses_again
    }

    /// Whether the request stays on its route, whatever the filter changes.
    pub fn keeps_route(&self) -> bool {
        !self.filter.may_reroute() || self.filter.is_lua_that_keeps_route()
    }

    /// The filter's name, for a message.
    pub fn name(&self) -> &'m str {
        self.filter.name().unwrap_or(self.filter.kind())
    }
}

/// What a server may change under Envoy's `HeaderMutationRules`.
fn allowed_by(rules: &Node) -> Vec<Area> {
    if rules.get("allow_expression").is_some() {
        return TARGET.into_iter().chain([Area::Headers]).collect();
    }
    if rules.flag("disallow_all") {
        return Vec::new();
    }

    let mut areas = vec![Area::Headers];
    if rules.flag("allow_all_routing") {
        areas.extend([Area::Method, Area::Host]);
    }
    if !rules.flag("disallow_system") {
        areas.push(Area::Path);
    }
    areas
}

fn as_composite_action(node: &Node) -> Option<&Node> {
    node.has_type(".ExecuteFilterAction").then_some(node)
}

fn defaulted_header(mutation: &Node) -> Option<String> {
    if mutation.text_field("append_action")? != "ADD_IF_ABSENT" {
        return None;
    }

    Some(
        mutation
            .at(&["header", "key"])?
            .text()?
            .to_ascii_lowercase(),
    )
}
