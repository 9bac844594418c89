//! An HTTP connection manager: its filters, its routes and its limits.

use envoy_yaml::{Chain, Filter, Manifest, Node, NodeAtPath, Span};

use super::http_filter::HttpFilter;
use super::listener::Listener;
use super::route::RouteTable;
use super::stats_name::canonical_stats_name;
use super::{Field, WINDOW, find_all};

/// Envoy's default.
const STREAM_IDLE_SECONDS: f64 = 300.0;

/// A connection manager, or a bare list of HTTP filters.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionManager<'m>(&'m Chain);

view! {
    /// An entry of `upgrade_configs`.
    Upgrade
}

impl<'m> ConnectionManager<'m> {
    pub const EARLY_MUTATIONS: &'static str = "early_header_mutation_extensions";

    pub fn from_index(manifest: &'m Manifest, index: usize) -> Option<Self> {
        manifest.chains.get(index).map(Self)
    }

    pub fn all(manifest: &'m Manifest) -> impl Iterator<Item = Self> {
        manifest.chains.iter().map(Self)
    }

    /// The manager of each of the listener's filter chains.
    pub fn all_of(manifest: &'m Manifest, listener: Listener<'_>) -> Vec<Self> {
        Self::all(manifest)
            .filter(|manager| manager.listener().map(Listener::path) == Some(listener.path()))
            .filter(|manager| !manager.is_bare_list())
            .collect()
    }

    pub fn from_listener(manifest: &'m Manifest, listener: Listener<'_>) -> Option<Self> {
        manifest.listener_chain(listener.placed()).map(Self)
    }

    /// The manager that has the filter.
    pub fn containing(manifest: &'m Manifest, filter: &Filter) -> Option<Self> {
        let (index, _) = filter.chain?;
        Self::from_index(manifest, index)
    }

    /// The filter's entry among the HTTP filters of its manager.
    pub fn entry(manifest: &'m Manifest, filter: &Filter) -> Option<HttpFilter<'m>> {
        let (index, position) = filter.chain?;
        let manager = Self::from_index(manifest, index)?;
        manager.http_filters().get(position).copied()
    }

    pub fn path(self) -> &'m str {
        &self.0.path
    }

    pub const fn node(self) -> &'m Node {
        &self.0.manager
    }

    pub const fn span(self) -> Span {
        self.0.manager.span()
    }

    /// Whether this is only a list of HTTP filters. It then has no settings, and may be only a part
    /// of the chain.
    pub fn is_bare_list(self) -> bool {
        !self.0.is_manager()
    }

    pub fn listener(self) -> Option<Listener<'m>> {
        self.0.listener.as_deref().map(Listener::from)
    }

    /// The name of the filter chain that has the manager.
    pub fn filter_chain_name(self) -> Option<&'m str> {
        self.listener()?.chain_name(self.node())
    }

    /// What the names of its statistics begin with.
    pub fn stats_scope(self) -> String {
        let prefix = self.node().text_field("stat_prefix").unwrap_or_default();
        canonical_stats_name(&format!("http.{prefix}"))
    }

    pub fn http_filters(self) -> Vec<HttpFilter<'m>> {
        HttpFilter::list(&self.0.manager)
    }

    pub fn upgrades(self) -> impl Iterator<Item = Upgrade<'m>> {
        self.0.manager.list("upgrade_configs").iter().map(Upgrade)
    }

    /// The route table, whether it is inline or referenced by name.
    pub fn routes(self, manifest: &Manifest) -> Option<NodeAtPath> {
        manifest.route_table(self.0)
    }

    /// Lists the route tables that the manager may use. That is normally its one table. With
    /// `scoped_routes`, it is those written inside this manager and those that stand outside every
    /// manager.
    pub fn possible_tables(self, manifest: &Manifest) -> Vec<NodeAtPath> {
        if let Some(table) = self.routes(manifest) {
            return vec![table];
        }
        if self.0.manager.get("scoped_routes").is_none() {
            return Vec::new();
        }

        let is_inline = |table: &NodeAtPath| {
            manifest
                .chains
                .iter()
                .any(|chain| table.path.starts_with(&chain.path))
        };
        manifest
            .routes
            .iter()
            .filter(|table| table.path.starts_with(self.path()) || !is_inline(table))
            .cloned()
            .collect()
    }

    /// Whether any of its filters or early mutations names this header.
    pub fn may_set_header(self, header: &str) -> bool {
        let header = header.to_ascii_lowercase();
        let names_header = |node: &Node| {
            node.text()
                .is_some_and(|text| text.to_ascii_lowercase().contains(&header))
        };

        ["http_filters", Self::EARLY_MUTATIONS]
            .into_iter()
            .filter_map(|name| self.0.manager.get(name))
            .any(|list| list.any(&names_header))
    }

    /// The header mutations that run before the route is chosen, in their order.
    pub fn early_mutations(self) -> Vec<&'m Node> {
        let extensions = self.0.manager.list(Self::EARLY_MUTATIONS);
        let lists = find_all(extensions, |node| node.get("mutations"));

        // The filter of the same type has a map of this name, so a single mutation is no list yet.
        let mut mutations = Vec::new();
        for list in lists {
            mutations.extend(list.items());
            mutations.extend(list.is_map().then_some(list));
        }
        mutations
    }

    /// The line of an early mutation that sets or removes this header.
    pub fn early_mutation_span(self, header: &str) -> Option<Span> {
        let names = find_all(self.early_mutations(), |node| {
            node.get("key").or(node.get("remove"))
        });

        names
            .into_iter()
            .find(|name| {
                name.text()
                    .is_some_and(|name| name.eq_ignore_ascii_case(header))
            })
            .map(Node::span)
    }

    /// Whether the manager has `internal_address_config`, without which Envoy treats no caller as
    /// internal.
    pub fn has_internal_callers(self) -> bool {
        self.0.manager.get("internal_address_config").is_some()
    }

    pub fn inline_routes(self) -> Option<RouteTable<'m>> {
        self.0.manager.get("route_config").map(RouteTable::from)
    }

    /// The inline table, unless further virtual hosts come from VHDS.
    pub fn static_routes(self) -> Option<RouteTable<'m>> {
        self.inline_routes()
            .filter(|table| !table.has_discovered_hosts())
    }

    /// The field that has the manager's routes, or says where they are.
    pub(super) fn route_source(self) -> Option<&'m Node> {
        ["route_config", "rds", "scoped_routes"]
            .into_iter()
            .find_map(|name| self.0.manager.get(name))
    }

    pub fn route_source_span(self) -> Span {
        self.route_source().map_or(self.span(), Node::span)
    }

    pub fn has_route_source_of(self, other: Self) -> bool {
        let source = |manager: Self| manager.route_source().map(Node::to_json);
        source(self) == source(other)
    }

    pub fn uses_rds(self) -> bool {
        self.0.manager.get("rds").is_some()
    }

    /// The name of the route table that the manager gets by RDS.
    pub fn rds_table_name(self) -> Option<&'m str> {
        self.0.manager.at(&["rds", "route_config_name"])?.text()
    }

    pub fn access_logs(self) -> &'m [Node] {
        self.0.manager.list("access_log")
    }

    pub fn tracing(self) -> Option<&'m Node> {
        self.0.manager.get("tracing")
    }

    pub fn accepts_only_http1(self) -> bool {
        self.0.manager.text_field("codec_type") == Some("HTTP1")
    }

    pub fn allows_custom_methods(self) -> Field<bool> {
        Field::new(
            &self.0.manager,
            &["http_protocol_options", "allow_custom_methods"],
        )
        .flag()
    }

    /// The window of an HTTP/2 stream, in bytes.
    pub fn stream_window(self) -> Field<Option<u64>> {
        stream_window(&self.0.manager).read(Node::integer)
    }

    /// The `stream_idle_timeout`, or Envoy's default. Zero turns it off.
    pub fn stream_idle_seconds(self) -> Field<f64> {
        Field::new(&self.0.manager, &["stream_idle_timeout"])
            .read(Node::seconds)
            .or(STREAM_IDLE_SECONDS)
    }

    pub fn uses_remote_address(self) -> Field<bool> {
        Field::new(&self.0.manager, &["use_remote_address"]).flag()
    }

    /// What the manager does with `x-forwarded-client-cert`.
    pub fn client_certificate_details(self) -> Field<&'m str> {
        Field::new(&self.0.manager, &["forward_client_cert_details"])
            .read(Node::text)
            .or("SANITIZE")
    }

    pub fn normalizes_path(self) -> Field<bool> {
        Field::new(&self.0.manager, &["normalize_path"]).flag()
    }

    pub fn merges_slashes(self) -> Field<bool> {
        Field::new(&self.0.manager, &["merge_slashes"]).flag()
    }

    /// Whether a path with escaped slashes is refused, redirected or unescaped.
    pub fn handles_escaped_slashes(self) -> Field<bool> {
        let action =
            Field::new(&self.0.manager, &["path_with_escaped_slashes_action"]).read(Node::text);
        action.map(|action| {
            !matches!(
                action,
                None | Some("IMPLEMENTATION_SPECIFIC_DEFAULT" | "KEEP_UNCHANGED")
            )
        })
    }
}

impl<'m> Upgrade<'m> {
    /// The upgrade's filters. Unless this list is empty, it replaces the manager's own.
    pub fn filters(self) -> Field<Vec<HttpFilter<'m>>> {
        let filters = Field::new(self.0, &["filters"]);
        filters.map(|list| {
            list.into_iter()
                .flat_map(Node::items)
                .map(HttpFilter::from)
                .collect()
        })
    }
}

pub fn stream_window(manager: &Node) -> Field<Option<&Node>> {
    Field::new(manager, &["http2_protocol_options", WINDOW])
}
