//! Turns an HTTP filter in front of ours into a [`Step`]: what it writes, what it reads, and which
//! of its settings can change a request's rule, scope, key or fingerprint.

use std::collections::BTreeSet;

use envoy_model::envoy::Cluster;
use envoy_model::meaning::{Area, Change};
use envoy_yaml::{Manifest, Node};
use serde_json::{Value, json};

use super::dependencies::{
    ADDRESS, AUTHORITY, BODY, CLAIMS, Dependencies, Dependency, HOST, PATH, ROUTE, SCHEME,
    SERVER_NAME, STATE,
};
use super::front::FrontFilter;
use super::mutations::NeededMutations;
use super::settings::{items, may_be_on, remove_field};
use super::step::{Step, discovered_settings};
use super::{authorization, token_providers};

/// The packages of the filters that pass a request as it is, or refuse it.
#[rustfmt::skip]
const READ_ONLY_FILTERS: [&str; 12] = [
    "adaptive_concurrency", "admission_control", "bandwidth_limit", "buffer", "cors", "csrf",
    "custom_response", "fault", "file_system_buffer", "health_check", "kill_request", "tap",
];
/// The setting by which a rate limit adds headers to a request instead of refusing it.
const UNENFORCED_LIMIT_HEADERS: &str = "request_headers_to_add_when_not_enforced";

/// What a filter may write.
enum Writes {
    Nothing,
    /// Metadata about its own decision, which counts only for a rule that reads metadata.
    Decision,
    /// These kinds of metadata, and nothing of the request itself.
    Metadata(&'static [&'static str]),
    /// The headers that its settings name, and these parts of the request.
    Headers(&'static [&'static str]),
    Anything,
}

/// Builds a filter's step. If the rules depend on what the filter writes, they also depend on what
/// it reads, so that is added to `dependencies`. Returns `None` for a filter that can only refuse a
/// request.
pub fn step(
    manifest: &Manifest,
    filter: &FrontFilter<'_>,
    dependencies: &mut Dependencies,
) -> Option<Step> {
    let dependency = match writes(filter) {
        Writes::Nothing => return None,
        Writes::Decision => dependencies.on_named_part(STATE),
        Writes::Metadata(parts) => dependencies.on_parts(parts),
        Writes::Headers(parts) => dependency_on_written_parts(filter, parts, dependencies),
        Writes::Anything => dependency_on_written_parts(filter, &[], dependencies)
            .max(dependencies.on_unknown_writer()),
    };

    let route_settings = filter.route_settings.values();
    let discovered = discovered_settings(manifest, filter.effects.filter.node());
    let mut step = Step::new(
        filter.effects.name(),
        json!([filter.entry, route_settings, discovered]),
        dependency,
    );

    if has_only_request_mutations(filter) {
        let mutations = items(&filter.entry, "/typed_config/mutations/request_mutations");
        let needed = NeededMutations::new(mutations, dependencies);
        step.needed_settings = json!([filter.entry.get("disabled"), needed.mutations]);
        step.dependency = needed.dependency;
        return Some(step);
    }

    step.needed_settings = json!([
        needed_settings(filter, dependencies),
        route_settings,
        discovered
    ]);
    step.servers = servers(manifest, filter);

    forget_replaced_headers(manifest, filter, dependencies);
    if let Some(dependency) = dependency {
        add_reads(filter, dependency, dependencies);
    }
    Some(step)
}

fn writes(filter: &FrontFilter<'_>) -> Writes {
    let inner = filter.effects.filter.without_matcher();
    let Some(package) = filter.package() else {
        return Writes::Anything;
    };

    match package {
        _ if READ_ONLY_FILTERS.contains(&package) => Writes::Nothing,
        "compressor" if !inner.compresses_requests() => Writes::Nothing,
        "decompressor" if !inner.decompresses_requests() => Writes::Nothing,
        "local_ratelimit" if !filter.has_field(UNENFORCED_LIMIT_HEADERS) => Writes::Nothing,
        "basic_auth" if !filter.has_field("forward_username_header") => Writes::Nothing,
        "api_key_auth" if !filter.has_field("forwarding") => Writes::Nothing,
        "lua" if handles_only_responses(filter) => Writes::Nothing,

        "ratelimit" if !filter.has_field(UNENFORCED_LIMIT_HEADERS) => Writes::Decision,
        "rbac" if !filter.has_field("shadow_rules") && !filter.has_field("shadow_matcher") => {
            Writes::Decision
        }

        "grpc_field_extraction" | "grpc_stats" | "rbac" | "set_filter_state" => {
            Writes::Metadata(&[STATE])
        }
        "header_to_metadata" if filter.has_field("remove") => {
            Writes::Headers(writable_metadata(filter))
        }
        "header_to_metadata" | "json_to_metadata" | "set_metadata" => {
            Writes::Metadata(writable_metadata(filter))
        }

        "basic_auth" | "header_mutation" => Writes::Headers(&[]),
        "cdn_loop" => Writes::Headers(&["cdn-loop"]),
        "compressor" | "decompressor" => {
            Writes::Headers(&[BODY, "content-encoding", "content-length"])
        }
        "ext_authz" if authorization::names_its_headers(filter) => Writes::Headers(&[STATE]),
        "jwt_authn" if filter.has_field("from_params") => Writes::Headers(&[CLAIMS, STATE, PATH]),
        "jwt_authn" => Writes::Headers(&[CLAIMS, STATE]),

        _ => Writes::Anything,
    }
}

/// Whether the files have all scripts of a Lua filter, and none of them handles requests.
fn handles_only_responses(filter: &FrontFilter<'_>) -> bool {
    filter.effects.on_area(Area::Headers) == Change::No && !filter.mentions("envoy_on_request")
}

/// A filter can write claims only under the name of `jwt_authn`.
fn writable_metadata(filter: &FrontFilter<'_>) -> &'static [&'static str] {
    if filter.mentions("jwt_authn") {
        &[CLAIMS, STATE]
    } else {
        &[STATE]
    }
}

/// How the rules depend on the parts that a filter's settings or scripts write, or on
/// `other_parts`.
fn dependency_on_written_parts(
    filter: &FrontFilter<'_>,
    other_parts: &[&str],
    dependencies: &Dependencies,
) -> Option<Dependency> {
    let effects = &filter.effects;

    dependencies.on_writer(|part| {
        let changes: &[Change] = match part {
            AUTHORITY | HOST => &[effects.on_area(Area::Host), effects.on_header(AUTHORITY)],
            PATH => &[
                effects.on_area(Area::Path),
                effects.on_area(Area::Query),
                effects.on_header(PATH),
            ],
            BODY => &[effects.on_area(Area::Body)],
            ADDRESS | CLAIMS | ROUTE | SCHEME | SERVER_NAME | STATE => &[],
            header => &[effects.on_header(header)],
        };
        changes.contains(&Change::Written) || other_parts.contains(&part)
    })
}

/// Whether the filter is a `header_mutation` that changes a covered request only through its own
/// `request_mutations`.
pub fn has_only_request_mutations(filter: &FrontFilter<'_>) -> bool {
    filter.is_plain("header_mutation")
        && filter.route_settings.values().is_empty()
        && !filter.has_field("query_parameter_mutations")
}

/// A filter's entry in `http_filters`, without the settings that are known not to matter.
fn needed_settings(filter: &FrontFilter<'_>, dependencies: &Dependencies) -> Value {
    if let Some(verifier) = &filter.verifier {
        return json!([
            filter.entry.get("disabled"),
            verifier.settings(dependencies)
        ]);
    }
    if filter.is_plain("ext_authz") {
        return authorization::settings(filter, dependencies);
    }

    let mut entry = filter.entry.clone();
    if filter.is_plain("jwt_authn") {
        token_providers::remove_token_checks(&mut entry, dependencies);
    }
    if filter.is_plain("basic_auth") {
        // A user's name comes from the request, and the list only says whether it is accepted.
        remove_field(&mut entry, "/typed_config/users");
    }
    entry
}

/// The earlier value of a header that `jwt_authn` replaces doesn't matter, unless a route matches
/// on it: Envoy chooses the route before any filter runs.
fn forget_replaced_headers(
    manifest: &Manifest,
    filter: &FrontFilter<'_>,
    dependencies: &mut Dependencies,
) {
    if let Some(verifier) = &filter.verifier
        && !may_be_on(&filter.entry, "/disabled")
    {
        dependencies
            .forget(|header| verifier.replaces(header) && !may_choose_route(manifest, header));
    }
}

fn may_choose_route(manifest: &Manifest, header: &str) -> bool {
    let matches_on_header = |node: &Node| {
        let conditions = node.list_at(&["match", "headers"]).iter();
        let names = conditions.filter_map(|condition| condition.text_field("name"));

        names
            .chain(node.text_field("vhost_header"))
            .any(|name| name.eq_ignore_ascii_case(header))
    };

    let mut resources = manifest.listeners.iter().chain(&manifest.routes);
    resources.any(|resource| resource.node.any(&matches_on_header))
}

fn add_reads(filter: &FrontFilter<'_>, dependency: Dependency, dependencies: &mut Dependencies) {
    if let Some(verifier) = &filter.verifier {
        verifier.add_reads(dependency, dependencies);
    } else if filter.is_plain("ext_authz") {
        authorization::add_reads(filter, dependency, dependencies);
    } else {
        dependencies.add_any_part(dependency);
    }
}

/// The addresses of the servers that may change a request for this filter.
fn servers(manifest: &Manifest, filter: &FrontFilter<'_>) -> BTreeSet<String> {
    if !matches!(filter.package(), Some("ext_authz" | "ext_proc")) {
        return BTreeSet::new();
    }

    ["cluster", "cluster_name"]
        .into_iter()
        .flat_map(|field| filter.fields(field))
        .filter_map(|name| Cluster::named(manifest, name.as_str()?))
        .flat_map(Cluster::socket_addresses)
        .collect()
}
