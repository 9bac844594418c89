//! The execution listener chooses the route anew, without the filters in front. This finds where it may choose another one.

use idempotency::http::header_names::{HOP_BY_HOP, NOT_EXECUTED};
use idempotency_manifest::{Placed, Span};

use super::detour::Detour;
use crate::codes::Code;
use crate::model::envoy::{HttpFilter, RequestChanges, RouteTable};
use crate::paths::automaton::Automaton;
use crate::paths::route_table::VisitedRoute;
use crate::report::Report;

pub fn check(detour: &Detour<'_>, table: &Placed, report: &mut Report) {
    let (earlier, routes) = (detour.earlier_filters(), RouteTable::from(&table.node));
    let unnoticed = earlier
        .iter()
        .rev()
        .take_while(|filter| !filter.clears_route_cache());
    let changes = unnoticed
        .map(|filter| (filter.kind(), RequestChanges::of(*filter, routes)))
        .collect();
    // CORS decides nothing for the service.
    let gates = earlier
        .iter()
        .copied()
        .filter(|filter| filter.package() != Some("cors") && !filter.mentions("body_reader"));
    let mut check = Check {
        path: table.path.clone(),
        changes,
        gates: gates.collect(),
        report,
    };
    routes
        .host_header()
        .into_iter()
        .for_each(|header| check.header(header));
    detour.walk(table, |visited| {
        check.path = format!("{}{}", table.path, visited.path);
        check.route(visited);
    });
}

struct Check<'a, 'm> {
    /// That of the table, or of the route that is being checked.
    path: String,
    /// What each filter changes after Envoy has chosen the route, with the filter's kind.
    changes: Vec<(&'m str, RequestChanges)>,
    /// The earlier filters that may deny a request.
    gates: Vec<HttpFilter<'m>>,
    report: &'a mut Report,
}

impl Check<'_, '_> {
    fn route(&mut self, visited: &VisitedRoute<'_, '_>) {
        let (route, host) = (visited.route(), visited.host());
        let asked = route
            .condition()
            .headers()
            .map(|header| (header.name(), header.span()));
        asked
            .chain(RouteTable::from(route.node()).routing_headers())
            .for_each(|header| self.header(header));
        let changing = self.changes.iter().find(|(_, changes)| changes.has_query);
        if let Some((kind, _)) = changing.filter(|_| route.condition().tests_query()) {
            self.changed("a query parameter", kind, route.condition().span());
        }
        if let Some(span) = host.tls_for_external_span() {
            let fault = "require_tls: EXTERNAL_ONLY tells internal callers from others, and for the execution listener none is internal";
            self.error(span, fault, "use require_tls: ALL on a host of its own");
        }
        if let Some(span) = route
            .action()
            .and_then(|action| action.internal_redirect_span())
            .filter(|_| !self.gates.is_empty())
        {
            let fault = "the execution listener follows an internal redirect without the filters in front, which may deny its target";
            self.error(span, fault, "remove it from this route");
        }
        for (span, alternatives) in route.chances(host) {
            if let Some(gate) = self
                .gates
                .iter()
                .find(|gate| alternatives.iter().any(|path| gate.has_setting_below(path)))
            {
                let fault = format!(
                    "the execution listener draws this chance anew, and {} has judged the request by the settings of the first draw",
                    gate.kind()
                );
                self.error(
                    span,
                    &fault,
                    "give that filter its settings in the virtual host",
                );
            }
        }
    }

    fn header(&mut self, (name, span): (&str, Span)) {
        let name = name.to_ascii_lowercase();
        let is_it = |pattern: &String| {
            Automaton::from_pattern(pattern)
                .is_none_or(|automaton| automaton.takes(name.as_bytes()))
        };
        if let Some((kind, _)) = self
            .changes
            .iter()
            .find(|(_, changes)| changes.headers.iter().any(is_it))
        {
            self.changed(&name, kind, span);
        } else if NOT_EXECUTED.contains(&&*name) || HOP_BY_HOP.contains(&&*name) {
            let fault = format!(
                "the route depends on {name}, which doesn't reach the execution listener as it was sent"
            );
            self.error(span, &fault, "choose the route by something else");
        }
    }

    fn changed(&mut self, what: &str, kind: &str, span: Span) {
        let fault = format!(
            "the route depends on {what}, which {kind} changes after Envoy has chosen a route: a detached request may take another one"
        );
        self.error(
            span,
            &fault,
            "choose the route by something else, or set clear_route_cache in that filter",
        );
    }

    fn error(&mut self, span: Span, fault: &str, remedy: &str) {
        let advice = format!("{remedy}, or give the rule \"execution\": \"inline\"");
        self.report
            .error(Code::ExecuteContext, (&self.path, span), fault, advice);
    }
}
