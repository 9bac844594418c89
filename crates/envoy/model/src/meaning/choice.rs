//! Finds where the execution listener may choose another route or cluster than the listener for
//! clients.

use std::cell::RefCell;
use std::collections::HashMap;

use envoy_yaml::{Node, Span};
use idempotency::http::header_names::{HOP_BY_HOP, NOT_EXECUTED};

use super::difference::Difference;
use super::reader::unreadable_lua_sources;
use super::request_changes::RequestChanges;
use super::{Effects, Hop, Routing, remedy};
use crate::envoy::{ConnectionManager, HttpFilter, RouteAction, RouteTable};
use crate::paths::route_table::VisitedRoute;

/// The names of the headers by which a rule covers a request, or a pinned route is found.
const TARGET_HEADERS: [&str; 5] = [":method", ":path", ":authority", "\"host\"", "'host'"];

impl Hop<'_> {
    /// Whether a filter in front may change the method, the path or the host, and leave the request
    /// on its route. A rule may then cover requests of any route.
    pub fn may_change_target(&self) -> bool {
        let is_suspect = self.filters_in_front.iter().any(|filter| {
            is_processor(*filter) || self.names_target(*filter) || self.hides_script(*filter)
        });

        let manager = self.main.unwrap_or(self.execution);
        is_suspect
            || Effects::for_filters(self.manifest, manager, &self.filters_in_front)
                .iter()
                .any(Effects::may_keep_route_of_changed_target)
    }

    /// Reports each filter that may make such a change. After a script's, a request may find no
    /// pinned route. After a processor's too, a listener that chooses again may take another one.
    pub(super) fn changed_target_differences(&self) -> Vec<Difference> {
        let Some(main) = self.main else {
            return Vec::new();
        };
        let mut found = Vec::new();

        for filter in &self.filters_in_front {
            let reason = if self.names_target(*filter) {
                "the script may change the method, the path or the host after Envoy has chosen a route"
            } else if self.routing == Routing::Repeated && is_processor_that_may_keep_route(*filter)
            {
                "the processor may change the path after Envoy has chosen a route, and the execution listener chooses again"
            } else {
                continue;
            };

            let name = filter.name().unwrap_or(filter.kind());
            let at = (main.path(), filter.span());
            found.push(Difference::unknown(name, at, reason.to_owned()));
        }

        found
    }

    /// Whether this is a script that keeps the route, and mentions the method, the path or the
    /// host.
    fn names_target(&self, filter: HttpFilter<'_>) -> bool {
        filter.is_lua_that_keeps_route()
            && !filter.is_generated()
            && self.has_text_in_settings(filter, &TARGET_HEADERS)
    }

    /// Whether this is a script that keeps the route, and whose code can't be read here.
    fn hides_script(&self, filter: HttpFilter<'_>) -> bool {
        filter.is_lua_that_keeps_route()
            && self.any_setting(filter, |setting| {
                !unreadable_lua_sources(setting).is_empty()
            })
    }
}

fn is_processor(filter: HttpFilter<'_>) -> bool {
    filter.without_matcher().package() == Some("ext_proc")
}

fn is_processor_that_may_keep_route(filter: HttpFilter<'_>) -> bool {
    let config = filter.without_matcher().config();
    let action = config.and_then(|config| config.text_field("route_cache_action"));

    is_processor(filter) && action != Some("CLEAR")
}

impl Difference {
    /// Reports that the manager's routes are not written in it. The user vouches for a table from
    /// RDS by its name.
    pub fn from_route_source(manager: ConnectionManager<'_>) -> Option<Self> {
        if manager.inline_routes().is_some() || manager.is_bare_list() {
            return None;
        }

        let table_name = manager
            .node()
            .at(&["rds", "route_config_name"])
            .and_then(Node::text);
        let name = table_name.unwrap_or("scoped_routes");
        let reason = format!(
            "the routes of {name} come from elsewhere, and may have any setting, now or later"
        );
        Some(Self::unknown(
            name,
            (manager.path(), manager.route_source_span()),
            reason,
        ))
    }

    /// Reports the `internal_only_headers` of a table by which an execution listener chooses again.
    /// That listener takes every request for external.
    pub fn from_internal_only_headers(table: RouteTable<'_>, path: &str) -> Option<Self> {
        let reason = "the execution listener removes the internal_only_headers again, after authentication has set them";

        Some(Self::lost(
            "internal_only_headers",
            (path, table.internal_only_headers_span()?),
            reason.to_owned(),
            remedy::WITHOUT_INTERNAL_ONLY,
        ))
    }
}

/// What the checks of a table's routes share. It takes a search of the whole table.
pub(crate) struct Choices<'m> {
    routing: Routing,
    /// What the filters in front change after Envoy has chosen the route.
    late_changes: Vec<RequestChanges<'m>>,
    /// The filters in front that may deny a request.
    denying_filters: Vec<HttpFilter<'m>>,
    /// The results of [`Self::gate_set_by_routes`], by the address of the virtual host.
    gates_by_host: RefCell<HashMap<*const Node, Option<HttpFilter<'m>>>>,
}

impl<'m> Choices<'m> {
    pub fn new(hop: &Hop<'m>, table: RouteTable<'m>) -> Self {
        let mut filters = hop.filters_in_front.clone();
        filters.retain(|filter| !filter.is_generated());

        let late_changes = filters
            .iter()
            .rev()
            .take_while(|filter| !filter.clears_route_cache())
            .map(|filter| RequestChanges::new(*filter, table))
            .collect();

        // CORS decides nothing for the service.
        filters.retain(|filter| filter.package() != Some("cors"));

        Self {
            routing: hop.routing,
            late_changes,
            denying_filters: filters,
            gates_by_host: RefCell::default(),
        }
    }

    pub fn differences(&self, visited: &VisitedRoute<'_, '_>, path: &str) -> Vec<Difference> {
        let mut choice = Choice {
            routing: self.routing,
            late_changes: &self.late_changes,
            denying_filters: &self.denying_filters,
            visited,
            path,
            found: Vec::new(),
        };

        choice.check_cluster_headers();
        choice.check_internal_redirect();
        match self.routing {
            Routing::Pinned { .. } => choice.check_repeated_clusters(),
            Routing::Repeated => {
                choice.check_conditions();
                choice.check_random_choices(self);
            }
        }

        choice.found
    }

    /// The first filter for which a route of this virtual host has a setting.
    fn gate_set_by_routes(&self, host: &Node) -> Option<HttpFilter<'m>> {
        let mut gates_by_host = self.gates_by_host.borrow_mut();
        *gates_by_host
            .entry(host)
            .or_insert_with(|| self.gate_set_by(host.list("routes")))
    }

    /// The first filter for which one of these routes or weighted clusters has a setting.
    fn gate_set_by(&self, parts: &[Node]) -> Option<HttpFilter<'m>> {
        let mut denying_filters = self.denying_filters.iter().copied();
        denying_filters.find(|filter| parts.iter().any(|part| filter.has_setting_below(part)))
    }
}

/// The checks of one route.
struct Choice<'a> {
    routing: Routing,
    late_changes: &'a [RequestChanges<'a>],
    denying_filters: &'a [HttpFilter<'a>],
    visited: &'a VisitedRoute<'a, 'a>,
    path: &'a str,
    found: Vec<Difference>,
}

impl Choice<'_> {
    fn check_cluster_headers(&mut self) {
        let route = RouteTable::from(self.visited.route().node());

        for (name, span) in route.cluster_headers() {
            self.check_header(name, span);
        }
    }

    /// Checks the headers, the query and the kind of caller by which Envoy chooses the route.
    fn check_conditions(&mut self) {
        let route = self.visited.route();
        let condition = route.condition();

        let mut headers: Vec<_> = condition
            .headers()
            .map(|header| (header.name(), header.span()))
            .collect();
        headers.extend(self.visited.table().host_header());
        headers.extend(route.action().and_then(RouteAction::weight_header));
        for (name, span) in headers {
            self.check_header(name, span);
        }

        if condition.tests_query()
            && let Some(changes) = self.late_changes.iter().find(|changes| changes.has_query)
        {
            self.add_changed("a query parameter", changes.filter, condition.span());
        }

        if let Some(span) = self.visited.host().tls_for_external_span() {
            let reason = "require_tls: EXTERNAL_ONLY tells internal callers from others, and for the execution listener none is internal";
            self.add_lost("require_tls", span, reason.to_owned(), remedy::TLS_FOR_ALL);
        }
    }

    /// Reports a header that has another value when the execution listener reads it.
    fn check_header(&mut self, name: &str, span: Span) {
        let name = name.to_ascii_lowercase();

        if let Some(changes) = self
            .late_changes
            .iter()
            .find(|changes| changes.has_header(&name))
        {
            self.add_changed(&name, changes.filter, span);
        } else if NOT_EXECUTED.contains(&&*name) || HOP_BY_HOP.contains(&&*name) {
            let reason = format!(
                "the route depends on {name}, which doesn't reach the execution listener as it was sent"
            );
            self.add_lost(&name, span, reason, remedy::BY_SOMETHING_ELSE);
        } else if !name.starts_with(':')
            && let Some(changes) = self
                .late_changes
                .iter()
                .find(|changes| changes.has_hidden_changes)
        {
            let kind = changes.filter.kind();
            let reason = format!(
                "the route depends on {name}, which {kind} may change after Envoy has chosen a route"
            );
            let filter_name = changes.filter.name().unwrap_or(kind);
            self.found
                .push(Difference::unknown(filter_name, (self.path, span), reason));
        }
    }

    fn check_internal_redirect(&mut self) {
        let Some(span) = self
            .visited
            .route()
            .action()
            .and_then(RouteAction::internal_redirect_span)
        else {
            return;
        };

        let reason = if !self.denying_filters.is_empty() {
            "the execution listener follows an internal redirect without the filters in front, which may deny its target"
        } else if self.routing != Routing::Repeated {
            "the execution listener can't choose the route of an internal redirect"
        } else {
            return;
        };
        self.add_lost(
            "internal_redirect_policy",
            span,
            reason.to_owned(),
            remedy::WITHOUT_REDIRECT,
        );
    }

    /// Reports each choice by chance, which the execution listener makes again.
    fn check_random_choices(&mut self, shared: &Choices<'_>) {
        for choice in self.visited.route().random_choices() {
            let filter = match choice.clusters {
                Some(clusters) => shared.gate_set_by(clusters),
                None => shared.gate_set_by_routes(self.visited.host().node()),
            };

            let name = choice.field;
            let at = (self.path, choice.span);
            let reason = format!(
                "the execution listener draws {name} anew, so the filters in front and the access log may see another result"
            );
            let unknown = Difference::unknown(name, at, reason);

            let Some(filter) = filter else {
                self.found.push(unknown);
                continue;
            };
            let reason = format!(
                "the execution listener draws this chance anew, and {} has checked the request by the settings of the first draw",
                filter.kind()
            );
            self.found.push(Difference {
                others: vec![unknown],
                ..Difference::lost(name, at, reason, remedy::SETTINGS_IN_HOST)
            });
        }
    }

    /// Reports a cluster that a route lists twice. A pinned request has only the cluster's name.
    fn check_repeated_clusters(&mut self) {
        let Some(action) = self.visited.route().action() else {
            return;
        };

        let mut seen = Vec::new();
        for name in action.clusters() {
            if seen.contains(&name) {
                let reason =
                    format!("the execution listener can't tell the two entries for {name} apart");
                self.add_lost(
                    "weighted_clusters",
                    action.span(),
                    reason,
                    remedy::CLUSTERS_ONCE,
                );
            }
            seen.push(name);
        }
    }

    fn add_changed(&mut self, what: &str, filter: HttpFilter<'_>, span: Span) {
        let reason = format!(
            "the route depends on {what}, which {} changes after Envoy has chosen a route: a detached request may take another one",
            filter.kind()
        );
        self.add_lost(what, span, reason, remedy::CHOOSE_AGAIN);
    }

    fn add_lost(&mut self, name: &str, span: Span, reason: String, remedy: &'static str) {
        self.found
            .push(Difference::lost(name, (self.path, span), reason, remedy));
    }
}
