//! Finds rules for the paths on the wrong side of the gRPC-JSON transcoder.
//!
//! In front of the transcoder, a JSON call has the API's own path, such as `/payments`. Behind it,
//! the call has that of its method, such as `/shop.Payments/Create`.

use envoy_model::envoy::{
    ConnectionManager, FilterPosition, HttpFilter, MoveTo, RouteTable, find_all,
};
use envoy_yaml::{Manifest, Node};
use idempotency::config::Rule;

use crate::codes::Code;
use crate::report::Report;

const MOVE_BEHIND: &str =
    "put the transcoder behind the idempotency filter, and let a rule cover the API's own paths";

/// Warns of the rules that miss JSON calls.
pub fn check(position: FilterPosition<'_>, report: &mut Report) {
    let FilterPosition {
        manifest,
        manager,
        config,
        ..
    } = position;

    for (index, entry) in manager.http_filters().into_iter().enumerate() {
        if !entry.is_transcoder() {
            continue;
        }

        let services = services(manifest, manager, entry);
        let (for_methods, for_api): (Vec<&Rule>, Vec<&Rule>) = config
            .active_rules()
            .partition(|rule| is_for_methods(rule, &services));
        let at = (manager.path(), entry.span());

        if index < position.in_front().len() {
            let is_narrow = for_api
                .iter()
                .any(|rule| !rule.matcher.path.beginning().is_empty());
            if config.protects_grpc() || is_narrow {
                let message = "the transcoder is in front of the filter, which sees gRPC calls to /PACKAGE.SERVICE/METHOD: a rule \
                               for the API's own paths protects nothing";
                let advice = position.advise_move(MOVE_BEHIND, entry, MoveTo::OtherSide);
                report.warn(Code::GrpcTranscoder, at, message, advice);
            }
            continue;
        }

        if entry.maps_method_paths() {
            continue;
        }

        // Beside a rule for the API, one that protects gRPC is there for the clients that speak it.
        for rule in for_methods {
            if for_api.is_empty() || rule.grpc_calls.is_none() {
                let message = format!(
                    "rule {} has the path of a gRPC method, which a JSON call gets only behind the filter, from the transcoder: it \
                     doesn't protect calls to the API's own paths",
                    rule.name
                );
                let advice = "let a rule cover the paths that JSON clients send, as google.api.http has them";
                report.warn(Code::GrpcTranscoder, at, message, advice);
            }
        }
    }
}

/// The full names of the services that the transcoder translates, on any route.
fn services(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    transcoder: HttpFilter<'_>,
) -> Vec<String> {
    let table = manager.routes(manifest);
    let settings =
        transcoder.all_settings(table.as_ref().map(|table| RouteTable::from(&table.node)));

    find_all(settings, |node| node.get("services"))
        .into_iter()
        .flat_map(Node::items)
        .filter_map(Node::text)
        .map(str::to_owned)
        .collect()
}

/// Whether the rule's path lies in one of the services, or begins like one up to beyond a dot.
fn is_for_methods(rule: &Rule, services: &[String]) -> bool {
    let path = rule.matcher.path.beginning().trim_start_matches('/');
    let first_segment = path.split('/').next().unwrap_or_default();

    services.iter().any(|service| {
        service == first_segment || (path.contains('.') && service.starts_with(path))
    })
}
