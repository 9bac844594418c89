//! Lists the steps of a listener in front of the filter, each with the input that depends on it.
//!
//! The list is built from the last step to the first, because whatever a step reads makes the
//! earlier steps that write it matter.

use envoy_model::envoy::spelling::{is_default, with_proto_names};
use envoy_model::envoy::{ConnectionManager, FilterPosition};
use envoy_yaml::{Manifest, Node, NodeAtPath};
use serde_json::{Value, json};

use super::dependencies::{
    ADDRESS, AUTHORITY, Dependencies, Dependency, HOST, Input, PATH, ROUTE, SCHEME, SERVER_NAME,
    STATE,
};
use super::filter_steps;
use super::front::Front;
use super::mutations::NeededMutations;
use super::route_inputs::RouteInputs;
use super::route_settings::RouteSettings;
use super::settings::{items, text};
use super::step::{Step, discovered_settings};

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

/// Lists the steps in front of a filter, the last one first. `dependencies` is what its rules read.
pub fn list(front: &Front<'_>, mut dependencies: Dependencies) -> Vec<Step> {
    let Front {
        position, tables, ..
    } = *front;
    let mut steps = Vec::new();

    let mut route_inputs = RouteInputs::new(front);
    if route_inputs.decide_rule {
        let dependency = Dependency {
            input: Input::Rule,
            is_shown: true,
        };
        route_inputs.add_to(&mut dependencies, dependency);
    }

    for filter in front.filters.iter().rev() {
        let step = filter_steps::step(position.manifest, filter, &mut dependencies);
        if let Some(dependency) = step.as_ref().and_then(|step| step.dependency)
            && matches!(filter.route_settings, RouteSettings::Different(_))
        {
            route_inputs.add_to(&mut dependencies, dependency);
        }
        steps.extend(step);
    }

    steps.extend(route_inputs.host_steps(front));
    steps.extend(route_step(tables, &dependencies));

    for extension in early_mutations(position).rev() {
        steps.push(early_mutation_step(extension, &mut dependencies));
    }

    steps.extend(internal_header_steps(tables, &mut dependencies));
    steps.extend(manager_steps(position.manager.node(), &dependencies));

    for filter in position.connection_filters().into_iter().rev() {
        steps.push(connection_filter_step(
            position.manifest,
            filter,
            &mut dependencies,
        ));
    }

    steps
}

/// The routes as one step, if a rule reads their attributes.
fn route_step(tables: &[NodeAtPath], dependencies: &Dependencies) -> Option<Step> {
    let dependency = dependencies.on_named_part(ROUTE)?;
    let settings = tables.iter().map(|table| with_proto_names(&table.node));

    Some(Step::new(
        "the routes",
        settings.collect(),
        Some(dependency),
    ))
}

/// The user's extensions that change headers before the route is chosen.
pub fn early_mutations(position: FilterPosition<'_>) -> impl DoubleEndedIterator<Item = &Node> {
    let extensions = position
        .manager
        .node()
        .list(ConnectionManager::EARLY_MUTATIONS);

    extensions
        .iter()
        .filter(|extension| extension.text_field("name") != Some(OWN_MUTATION))
}

/// The mutations of such an extension. `None` if it is of an unknown kind.
pub fn listed_mutations(extension: &Value) -> Option<&[Value]> {
    let is_known = text(extension, "/typed_config/@type")?.ends_with(".HeaderMutation");

    is_known.then(|| items(extension, "/typed_config/mutations"))
}

fn early_mutation_step(extension: &Node, dependencies: &mut Dependencies) -> Step {
    let settings = with_proto_names(extension);
    let mut step = Step::new(ConnectionManager::EARLY_MUTATIONS, settings.clone(), None);

    if let Some(mutations) = listed_mutations(&settings) {
        let needed = NeededMutations::new(mutations, dependencies);
        step.needed_settings = json!([step.name, needed.mutations]);
        step.dependency = needed.dependency;
    } else if let Some(dependency) = dependencies.on_unknown_writer() {
        dependencies.add_any_part(dependency);
        step.dependency = Some(dependency);
    }

    step
}

/// One step for each header that Envoy removes from external requests.
fn internal_header_steps(tables: &[NodeAtPath], dependencies: &mut Dependencies) -> Vec<Step> {
    const NAME: &str = "internal_only_headers";

    let mut headers: Vec<String> = tables
        .iter()
        .flat_map(|table| table.node.list(NAME))
        .map(|header| header.text().unwrap_or_default().to_ascii_lowercase())
        .collect();
    headers.sort();

    let mut steps = Vec::new();
    for header in headers {
        let dependency = dependencies.on_parts(&[&header]);
        if let Some(dependency) = dependency {
            dependencies.add(ADDRESS, dependency);
        }

        steps.push(Step::new(NAME, json!([NAME, header]), dependency));
    }
    steps
}

/// One step for each of the `MANAGER_SETTINGS` that is not at its default.
fn manager_steps(manager: &Node, dependencies: &Dependencies) -> Vec<Step> {
    let mut steps = Vec::new();

    for (name, parts) in MANAGER_SETTINGS {
        let Some(value) = manager.get(name).map(with_proto_names) else {
            continue;
        };
        if is_default(name, &value) || (name == GENERATES_ID && value == true) {
            continue;
        }

        // A normalized path names the same resource, so authentication finds the same caller.
        let dependency = if parts == [PATH] {
            dependencies.shown_for(PATH)
        } else {
            dependencies.on_parts(parts)
        };
        steps.push(Step::new(name, json!({ name: value }), dependency));
    }

    steps
}

/// Makes the step of a listener filter or a network filter, and adds what that may read to
/// `dependencies` if it matters.
fn connection_filter_step(
    manifest: &Manifest,
    filter: &Node,
    dependencies: &mut Dependencies,
) -> Step {
    let dependency = match connection_package(filter) {
        Some("connection_limit" | "http_inspector" | "local_ratelimit" | "ratelimit") => None,
        // It only refuses a connection, and notes its decision.
        Some("rbac") if !has_shadow_rules(filter) => dependencies.on_named_part(STATE),
        Some("ext_authz" | "rbac" | "set_filter_state") => dependencies.on_parts(&[STATE]),
        Some("tls_inspector") => dependencies
            .on_parts(&[SERVER_NAME, STATE])
            .map(Dependency::unshown),
        Some("original_dst" | "original_src" | "proxy_protocol") => dependencies
            .on_parts(OF_CLIENT)
            .max(dependencies.on_parts(&[STATE])),
        // It may change any byte of a request.
        Some(_) | None => dependencies.on_unknown_writer(),
    };
    if let Some(dependency) = dependency {
        dependencies.add_any_part(dependency);
    }

    let name = filter
        .text_field("name")
        .unwrap_or("a filter of the connection");
    let settings = json!([
        with_proto_names(filter),
        discovered_settings(manifest, filter)
    ]);
    Step::new(name, settings, dependency)
}

/// Whether an `rbac` filter has rules whose only effect is their metadata.
fn has_shadow_rules(filter: &Node) -> bool {
    filter.any(&|node| node.get("shadow_rules").is_some() || node.get("shadow_matcher").is_some())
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
