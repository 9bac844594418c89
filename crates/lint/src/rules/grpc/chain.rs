//! Looks for the Lua filter in one of Envoy's filter chains.

use idempotency::config::Config;
use idempotency_manifest::{Chain, Manifest, Node};

use super::lua::{self, Fault, Rules};
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table::{self, is_enabled, setting_for};
use crate::rules::envoy::matcher;

/// `own` is the filter's place in the chain.
pub fn fault(
    manifest: &Manifest,
    (chain, own): (&Chain, usize),
    config: &Config,
    rules: Rules<'_>,
) -> Option<Fault> {
    if takes_only_grpc_web(chain, own) {
        return None;
    }
    let entries = chain.manager.list("http_filters");
    let (before, rest) = entries.split_at_checked(own)?;
    let (filter, behind) = rest.split_first()?;
    let Some((distance, entry)) = behind.iter().enumerate().find(|(_, entry)| lua::is_in(entry)) else {
        let fault = match before.iter().find(|entry| lua::is_in(entry)) {
            Some(entry) => Fault::in_front((&chain.path, entry.span())),
            None => Fault::missing((&chain.path, filter.span())),
        };
        return Some(fault.unless(hiding_place(manifest, chain, behind)));
    };
    if distance > 0 {
        return Some(Fault::apart((&chain.path, entry.span())));
    }
    disabled(manifest, chain, (filter, entry), config, rules).or_else(|| skipped(chain, entry, config, rules))
}

/// gRPC needs HTTP/2 or a bridge, and Envoy's own answer to a call of gRPC-Web keeps its body.
fn takes_only_grpc_web(chain: &Chain, own: usize) -> bool {
    let kinds = chain.kinds();
    let has_bridge =
        chain.manager.list("http_filters").iter().any(|entry| {
            entry.any(&|node| node.text().is_some_and(|text| text.contains("grpc_http1_bridge")))
        });
    chain.manager.text_of("codec_type") == Some("HTTP1")
        && kinds.iter().take(own).any(|(kind, _)| kind == "GrpcWeb")
        && !has_bridge
}

/// Where the code may be although the chain doesn't show it.
fn hiding_place(manifest: &Manifest, chain: &Chain, behind: &[Node]) -> Option<&'static str> {
    let has_lua = behind.iter().any(|entry| entry.any(&|node| node.has_type(".Lua")));
    let names_file = |node: &Node| {
        node.has_type(".Lua")
            && node.any(&|it| it.get("filename").is_some() || it.get("inline_bytes").is_some())
    };
    if !chain.is_manager() {
        Some("this list of filters may be only a part of the chain")
    } else if behind.iter().any(|entry| entry.get("config_discovery").is_some()) {
        Some("Envoy discovers a filter behind it later")
    } else if behind.iter().any(|entry| entry.any(&names_file)) {
        Some("the code of a Lua filter behind it is not written here")
    } else if has_lua && manifest.routes_of(chain).is_none_or(|table| lua::is_in(&table.node)) {
        Some("routes may give a Lua filter behind it that code")
    } else {
        None
    }
}

fn disabled(
    manifest: &Manifest,
    chain: &Chain,
    (filter, entry): (&Node, &Node),
    config: &Config,
    rules: Rules<'_>,
) -> Option<Fault> {
    const CAUSE: &str = "the Lua filter for gRPC replays is disabled for covered calls";
    let Some(table) = manifest.routes_of(chain) else {
        let fault = Fault::new((&chain.path, entry.span_at(&["disabled"])), CAUSE);
        return entry
            .flag("disabled")
            .then(|| fault.unless(Some("routes that are not in the file may enable it")));
    };
    let (rules, mut faults) = (RuleSet::of(config, rules), Vec::new());
    route_table::walk_calls(&table.node, config, |route| {
        if !route.runs(Some(filter)) || is_enabled(entry, &route.levels) {
            return;
        }
        let span = setting_for(entry, &route.levels).map_or(route.node().span(), |setting| setting.span());
        let fault = Fault::new((&format!("{}{}", table.path, route.path), span), CAUSE);
        match route.overlap(&rules) {
            Overlap::No => {}
            Overlap::Maybe(why) => faults.push(fault.unless(Some(&why))),
            Overlap::Yes => faults.push(fault),
        }
    });
    faults.into_iter().min_by_key(|fault| fault.doubt.is_some())
}

fn skipped(chain: &Chain, entry: &Node, config: &Config, rules: Rules<'_>) -> Option<Fault> {
    let conditions = matcher::conditions(entry.get("typed_config")?.typed()?.1)?;
    if lua::skips_only_unmarked(conditions) {
        return None;
    }
    let mut results =
        config.active_rules().filter(|rule| rules(rule)).map(|rule| matcher::may_skip_post(conditions, rule));
    let is_read = results.find(|result| !matches!(result, Ok(false)))?.is_ok();
    let asks_more = |node: &Node| {
        let input = node.at(&["input", "typed_config"]);
        input.is_some_and(|input| !matches!(input.text_of("header_name"), Some(":method" | ":path")))
    };
    let doubt = (!is_read || conditions.any(&asks_more))
        .then_some("the matcher is too complex, or asks for more than method and path");
    let cause = "a matcher skips the Lua filter for gRPC replays for covered calls";
    Some(Fault::new((&chain.path, conditions.span()), cause).unless(doubt))
}
