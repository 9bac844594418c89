//! Makes the step of an HTTP filter: what it writes, what it reads, and which of its settings count.

use std::collections::BTreeSet;

use idempotency_manifest::{Manifest, Node};
use idempotency_model::envoy::Cluster;
use idempotency_model::meaning::{Area, Change};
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
const PASSING: [&str; 12] = [
    "adaptive_concurrency", "admission_control", "bandwidth_limit", "buffer", "cors", "csrf",
    "custom_response", "fault", "file_system_buffer", "health_check", "kill_request", "tap",
];
/// The setting by which a rate limit marks a request in place of refusing it.
const MARKS_REQUESTS: &str = "request_headers_to_add_when_not_enforced";

/// What a filter may write.
enum Writes {
    Nothing,
    /// Metadata about its own decision, which counts only for a rule that reads metadata.
    Decision,
    /// These kinds of metadata, and nothing of the request itself.
    Metadata(&'static [&'static str]),
    /// The headers that its settings name, and these parts.
    Named(&'static [&'static str]),
    Anything,
}

/// Makes a filter's step, and adds what that reads to `dependencies` if it matters. Returns `None` for a
/// filter that can only refuse a request.
pub fn step(
    manifest: &Manifest,
    filter: &FrontFilter<'_>,
    dependencies: &mut Dependencies,
) -> Option<Step> {
    let dependency = match writes(filter) {
        Writes::Nothing => return None,
        Writes::Decision => dependencies.on_named_part(STATE),
        Writes::Metadata(parts) => dependencies.on_parts(parts),
        Writes::Named(parts) => dependency_on_written_parts(filter, parts, dependencies),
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
        let all = items(&filter.entry, "/typed_config/mutations/request_mutations");
        let needed = NeededMutations::new(all, dependencies);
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
    step.legacy_input =
        legacy_dependency(filter, dependency, dependencies).map(|found| found.input);
    if let Some(verifier) = &filter.verifier
        && !may_be_on(&filter.entry, "/disabled")
    {
        dependencies
            .forget(|header| verifier.replaces(header) && !may_choose_route(manifest, header));
    }
    if let Some(dependency) = dependency {
        add_reads(filter, dependency, dependencies);
    }
    Some(step)
}

/// Whether a route's condition may read this header, which Envoy does before any filter replaces it.
fn may_choose_route(manifest: &Manifest, header: &str) -> bool {
    let reads = |node: &Node| {
        let conditions = node.list_at(&["match", "headers"]).iter();
        let names = conditions.filter_map(|condition| condition.text_field("name"));

        names
            .chain(node.text_field("vhost_header"))
            .any(|name| name.eq_ignore_ascii_case(header))
    };

    let mut places = manifest.listeners.iter().chain(&manifest.routes);
    places.any(|place| place.node.any(&reads))
}

fn writes(filter: &FrontFilter<'_>) -> Writes {
    let inner = filter.effects.filter.without_matcher();
    let Some(package) = filter.package() else {
        return Writes::Anything;
    };

    match package {
        _ if PASSING.contains(&package) => Writes::Nothing,
        "compressor" if !inner.compresses_requests() => Writes::Nothing,
        "decompressor" if !inner.decompresses_requests() => Writes::Nothing,
        "local_ratelimit" if !filter.has_field(MARKS_REQUESTS) => Writes::Nothing,
        "basic_auth" if !filter.has_field("forward_username_header") => Writes::Nothing,
        "api_key_auth" if !filter.has_field("forwarding") => Writes::Nothing,
        "lua" if sees_only_responses(filter) => Writes::Nothing,

        "ratelimit" if !filter.has_field(MARKS_REQUESTS) => Writes::Decision,
        "rbac" if !filter.has_field("shadow_rules") && !filter.has_field("shadow_matcher") => {
            Writes::Decision
        }

        "grpc_field_extraction" | "grpc_stats" | "rbac" | "set_filter_state" => {
            Writes::Metadata(&[STATE])
        }
        "header_to_metadata" if filter.has_field("remove") => Writes::Named(metadata_of(filter)),
        "header_to_metadata" | "json_to_metadata" | "set_metadata" => {
            Writes::Metadata(metadata_of(filter))
        }

        "basic_auth" | "header_mutation" => Writes::Named(&[]),
        "cdn_loop" => Writes::Named(&["cdn-loop"]),
        "compressor" | "decompressor" => {
            Writes::Named(&[BODY, "content-encoding", "content-length"])
        }
        "ext_authz" if authorization::names_its_headers(filter) => Writes::Named(&[STATE]),
        "jwt_authn" if filter.has_field("from_params") => Writes::Named(&[CLAIMS, STATE, PATH]),
        "jwt_authn" => Writes::Named(&[CLAIMS, STATE]),

        _ => Writes::Anything,
    }
}

/// Whether the files have all scripts of a Lua filter, and none of them handles requests.
fn sees_only_responses(filter: &FrontFilter<'_>) -> bool {
    filter.effects.on_area(Area::Headers) == Change::No && !filter.mentions("envoy_on_request")
}

/// A filter can write claims only under the name of `jwt_authn`.
fn metadata_of(filter: &FrontFilter<'_>) -> &'static [&'static str] {
    if filter.mentions("jwt_authn") {
        &[CLAIMS, STATE]
    } else {
        &[STATE]
    }
}

/// What depends on the parts that a filter's settings or scripts name, and on `other_parts`.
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

/// Whether it is a `header_mutation` whose own `request_mutations` are all that it does to a covered
/// request.
pub fn has_only_request_mutations(filter: &FrontFilter<'_>) -> bool {
    filter.is_plain("header_mutation")
        && filter.route_settings.values().is_empty()
        && !filter.has_field("query_parameter_mutations")
}

/// A filter's entry, without what is known not to matter.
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

fn add_reads(filter: &FrontFilter<'_>, dependency: Dependency, dependencies: &mut Dependencies) {
    if let Some(verifier) = &filter.verifier {
        verifier.add_reads(dependency, dependencies);
    } else if filter.is_plain("ext_authz") {
        authorization::add_reads(filter, dependency, dependencies);
    } else {
        dependencies.add_any_part(dependency);
    }
}

/// What version 0.8.0 takes to depend on a filter, and so on all that stands in front of it.
fn legacy_dependency(
    filter: &FrontFilter<'_>,
    dependency: Option<Dependency>,
    dependencies: &Dependencies,
) -> Option<Dependency> {
    match filter.package()? {
        "cdn_loop" | "ext_authz" | "ratelimit" | "set_filter_state" => {
            dependencies.on_unknown_writer()
        }
        "header_mutation" => None,
        _ => dependency,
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
