//! Lists the steps of a listener in front of the filter, each with the input that depends on it.
//!
//! A step is a setting or a filter that may change a request. The list is made from the last step to
//! the first, so that what a step reads is needed of the earlier ones.

use idempotency::config::Config;
use idempotency_manifest::{Manifest, Node, Placed, spells_field};
use idempotency_model::envoy::{HttpFilter, Site, find_all};
use idempotency_model::meaning::{Area, Change, Effects};
use idempotency_model::paths::overlap::{Overlap, RuleSet};
use idempotency_model::paths::route_table::{self, VisitedRoute};
use serde_json::{Value, json};

use super::needs::{
    ADDRESS, AUTHORITY, BODY, CLAIMS, Dependence, HOST, Needs, PATH, ROUTE, SCHEME, STATE,
};

/// The packages of the filters that pass a request as it is, or refuse it.
#[rustfmt::skip]
const PASSING: [&str; 11] = [
    "adaptive_concurrency", "admission_control", "bandwidth_limit", "buffer", "cors", "csrf",
    "custom_response", "fault", "file_system_buffer", "health_check", "tap",
];
/// The settings of a provider of `jwt_authn` that only decide whether it accepts a token.
#[rustfmt::skip]
const TOKEN_CHECKS: [&str; 5] = [
    "audiences", "clock_skew_seconds", "jwt_cache_config", "local_jwks", "remote_jwks",
];

/// What depends on who Envoy takes for the client, and whether it trusts that one.
#[rustfmt::skip]
const OF_CLIENT: &[&str] = &[
    ADDRESS, "x-envoy-external-address", "x-envoy-internal", "x-forwarded-for", "x-forwarded-port",
    "x-forwarded-proto", "x-request-id",
];
/// The settings of a connection manager, each with the parts that it writes.
#[rustfmt::skip]
const MANAGER_SETTINGS: [(&str, &[&str]); 22] = [
    ("normalize_path", &[PATH]),
    ("merge_slashes", &[PATH]),
    ("path_with_escaped_slashes_action", &[PATH]),
    ("path_normalization_options", &[PATH]),
    ("typed_header_validation_config", &[PATH, AUTHORITY, HOST]),
    ("strip_matching_host_port", &[AUTHORITY]),
    ("strip_any_host_port", &[AUTHORITY]),
    ("strip_trailing_host_dot", &[AUTHORITY, HOST]),
    ("scheme_header_transformation", &[SCHEME, "x-forwarded-proto"]),
    ("use_remote_address", OF_CLIENT),
    ("xff_num_trusted_hops", OF_CLIENT),
    ("original_ip_detection_extensions", OF_CLIENT),
    ("internal_address_config", OF_CLIENT),
    ("skip_xff_append", OF_CLIENT),
    ("represent_ipv4_remote_address_as_ipv4_mapped_ipv6", OF_CLIENT),
    ("append_x_forwarded_port", &["x-forwarded-port"]),
    ("forward_client_cert_details", &["x-forwarded-client-cert"]),
    ("set_current_client_cert_details", &["x-forwarded-client-cert"]),
    (GENERATES_ID, &["x-request-id"]),
    ("preserve_external_request_id", &["x-request-id"]),
    ("request_id_extension", &["x-request-id"]),
    ("via", &["via"]),
];
/// The one of these settings that is on by default.
const GENERATES_ID: &str = "generate_request_id";
/// The early mutation of `--into`, which removes only the project's own headers.
const OWN_MUTATION: &str = "idempotency_own_headers";

pub struct Step {
    pub name: String,
    /// Two steps with the same settings do the same, whatever their names are.
    pub settings: Value,
    /// `None` if the step is known not to matter.
    pub dependence: Option<Dependence>,
}

/// Lists the steps in front of a filter, the last one first. `config` has the rules that made the
/// records, and `tables` the routes to take into account.
pub fn list(site: Site<'_>, config: &Config, tables: &[Placed]) -> Vec<Step> {
    let mut needs = Needs::new(config);
    let mut steps = Vec::new();

    let filters = Effects::in_front(site);
    for effects in filters.iter().rev() {
        if !only_passes(effects.filter) {
            let of_routes = settings_of_routes(effects.filter, config, tables);
            steps.push(filter_step(site.manifest, effects, &of_routes, &mut needs));
        }
    }

    steps.extend(route_step(tables, &needs));

    let manager = site.manager.node();
    let early_mutations = manager.list("early_header_mutation_extensions");
    for extension in early_mutations.iter().rev() {
        if extension.text_field("name") != Some(OWN_MUTATION) {
            steps.push(early_mutation_step(extension, &mut needs));
        }
    }

    steps.extend(internal_header_steps(tables, &mut needs));
    steps.extend(manager_steps(manager, &needs));

    for filter in site.connection_filters().into_iter().rev() {
        steps.push(connection_filter_step(site.manifest, filter, &mut needs));
    }

    steps
}

fn only_passes(filter: HttpFilter<'_>) -> bool {
    let inner = filter.without_matcher();

    match package(filter) {
        Some("compressor") => !inner.compresses_requests(),
        Some("decompressor") => !inner.decompresses_requests(),
        Some("local_ratelimit") => !has_field(filter, "request_headers_to_add_when_not_enforced"),
        Some(package) => PASSING.contains(&package),
        None => false,
    }
}

/// `None` for a filter that Envoy discovers later, which may be of any kind.
fn package(filter: HttpFilter<'_>) -> Option<&str> {
    let package = filter.without_matcher().package();
    package.filter(|_| !filter.is_discovered())
}

fn has_field(filter: HttpFilter<'_>, name: &str) -> bool {
    filter.node().any(&|node| node.get(name).is_some())
}

/// Makes the step of an HTTP filter, and adds what that reads to `needs` if it matters.
fn filter_step(
    manifest: &Manifest,
    effects: &Effects<'_>,
    of_routes: &[Value],
    needs: &mut Needs,
) -> Step {
    let filter = effects.filter;
    let other_parts = parts_beside_headers(filter);

    let writes = |part: &str| {
        let change = match part {
            AUTHORITY | HOST => effects.of(Area::Host),
            PATH => effects.of(Area::Path).max(effects.of(Area::Query)),
            BODY => effects.of(Area::Body),
            ADDRESS | CLAIMS | ROUTE | SCHEME | STATE => Change::No,
            header => effects.of_header(header),
        };
        change == Change::Written || other_parts.is_some_and(|parts| parts.contains(&part))
    };
    let mut dependence = needs.of_writer(writes);
    if other_parts.is_none() {
        dependence = dependence.max(needs.of_unknown_writer());
    }

    if let Some(dependence) = dependence {
        if filter.is_header_mutation() && of_routes.is_empty() {
            add_formats(filter.node(), dependence, needs);
        } else {
            needs.add_any_part(dependence);
        }
    }

    Step {
        name: effects.name().to_owned(),
        settings: json!([
            own_settings(filter),
            of_routes,
            discovered_settings(manifest, filter.node())
        ]),
        dependence,
    }
}

/// The parts that a filter writes beside the headers which its settings name. `None` if it may
/// write any.
fn parts_beside_headers(filter: HttpFilter<'_>) -> Option<&'static [&'static str]> {
    match package(filter)? {
        "header_mutation" | "basic_auth" => Some(&[]),
        "jwt_authn" if has_field(filter, "from_params") => Some(&[CLAIMS, STATE, PATH]),
        "jwt_authn" | "set_metadata" | "header_to_metadata" | "json_to_metadata" => {
            Some(&[CLAIMS, STATE])
        }
        "rbac" | "grpc_stats" | "grpc_field_extraction" => Some(&[STATE]),
        "compressor" | "decompressor" => Some(&[BODY, "content-encoding", "content-length"]),
        _ => None,
    }
}

/// A filter's entry, without what is known not to matter.
fn own_settings(filter: HttpFilter<'_>) -> Value {
    let mut settings = filter.node().to_json();

    if filter.config().is_some()
        && let Some(entry) = settings.as_object_mut()
    {
        entry.remove("name");
    }

    if package(filter) == Some("jwt_authn")
        && let Some(Value::Object(providers)) = settings.pointer_mut("/typed_config/providers")
    {
        for provider in providers.values_mut().filter_map(Value::as_object_mut) {
            provider.retain(|field, _| !TOKEN_CHECKS.iter().any(|name| spells_field(field, name)));
        }
    }

    settings
}

/// What ECDS delivers for a filter, or for those inside it. Each is `None` if the files lack it, and
/// so differs from whatever the other version shows.
fn discovered_settings(manifest: &Manifest, filter: &Node) -> Vec<Option<Value>> {
    let names = find_all([filter], |node| {
        node.get("config_discovery").and(node.text_field("name"))
    });

    names
        .into_iter()
        .map(|name| manifest.extension_config(name).map(Node::to_json))
        .collect()
}

/// What the covered routes set for a filter, in their order. Empty if they set nothing.
fn settings_of_routes(filter: HttpFilter<'_>, config: &Config, tables: &[Placed]) -> Vec<Value> {
    let Some(name) = filter.name() else {
        return Vec::new();
    };
    let names_filter = |table: &Placed| table.node.any(&|node| node.get(name).is_some());
    if !tables.iter().any(names_filter) {
        return Vec::new();
    }

    let rules = RuleSet::enforced(config);
    let mut routes = Vec::new();

    for table in tables {
        route_table::walk(&table.node, config, |visited| {
            if visited.overlap(&rules) != Overlap::No {
                let domains: Vec<&str> = visited.host().domains().collect();
                let condition = visited.route().node().get("match").map(Node::to_json);
                let requests = json!([domains, condition]);
                routes.push((requests, settings_of_route(name, visited)));
            }
        });
    }

    // If all routes agree, it doesn't matter which of them takes a request.
    if let Some((_, first)) = routes.first()
        && routes.iter().all(|(_, settings)| settings == first)
    {
        return first.clone();
    }

    routes.into_iter().map(|route| json!(route)).collect()
}

/// What a route sets or inherits for the filter with this name.
fn settings_of_route(name: &str, visited: &VisitedRoute<'_, '_>) -> Vec<Value> {
    let [route, host, table] = visited.levels;
    let path = ["typed_per_filter_config", name];

    // A route's weighted clusters have such settings too.
    let mut settings = find_all([route], |level| level.at(&path));
    settings.extend(host.at(&path));
    settings.extend(table.at(&path));
    settings.extend(route.at(&["metadata", "filter_metadata", name]));

    settings.into_iter().map(Node::to_json).collect()
}

/// Adds what the formats in the settings of a header mutation read.
fn add_formats(settings: &Node, dependence: Dependence, needs: &mut Needs) {
    for format in find_all([settings], Node::text) {
        let commands = format.split('%').skip(1).step_by(2);

        for command in commands.filter(|command| !command.is_empty()) {
            let arguments = command
                .strip_prefix("REQ(")
                .and_then(|rest| rest.split_once(')'));
            let Some((headers, _)) = arguments else {
                needs.add_any_part(dependence);
                continue;
            };

            for header in headers.split('?') {
                needs.add(header, dependence);
            }
        }
    }
}

/// The routes as one step, if a rule reads their attributes.
fn route_step(tables: &[Placed], needs: &Needs) -> Option<Step> {
    let dependence = needs.of_named_part(ROUTE)?;

    Some(Step {
        name: "the routes".to_owned(),
        settings: tables.iter().map(|table| table.node.to_json()).collect(),
        dependence: Some(dependence),
    })
}

fn early_mutation_step(extension: &Node, needs: &mut Needs) -> Step {
    let names = find_all([extension], |node| {
        node.text_field("key").or(node.text_field("remove"))
    });
    let mut dependence =
        needs.of_writer(|part| names.iter().any(|name| name.eq_ignore_ascii_case(part)));

    let names_its_headers = extension.any(&|node| node.has_type(".HeaderMutation"))
        && !extension.any(&|node| node.get("remove_on_match").is_some());
    if !names_its_headers {
        dependence = dependence.max(needs.of_unknown_writer());
    }

    match dependence {
        Some(dependence) if names_its_headers => add_formats(extension, dependence, needs),
        Some(dependence) => needs.add_any_part(dependence),
        None => {}
    }

    Step {
        name: "early_header_mutation_extensions".to_owned(),
        settings: extension.to_json(),
        dependence,
    }
}

/// One step for each header that Envoy removes from external requests.
fn internal_header_steps(tables: &[Placed], needs: &mut Needs) -> Vec<Step> {
    const NAME: &str = "internal_only_headers";

    let mut headers: Vec<String> = tables
        .iter()
        .flat_map(|table| table.node.list(NAME))
        .map(|header| header.text().unwrap_or_default().to_ascii_lowercase())
        .collect();
    headers.sort();

    let mut steps = Vec::new();
    for header in headers {
        let dependence = needs.of_parts(&[&header]);
        if let Some(dependence) = dependence {
            needs.add(ADDRESS, dependence);
        }

        steps.push(Step {
            name: NAME.to_owned(),
            settings: json!([NAME, header]),
            dependence,
        });
    }
    steps
}

/// One step for each of the `MANAGER_SETTINGS` that is not at its default.
fn manager_steps(manager: &Node, needs: &Needs) -> Vec<Step> {
    let mut steps = Vec::new();

    for (name, parts) in MANAGER_SETTINGS {
        let Some(value) = manager.get(name).map(Node::to_json) else {
            continue;
        };
        if value == (name == GENERATES_ID) || value == 0 {
            continue;
        }

        steps.push(Step {
            name: name.to_owned(),
            settings: json!([name, value]),
            dependence: needs.of_parts(parts),
        });
    }

    steps
}

/// Makes the step of a listener filter or a network filter, and adds what that may read to `needs`
/// if it matters.
fn connection_filter_step(manifest: &Manifest, filter: &Node, needs: &mut Needs) -> Step {
    let dependence = match connection_package(filter) {
        Some("connection_limit" | "http_inspector" | "local_ratelimit" | "ratelimit") => None,
        Some("ext_authz" | "rbac" | "set_filter_state") => needs.of_parts(&[STATE]),
        // The server name is an attribute of the connection, like the address.
        Some("tls_inspector") => needs.of_parts(&[ADDRESS, STATE]).map(Dependence::unshown),
        Some("original_dst" | "original_src" | "proxy_protocol") => {
            needs.of_parts(OF_CLIENT).max(needs.of_parts(&[STATE]))
        }
        // It may change any byte of a request.
        Some(_) | None => needs.of_unknown_writer(),
    };
    if let Some(dependence) = dependence {
        needs.add_any_part(dependence);
    }

    let name = filter
        .text_field("name")
        .unwrap_or("a filter of the connection");
    Step {
        name: name.to_owned(),
        settings: json!([filter.to_json(), discovered_settings(manifest, filter)]),
        dependence,
    }
}

/// The package of a listener filter or a network filter, by its type.
fn connection_package(filter: &Node) -> Option<&str> {
    let config = filter.get("typed_config")?;
    let url = config
        .text_field("type_url")
        .or(config.text_field("@type"))?;
    let (_, below) = url.split_once("envoy.extensions.filters.")?;

    below.split('.').nth(1)
}
