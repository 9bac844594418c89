//! Recognises what `envoy-snippet --into` adds to carry a request's context to the execution
//! listener: the route's ID, the filters that pass it on, and the copies of the routes.

use envoy_templates::blocks::{Pinning, Tracing};
use envoy_templates::run::REROUTE_SCRIPT;
use envoy_yaml::Node;
use idempotency::config::Condition;
use idempotency::http::header_names::NEEDS_BODY;

use super::connection_manager::ConnectionManager;
use super::http_filter::HttpFilter;
use super::route::{Route, RouteTable};

impl HttpFilter<'_> {
    /// Whether `envoy-snippet` or `run` has added the filter to serve the idempotency filter. Such
    /// a filter changes nothing that the service or the client sees.
    pub fn is_generated(self) -> bool {
        let is_body_reader = self.mentions("body_reader") && self.contains_type(".Wasm");

        self.belongs_to_retry_guard()
            || self.passes_context()
            || self.ungated().carries_table_id()
            || self.is_of_tracing()
            || self.writes_verdict()
            || self.only_reroutes()
            || self.mentions(NEEDS_BODY)
            || is_body_reader
    }

    /// Whether it is the Lua filter that `run` adds for an old Envoy. A script of that name or with
    /// that call may do more, so the whole script must be equal.
    fn only_reroutes(self) -> bool {
        let script = self.setting(&["default_source_code", "inline_string"]);

        self.name() == Some("reroute") && script.and_then(Node::text) == Some(REROUTE_SCRIPT)
    }

    /// Whether the filter replaces each header of the context, whatever the client has sent.
    pub fn passes_context(self) -> bool {
        let filter = self.ungated();

        Pinning::CONTEXT.iter().all(|header| {
            let is_removed = filter
                .removed_request_headers()
                .any(|name| name == header.name);
            let mut added = filter
                .added_request_headers()
                .filter(|added| added.name().is_some_and(|(name, _)| name == header.name));

            is_removed
                && added
                    .next()
                    .is_some_and(|added| added.value() == header.format)
                && added.next().is_none()
        })
    }

    /// Whether the filter only writes, requires or removes the ID of a route table.
    fn carries_table_id(self) -> bool {
        if self.package() == Some("fault") {
            return self.mentions(Pinning::ROUTE_ID_HEADER);
        }

        let removes_only_id = self
            .removed_request_headers()
            .eq([Pinning::ROUTE_ID_HEADER]);
        let adds_only_id = self.added_request_headers().all(|added| {
            added
                .name()
                .is_some_and(|(name, _)| name == Pinning::ROUTE_ID_HEADER)
        });
        removes_only_id && adds_only_id && self.added_response_headers().next().is_none()
    }

    /// Whether the filter fetches the trace headers for a detached request.
    pub fn fetches_trace_headers(self) -> bool {
        self.ungated()
            .setting(&["default_source_code", "inline_string"])
            .and_then(Node::text)
            .is_some_and(|script| script.trim_end().ends_with(Tracing::SCRIPT.trim_end()))
    }

    /// Whether the filter fetches the trace headers, or removes them from an inline request.
    pub(crate) fn is_of_tracing(self) -> bool {
        let filter = self.ungated();
        let only_removes_them = filter
            .removed_request_headers()
            .eq(Tracing::carriers().iter().map(String::as_str))
            && filter.added_request_headers().next().is_none();

        self.fetches_trace_headers() || only_removes_them
    }

    /// The chart has these filters without a gate.
    fn ungated(self) -> Self {
        self.behind_skipping_gate().unwrap_or(self)
    }
}

impl<'m> ConnectionManager<'m> {
    /// The manager's table, if that has pinned routes.
    pub fn pinned_routes(self) -> Option<RouteTable<'m>> {
        self.inline_routes()
            .filter(|table| table.node().text_field("name") == Some(Pinning::TABLE_NAME))
    }

    /// Whether the manager takes the client's address from a header of the context.
    pub fn reads_client_header(self) -> bool {
        self.node()
            .get("original_ip_detection_extensions")
            .is_some_and(|extensions| {
                extensions.any(&|node| node.text() == Some(Pinning::CLIENT_HEADER))
            })
    }

    /// The names for which the user has vouched, from the metadata of an execution listener.
    pub fn vouched_names(self) -> Vec<String> {
        let Some(listener) = self.listener() else {
            return Vec::new();
        };

        let path = [
            "metadata",
            "filter_metadata",
            Pinning::NAMESPACE,
            Pinning::VOUCHED,
        ];
        let names = listener.placed().node.list_at(&path);
        names
            .iter()
            .filter_map(Node::text)
            .map(str::to_owned)
            .collect()
    }
}

impl<'m> Route<'m> {
    /// The ID by which the execution listener finds its copies of this route.
    pub fn pinned_id(self) -> Option<&'m str> {
        self.pinning_setting("route_id")
    }

    /// Whether the route's requests run inline, because it lacks the mark that `execute_if` asks
    /// for.
    pub fn lacks_detached_mark(self, execute_if: &[Condition]) -> bool {
        let asks_for_mark = execute_if.contains(&Pinning::condition());

        asks_for_mark && self.pinning_setting("execution") != Some("detached")
    }

    /// Whether the route needs its condition on the path, to know which part of a path it replaces.
    pub fn rewrites_matched_path(self) -> bool {
        Pinning::PATH_REWRITES
            .iter()
            .any(|path| self.node().at(path).is_some())
    }

    /// The value that the route requires of a header.
    pub fn required_value(self, header: &str) -> Option<&'m str> {
        self.condition()
            .headers()
            .find(|condition| condition.name() == header && !condition.is_inverted())?
            .exact_value()
    }

    fn pinning_setting(self, name: &str) -> Option<&'m str> {
        self.node()
            .at(&["metadata", "filter_metadata", Pinning::NAMESPACE, name])?
            .text()
    }
}
