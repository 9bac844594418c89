//! Checks that Envoy's buffers hold the largest request that a rule reads.

use envoy_mesh::gateway::{ClientTrafficPolicy, EnvoyPatchPolicy};
use envoy_mesh::istio::{ConfigPatch, EnvoyFilter, PatchContent, Selection};
use envoy_mesh::kubernetes::{Resource, ResourceKind as _};
use envoy_model::envoy::{BUFFER, ConnectionManager, Field, RouteLevel, RouteTable, WINDOW};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_yaml::{Filter, Host, Manifest, Node, NodeAtPath, Span};
use idempotency::config::{Config, Rule};

use crate::codes::Code;
use crate::report::Report;

/// Envoy Gateway's default for the listener's buffer.
const GATEWAY_BUFFER_BYTES: u64 = 32 * 1024;
/// Envoy Gateway's default for the window of an HTTP/2 stream.
const GATEWAY_WINDOW_BYTES: u64 = 64 * 1024;

/// A limit that a resource of a mesh sets.
struct MeshLimit<'m> {
    name: &'m str,
    value: &'m Node,
    /// The path of the resource.
    path: &'m str,
}

/// A limit that a patch of an `EnvoyFilter` sets.
struct PatchedLimit<'m> {
    limit: MeshLimit<'m>,
    resource: &'m NodeAtPath,
    patch: PatchContent<'m>,
}

/// Reports the buffer limits in a filter's chain that are below the largest request of its rules.
/// The limit that applies is that of the route or virtual host. Without one, it is the listener's
/// over HTTP/1, and the stream's window over HTTP/2.
pub fn check_chain(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let largest = largest_request_bytes(config);
    let overlap = check_routes(manifest, manager, filter, config, report);

    let mut check_limit = |path: &str, limit: Field<u64>| {
        if limit.value < largest {
            report_too_small(
                limit.name,
                limit.value,
                largest,
                (path, limit.span),
                &overlap,
                report,
            );
        }
    };
    if let Some(listener) = manager.listener() {
        check_limit(listener.path(), listener.buffer_limit());
    }
    if let Some(window) = manager.stream_window().present() {
        check_limit(manager.path(), window);
    }
}

/// Checks the limits of routes and virtual hosts. Returns whether covered requests get the limit of
/// the listener.
fn check_routes(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) -> Overlap {
    let Some(table) = manager.routes(manifest) else {
        if !manager.uses_rds() {
            return Overlap::Yes;
        }
        return Overlap::Maybe(format!(
            "the routes are elsewhere, and may set {}",
            RouteLevel::BUFFER_LIMIT
        ));
    };
    let table = RouteTable::from(&table.node);
    if !table.has_buffer_limits() {
        return Overlap::Yes;
    }

    let largest = largest_request_bytes(config);
    let rules = RuleSet::new(config);
    let entry = ConnectionManager::entry(manifest, filter);
    let mut without_limit = Overlap::No;

    route_table::walk(table, config, |visited| {
        if !visited.runs(entry) {
            return;
        }
        let Some(limit) = visited
            .settings()
            .into_iter()
            .find_map(RouteLevel::buffer_limit)
        else {
            without_limit = without_limit.clone().max(visited.overlap(&rules));
            return;
        };

        if let Some(limit_bytes) = limit.value
            && limit_bytes < largest
        {
            let (overlap, rule) = visited.find(&rules, |rule| rule.held_bytes() > limit_bytes);
            let largest = rule.map_or(largest, Rule::held_bytes);
            report_too_small(
                limit.name,
                limit_bytes,
                largest,
                (manager.path(), limit.span),
                &overlap,
                report,
            );
        }
    });

    without_limit
}

/// Reports the buffer limits that the patches, policies or defaults of a mesh set too low.
pub fn check_mesh(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let largest = largest_request_bytes(config);
    let mut limits: Vec<_> = manifest.resources.iter().flat_map(gateway_limits).collect();
    limits.extend(patched_limits(manifest, filter));

    for limit in &limits {
        let limit_bytes = parse_quantity(limit.value).unwrap_or(u64::MAX);
        if limit_bytes < largest {
            let at = (limit.path, limit.value.span());
            report_too_small(limit.name, limit_bytes, largest, at, &Overlap::Yes, report);
        }
    }

    if filter.host == Host::EnvoyGateway {
        check_gateway_defaults(filter, &limits, largest, report);
    }
}

/// Reports the first default of Envoy Gateway that is too low, and that none of `limits` replaces.
fn check_gateway_defaults(
    filter: &Filter,
    limits: &[MeshLimit<'_>],
    largest: u64,
    report: &mut Report,
) {
    let defaults = [
        (
            "the listener's buffer",
            [BUFFER, ClientTrafficPolicy::BUFFER],
            GATEWAY_BUFFER_BYTES,
        ),
        (
            "the window of an HTTP/2 stream",
            [WINDOW, ClientTrafficPolicy::WINDOW],
            GATEWAY_WINDOW_BYTES,
        ),
    ];
    let too_low = defaults.into_iter().find(|(_, names, limit_bytes)| {
        largest > *limit_bytes && !limits.iter().any(|limit| names.contains(&limit.name))
    });

    if let Some((what, _, limit_bytes)) = too_low {
        report.warn(
            Code::BufferLimit,
            (&filter.path, filter.settings.span()),
            format!(
                "nothing in this file raises {what}: Envoy Gateway sets {limit_bytes} bytes, and larger \
                 requests are refused before the filter can read them"
            ),
            "set connection.bufferLimit and http2.initialStreamWindowSize in a ClientTrafficPolicy, or patch the listener",
        );
    }
}

fn largest_request_bytes(config: &Config) -> u64 {
    config
        .active_rules()
        .map(Rule::held_bytes)
        .max()
        .unwrap_or(0)
}

/// Collects the buffer limits of the `EnvoyFilter`s that may reach the filter. A later patch of the
/// same listeners replaces an earlier one.
fn patched_limits<'m>(manifest: &'m Manifest, filter: &Filter) -> Vec<MeshLimit<'m>> {
    let filter_selection = manifest.owning_resource(filter).map(Selection::new);

    let mut resources: Vec<&NodeAtPath> = manifest.resources_by_kind(EnvoyFilter::KIND).collect();
    if let Some(filter_selection) = &filter_selection {
        resources.retain(|resource| !filter_selection.is_apart(&Selection::new(resource)));
    }
    resources.sort_by_key(|resource| resource.priority().unwrap_or(0));

    let mut found: Vec<PatchedLimit<'m>> = Vec::new();
    for resource in resources {
        let selection = Selection::new(resource);
        let covers_filter = filter_selection
            .as_ref()
            .is_some_and(|selected| selection.covers(selected));
        let replaces = |earlier| covers_filter || selection.covers(&Selection::new(earlier));

        let patches = EnvoyFilter::from(Resource::new(resource)).patches();
        for patch in patches.map(ConfigPatch::content) {
            for (name, value) in patch.buffer_limits() {
                found.retain(|earlier| {
                    let is_replaced = earlier.limit.name == name
                        && replaces(earlier.resource)
                        && earlier.patch.has_same_match(patch);
                    !is_replaced
                });

                let limit = MeshLimit {
                    name,
                    value,
                    path: &resource.path,
                };
                found.push(PatchedLimit {
                    limit,
                    resource,
                    patch,
                });
            }
        }
    }

    found.into_iter().map(|patched| patched.limit).collect()
}

/// The limits in a resource of Envoy Gateway.
fn gateway_limits(resource: &NodeAtPath) -> Vec<MeshLimit<'_>> {
    let resource = Resource::new(resource);
    let path = resource.path();
    let mut limits = Vec::new();

    if let Some(policy) = resource.cast::<EnvoyPatchPolicy>() {
        for operation in policy.operations() {
            if operation.adds_or_replaces()
                && let Some(name) = operation.path().strip_prefix('/')
                && [BUFFER, WINDOW].contains(&name)
                && let Some(value) = operation.value()
            {
                limits.push(MeshLimit { name, value, path });
            }
        }
    }

    if let Some(policy) = resource.cast::<ClientTrafficPolicy>() {
        for (name, value) in policy.buffer_limits() {
            limits.push(MeshLimit { name, value, path });
        }
    }

    limits
}

/// Parses a number, or a Kubernetes quantity such as `64Ki`.
fn parse_quantity(node: &Node) -> Option<u64> {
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

/// Reports a limit at which Envoy refuses a request before the filter has seen all of it: as an
/// error if `overlap` is certain, as a warning if it is not, and not at all if there is none.
fn report_too_small(
    name: &str,
    limit_bytes: u64,
    largest: u64,
    at: (&str, Span),
    overlap: &Overlap,
    report: &mut Report,
) {
    report.add_if_covered(overlap,
        Code::BufferLimit,
        at,
        format!(
            "{name}: Envoy holds {limit_bytes} bytes of a request, and max_request_body_bytes is {largest}: a larger request is \
             refused before the filter can read it"
        ),
        format!("raise {name} above every max_request_body_bytes"),
    );
}
