//! Finds rules that refuse gRPC although the configuration around them is set up for gRPC.

use envoy_mesh::entries::ANY_METHOD;
use envoy_model::envoy::{Cluster, FilterPosition, Route, RouteTable};
use envoy_model::paths::overlap::{Overlap, RouteMatch, RoutePath, RuleSet};
use envoy_model::paths::route_table;
use idempotency::config::{Config, Mode, Rule, Unprotectable};

use crate::codes::Code;
use crate::report::Report;

pub const ADVICE: &str = "set grpc: protect in the rule, or give the calls that need no key a rule with mode: \"off\" and the same scope in front of it, and then allow this finding";
/// The filters that make gRPC calls of other requests: a part of the name or type, and the code of
/// the finding.
const TRANSLATORS: [(&str, Code); 4] = [
    ("grpc_web", Code::GrpcWeb),
    ("grpc_http1_bridge", Code::GrpcRefused),
    ("connect_grpc_bridge", Code::GrpcRefused),
    ("grpc_json_transcoder", Code::GrpcTranscoder),
];

/// The rules that refuse gRPC calls.
pub fn rules(config: &Config) -> RuleSet<'_> {
    RuleSet::filtered(config, refuses)
}

fn refuses(rule: &Rule) -> bool {
    rule.mode == Mode::Enforce && rule.grpc == Unprotectable::Reject && rule.grpc_calls.is_none()
}

/// Finds a rule that refuses the calls of some gRPC service. The path of a service without a
/// package looks like any other, so it counts only if the rule's path begins with a capital.
///
/// With `is_http1`, no call could work on the rules' routes. A rule such as `/payments`, which
/// covers a package like `payments.v1` only by chance, is then left out.
fn rule_refusing_any_call(config: &Config, is_http1: bool) -> Option<&Rule> {
    let route = |path| RouteMatch {
        path: RoutePath::Regex(path),
        ..RouteMatch::default()
    };
    let has_capital = |rule: &Rule| {
        rule.matcher
            .path
            .beginning()
            .as_bytes()
            .get(1)
            .is_some_and(u8::is_ascii_uppercase)
    };

    let is_for_calls = |rule: &Rule| {
        let beginning = rule.matcher.path.beginning();
        !is_http1 || matches!(beginning, "" | "/") || beginning.contains('.')
    };
    let for_calls = RuleSet::filtered(config, |rule| refuses(rule) && is_for_calls(rule));

    refusing_rule(&for_calls, &route(ANY_METHOD)).or_else(|| {
        let named = RuleSet::filtered(config, |rule| refuses(rule) && has_capital(rule));
        refusing_rule(&named, &route("/[A-Za-z0-9_]+/[A-Za-z0-9_]+"))
    })
}

/// Whether the files show that all requests of the refusing rules leave Envoy as they are, over
/// HTTP/1.
fn refuses_only_http1(position: FilterPosition<'_>) -> bool {
    let Some(table) = position.manager.routes(position.manifest) else {
        return false;
    };
    let has_bridge = position
        .behind()
        .into_iter()
        .any(|entry| entry.is_extension("grpc_http1_reverse_bridge"));

    let refusing = rules(position.config);
    let mut is_http1 = !has_bridge && RouteTable::from(&table.node).lists_all_routes();
    route_table::walk_calls(&table.node, position.config, |visited| {
        is_http1 &= !may_speak_http2(position, visited.route())
            || visited.overlap(&refusing) == Overlap::No;
    });

    is_http1
}

fn may_speak_http2(position: FilterPosition<'_>, route: Route<'_>) -> bool {
    let speaks_only_http1 =
        |name| Cluster::named(position.manifest, name).is_some_and(Cluster::speaks_only_http1);

    route.action().is_some_and(|action| {
        !action.names_all_clusters() || !action.clusters().all(speaks_only_http1)
    })
}

/// Finds a rule that refuses calls below a prefix such as `/grpc/`. Their paths look like any
/// other, so the rule's path must name gRPC, or a route must look like one for calls.
fn rule_refusing_prefixed_calls(position: FilterPosition<'_>) -> Option<&Rule> {
    let config = position.config;
    let names_grpc = |rule: &Rule| {
        let beginning = rule.matcher.path.beginning();
        beginning.to_ascii_lowercase().contains("grpc")
    };
    let named = RuleSet::filtered(config, |rule| refuses(rule) && names_grpc(rule));
    let any_path = RouteMatch {
        path: RoutePath::Regex("/.*"),
        ..RouteMatch::default()
    };
    let mut found = refusing_rule(&named, &any_path);

    let refusing = rules(config);
    let takes_posts = |rule: &Rule| rule.matcher.methods.iter().any(|method| method == "POST");
    if let Some(table) = position.manager.routes(position.manifest) {
        route_table::walk_calls(&table.node, config, |visited| {
            if found.is_none()
                && is_for_prefixed_calls(position, visited.route())
                && let (Overlap::Yes, rule) = visited.find(&refusing, takes_posts)
            {
                found = rule;
            }
        });
    }

    found
}

/// Whether a route for a part of the paths takes only gRPC, leads to a cluster that speaks only
/// HTTP/2, or rewrites the path for one that may speak it.
fn is_for_prefixed_calls(position: FilterPosition<'_>, route: Route<'_>) -> bool {
    let condition = route.condition();
    let Some(action) = route.action() else {
        return false;
    };
    if matches!(condition.prefix(), Some("" | "/")) {
        return false;
    }

    // The protocol of an internal listener says nothing about the service.
    let has_http2_service = action
        .clusters()
        .filter_map(|name| Cluster::named(position.manifest, name))
        .any(|cluster| cluster.speaks_only_http2() && cluster.any_internal_target().is_none());

    condition.takes_only_grpc()
        || has_http2_service
        || (action.path_rewrite().is_some() && may_speak_http2(position, route))
}

/// The rule among [`rules`] that gets calls of a route.
pub fn refusing_rule<'c>(refusing: &RuleSet<'c>, route: &RouteMatch<'_>) -> Option<&'c Rule> {
    let calls = RouteMatch {
        methods: vec!["POST"],
        ..route.clone()
    };
    let (overlap, rule) = refusing.overlap_with(&calls, |_| true);
    if overlap == Overlap::Yes { rule } else { None }
}

/// Finds a rule that refuses the calls of the translator with this code.
fn rule_refusing_calls(position: FilterPosition<'_>, code: Code) -> Option<&Rule> {
    // The transcoder gives each call the path of its method.
    if code == Code::GrpcTranscoder {
        return rule_refusing_any_call(position.config, false);
    }

    rule_refusing_any_call(position.config, refuses_only_http1(position))
        .or_else(|| rule_refusing_prefixed_calls(position))
}

/// Warns if a filter of the chain makes gRPC calls of other requests, and a rule refuses those
/// calls.
pub fn check(position: FilterPosition<'_>, report: &mut Report) {
    // The filter knows gRPC-Web by its content-type, also before it is translated.
    let mut later_web = position.behind();
    later_web.retain(|entry| entry.is_extension("grpc_web"));

    for entry in position.in_front().into_iter().chain(later_web) {
        if let Some((name, code)) = TRANSLATORS
            .into_iter()
            .find(|(name, _)| entry.is_extension(name))
            && let Some(rule) = rule_refusing_calls(position, code)
        {
            let message = format!(
                "the chain has {name}, and rule {} refuses every gRPC call that it covers",
                rule.name
            );
            report.warn(
                code,
                (position.manager.path(), entry.span()),
                message,
                ADVICE,
            );
        }
    }
}
