//! Checks that Envoy's buffers hold the largest request that a rule reads.

use idempotency::config::{Config, Rule};
use idempotency_manifest::{Chain, Filter, Host, Manifest, Node, Placed, Span, operations};

use crate::codes::Code;
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table::{self, entry_of};
use crate::report::Report;
use crate::rules::istio::Selection;

/// How much of a request Envoy buffers by default.
const ENVOYS_BUFFER: u64 = 1024 * 1024;
/// Envoy Gateway's default for the listener's buffer.
const GATEWAYS_BUFFER: u64 = 32 * 1024;
/// Envoy Gateway's default for the window of an HTTP/2 stream.
const GATEWAYS_WINDOW: u64 = 64 * 1024;
pub const BUFFER: &str = "per_connection_buffer_limit_bytes";
pub const WINDOW: &str = "initial_stream_window_size";

/// The buffer limit is that of the route or virtual host. Without one, it is the listener's over HTTP/1, and the
/// stream's window over HTTP/2.
pub fn check_chain(
    manifest: &Manifest,
    chain: &Chain,
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    const ROUTES: &str = "request_body_buffer_limit";
    let largest = config.active_rules().map(Rule::held_bytes).max().unwrap_or(0);
    let table = manifest.routes_of(chain);
    // Whether covered requests get the limit of the listener.
    let mut overlap = match chain.manager.get("rds").filter(|_| table.is_none()) {
        Some(_) => Overlap::Maybe(format!("the routes are elsewhere, and may set {ROUTES}")),
        None => Overlap::Yes,
    };
    if let Some(table) = table.as_ref().filter(|table| table.node.any(&|node| node.get(ROUTES).is_some())) {
        let rules = RuleSet::new(config);
        overlap = Overlap::No;
        route_table::walk(&table.node, config, |route| {
            match route.levels.iter().find_map(|level| level.get(ROUTES)) {
                _ if !route.runs(entry_of(manifest, filter)) => {}
                None => overlap = overlap.clone().max(route.overlap(&rules)),
                Some(limit) => {
                    let Some(room) = limit.integer().filter(|room| *room < largest) else { return };
                    let (overlap, rule) = route.find(&rules, |rule| rule.held_bytes() > room);
                    let largest = rule.map_or(largest, Rule::held_bytes);
                    too_small(ROUTES, (room, largest), (&chain.path, limit.span()), &overlap, report);
                }
            }
        });
    }
    let mut check = |room: u64, name: &str, at: (&str, Span)| {
        if room < largest {
            too_small(name, (room, largest), at, &overlap, report);
        }
    };
    if let Some(listener) = &chain.listener {
        let room = listener.node.get(BUFFER).and_then(Node::integer).unwrap_or(ENVOYS_BUFFER);
        check(room, BUFFER, (&listener.path, listener.node.span_at(&[BUFFER])));
    }
    if let Some(window) = chain.manager.at(&["http2_protocol_options", WINDOW]) {
        check(window.integer().unwrap_or(u64::MAX), WINDOW, (&chain.path, window.span()));
    }
}

/// The limits that patches and policies set for the listeners of a mesh.
pub fn check_mesh(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let largest = config.active_rules().map(Rule::held_bytes).max().unwrap_or(0);
    let mut limits: Vec<(&str, &Node, &str)> = manifest.resources.iter().flat_map(limits).collect();
    limits.extend(patched_limits(manifest, filter));
    for (name, value, path) in &limits {
        let room = quantity(value).unwrap_or(u64::MAX);
        if room < largest {
            too_small(name, (room, largest), (path, value.span()), &Overlap::Yes, report);
        }
    }
    let defaults = [
        ("the listener's buffer", [BUFFER, "bufferLimit"], GATEWAYS_BUFFER),
        ("the window of an HTTP/2 stream", [WINDOW, "initialStreamWindowSize"], GATEWAYS_WINDOW),
    ];
    let too_low = defaults
        .into_iter()
        .find(|(_, names, room)| largest > *room && !limits.iter().any(|(name, ..)| names.contains(name)));
    if let (Host::EnvoyGateway, Some((what, _, room))) = (filter.host, too_low) {
        report.warn(
            Code::BufferLimit,
            (&filter.path, filter.settings.span()),
            format!(
                "nothing in this file raises {what}: Envoy Gateway sets {room} bytes, and larger \
                 requests are refused before the filter can read them"
            ),
            "set connection.bufferLimit and http2.initialStreamWindowSize in a ClientTrafficPolicy, or patch the listener",
        );
    }
}

/// Like [`limits`], for the `EnvoyFilter`s that may reach the filter. A later patch of the same listeners replaces an earlier one.
fn patched_limits<'m>(manifest: &'m Manifest, filter: &Filter) -> Vec<(&'m str, &'m Node, &'m str)> {
    let own = manifest.resource_of(filter).map(Selection::of);
    let is_apart = |resource| own.as_ref().is_some_and(|own| own.is_apart(&Selection::of(resource)));
    let mut resources: Vec<&Placed> = manifest.of_kind("EnvoyFilter").filter(|it| !is_apart(it)).collect();
    resources.sort_by_key(|resource| resource.priority().unwrap_or(0));
    let mut found: Vec<(&str, &Node, &Placed, &Node)> = Vec::new();
    for resource in resources {
        let selection = Selection::of(resource);
        let has_all_of = |earlier| {
            selection.lacks(&Selection::of(earlier)).is_none()
                || own.as_ref().is_some_and(|own| selection.lacks(own).is_none())
        };
        for patch in resource.node.list_at(&["spec", "configPatches"]) {
            let Some(value) = patch.at(&["patch", "value"]) else { continue };
            let window = value.at(&["typed_config", "http2_protocol_options", WINDOW]);
            let listeners = |patch: &Node| patch.get("match").map(Node::to_json);
            for (name, limit) in [(BUFFER, value.get(BUFFER)), (WINDOW, window)] {
                let Some(limit) = limit else { continue };
                found.retain(|&(earlier, _, of, by)| {
                    !(earlier == name && has_all_of(of) && listeners(by) == listeners(patch))
                });
                found.push((name, limit, resource, patch));
            }
        }
    }
    found.into_iter().map(|(name, limit, resource, _)| (name, limit, resource.path.as_str())).collect()
}

/// Returns the name, value and resource path of each limit in a resource of Envoy Gateway.
fn limits(resource: &Placed) -> Vec<(&str, &Node, &str)> {
    let Some(spec) = resource.node.get("spec") else { return Vec::new() };
    let found: Vec<(&str, Option<&Node>)> = match resource.kind() {
        "EnvoyPatchPolicy" => operations(resource)
            .filter_map(|operation| {
                let name = operation.text_of("path")?.strip_prefix('/')?;
                [BUFFER, WINDOW].contains(&name).then(|| (name, operation.get("value")))
            })
            .collect(),
        "ClientTrafficPolicy" => vec![
            ("bufferLimit", spec.at(&["connection", "bufferLimit"])),
            ("initialStreamWindowSize", spec.at(&["http2", "initialStreamWindowSize"])),
        ],
        _ => Vec::new(),
    };
    found.into_iter().filter_map(|(name, value)| Some((name, value?, resource.path.as_str()))).collect()
}

/// A number, or a quantity of Kubernetes such as `64Ki`.
fn quantity(node: &Node) -> Option<u64> {
    let Some(text) = node.text() else { return node.integer() };
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match text.get(digits.len()..)? {
        "" => 1,
        "k" => 1_000,
        "M" => 1_000_000,
        "G" => 1_000_000_000,
        "Ki" => 1 << 10,
        "Mi" => 1 << 20,
        "Gi" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(unit)
}

/// Envoy answers before the filter has seen the whole request.
fn too_small(
    name: &str,
    (room, largest): (u64, u64),
    at: (&str, Span),
    overlap: &Overlap,
    report: &mut Report,
) {
    overlap.report(
        report,
        Code::BufferLimit,
        at,
        format!(
            "{name}: Envoy holds {room} bytes of a request, and max_request_body_bytes is {largest}: a larger request is \
             refused before the filter can read it"
        ),
        format!("raise {name} above every max_request_body_bytes"),
    );
}
