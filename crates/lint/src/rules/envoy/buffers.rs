//! Checks that Envoy's buffers hold the largest request that a rule reads.

use idempotency::config::{Config, Rule};
use idempotency_manifest::{Filter, Host, Manifest, Node, Placed, Span};

use crate::codes::Code;
use crate::model::envoy::{BUFFER, ConnectionManager, RouteLevel, RouteTable, WINDOW};
use crate::model::gateway::{ClientTrafficPolicy, EnvoyPatchPolicy};
use crate::model::istio::{ConfigPatch, EnvoyFilter, PatchContent, Selection};
use crate::model::kubernetes::{Kind as _, Resource};
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table;
use crate::report::Report;

/// Envoy Gateway's default for the listener's buffer.
const GATEWAYS_BUFFER: u64 = 32 * 1024;
/// Envoy Gateway's default for the window of an HTTP/2 stream.
const GATEWAYS_WINDOW: u64 = 64 * 1024;

/// The buffer limit is that of the route or virtual host. Without one, it is the listener's over HTTP/1, and the
/// stream's window over HTTP/2.
pub fn check_chain(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    let largest = config
        .active_rules()
        .map(Rule::held_bytes)
        .max()
        .unwrap_or(0);
    let table = manager.routes(manifest);
    // Whether covered requests get the limit of the listener.
    let mut overlap = if manager.uses_rds() && table.is_none() {
        Overlap::Maybe(format!(
            "the routes are elsewhere, and may set {}",
            RouteLevel::BUFFER_LIMIT
        ))
    } else {
        Overlap::Yes
    };
    let table = table.as_ref().map(|table| RouteTable::from(&table.node));
    if let Some(table) = table.filter(|table| table.has_buffer_limits()) {
        let (rules, entry) = (
            RuleSet::new(config),
            ConnectionManager::entry(manifest, filter),
        );
        overlap = Overlap::No;
        route_table::walk(table, config, |visited| {
            match visited
                .settings()
                .into_iter()
                .find_map(RouteLevel::buffer_limit)
            {
                _ if !visited.runs(entry) => {}
                None => overlap = overlap.clone().max(visited.overlap(&rules)),
                Some(limit) => {
                    let Some(room) = limit.value.filter(|room| *room < largest) else {
                        return;
                    };
                    let (overlap, rule) = visited.find(&rules, |rule| rule.held_bytes() > room);
                    let largest = rule.map_or(largest, Rule::held_bytes);
                    too_small(
                        limit.name,
                        (room, largest),
                        (manager.path(), limit.span),
                        &overlap,
                        report,
                    );
                }
            }
        });
    }
    let buffer = manager
        .listener()
        .map(|listener| (listener.path(), listener.buffer_limit()));
    let window = manager
        .stream_window()
        .present()
        .map(|window| (manager.path(), window));
    for (path, limit) in buffer
        .into_iter()
        .chain(window)
        .filter(|(_, limit)| limit.value < largest)
    {
        too_small(
            limit.name,
            (limit.value, largest),
            (path, limit.span),
            &overlap,
            report,
        );
    }
}

/// The limits that patches and policies set for the listeners of a mesh.
pub fn check_mesh(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let largest = config
        .active_rules()
        .map(Rule::held_bytes)
        .max()
        .unwrap_or(0);
    let mut limits: Vec<(&str, &Node, &str)> = manifest.resources.iter().flat_map(limits).collect();
    limits.extend(patched_limits(manifest, filter));
    for (name, value, path) in &limits {
        let room = quantity(value).unwrap_or(u64::MAX);
        if room < largest {
            too_small(
                name,
                (room, largest),
                (path, value.span()),
                &Overlap::Yes,
                report,
            );
        }
    }
    let defaults = [
        (
            "the listener's buffer",
            [BUFFER, ClientTrafficPolicy::BUFFER],
            GATEWAYS_BUFFER,
        ),
        (
            "the window of an HTTP/2 stream",
            [WINDOW, ClientTrafficPolicy::WINDOW],
            GATEWAYS_WINDOW,
        ),
    ];
    let too_low = defaults.into_iter().find(|(_, names, room)| {
        largest > *room && !limits.iter().any(|(name, ..)| names.contains(name))
    });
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
fn patched_limits<'m>(
    manifest: &'m Manifest,
    filter: &Filter,
) -> Vec<(&'m str, &'m Node, &'m str)> {
    let own = manifest.owning_resource(filter).map(Selection::new);
    let is_apart = |resource| {
        own.as_ref()
            .is_some_and(|own| own.is_apart(&Selection::new(resource)))
    };
    let mut resources: Vec<&Placed> = manifest
        .resources_by_kind(EnvoyFilter::KIND)
        .filter(|it| !is_apart(it))
        .collect();
    resources.sort_by_key(|resource| resource.priority().unwrap_or(0));
    let mut found: Vec<(&str, &Node, &Placed, PatchContent<'_>)> = Vec::new();
    for resource in resources {
        let selection = Selection::new(resource);
        let replaces = |earlier| {
            selection.lacks(&Selection::new(earlier)).is_none()
                || own
                    .as_ref()
                    .is_some_and(|own| selection.lacks(own).is_none())
        };
        for patch in EnvoyFilter::from(Resource::new(resource))
            .patches()
            .map(ConfigPatch::content)
        {
            for (name, limit) in patch.buffer_limits() {
                found.retain(|&(earlier_name, _, earlier, earlier_patch)| {
                    !(earlier_name == name
                        && replaces(earlier)
                        && earlier_patch.has_same_match(patch))
                });
                found.push((name, limit, resource, patch));
            }
        }
    }
    found
        .into_iter()
        .map(|(name, limit, resource, _)| (name, limit, resource.path.as_str()))
        .collect()
}

/// Returns the name, value and resource path of each limit in a resource of Envoy Gateway.
fn limits(resource: &Placed) -> Vec<(&str, &Node, &str)> {
    let resource = Resource::new(resource);
    let patched = resource
        .cast::<EnvoyPatchPolicy>()
        .into_iter()
        .flat_map(EnvoyPatchPolicy::operations)
        .filter_map(|operation| {
            let name = operation
                .path()
                .strip_prefix('/')
                .filter(|name| [BUFFER, WINDOW].contains(name))?;
            Some((name, operation.value()?))
        });
    let for_clients = resource
        .cast::<ClientTrafficPolicy>()
        .into_iter()
        .flat_map(ClientTrafficPolicy::buffer_limits);
    patched
        .chain(for_clients)
        .map(|(name, limit)| (name, limit, resource.path()))
        .collect()
}

/// A number, or a quantity of Kubernetes such as `64Ki`.
fn quantity(node: &Node) -> Option<u64> {
    let Some(text) = node.text() else {
        return node.integer();
    };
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
