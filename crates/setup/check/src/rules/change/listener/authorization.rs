//! What `ext_authz` tells its server, and which of its settings can change the answer.

use envoy_model::meaning::Change;
use serde_json::{Value, json};

use super::dependencies::{
    ADDRESS, AUTHORITY, BODY, CLAIMS, Dependencies, Dependency, PATH, SERVER_NAME, STATE,
};
use super::front::FrontFilter;
use super::mutations::add_formats;
use super::settings::{items, may_be_on, remove_field, text};

/// The settings that shape only a refusal, a response or a statistic.
const WITHOUT_EFFECT: [&str; 9] = [
    "/charge_cluster_response_stats",
    "/deny_at_disable",
    "/emit_filter_state_stats",
    "/filter_metadata",
    "/max_denied_response_body_bytes",
    "/stat_prefix",
    "/status_on_error",
    "/transport_api_version",
    "/validate_mutations",
];
/// The settings that decide whether the server's answer arrives.
const PATIENCE: [&str; 5] = [
    "/grpc_service/envoy_grpc/retry_policy",
    "/grpc_service/retry_policy",
    "/grpc_service/timeout",
    "/http_service/retry_policy",
    "/http_service/server_uri/timeout",
];
/// What a server that speaks HTTP gets in any case.
const ALWAYS_SENT: [&str; 4] = [AUTHORITY, PATH, "authorization", "content-length"];

/// Whether the filter takes from its server only the headers that `allowed_upstream_headers` names.
pub fn names_its_headers(filter: &FrontFilter<'_>) -> bool {
    filter.has_field("http_service")
        && !filter.has_field("grpc_service")
        && !filter.has_field("allowed_upstream_headers_to_append")
}

/// The filter's entry without the settings that change no needed part.
pub fn settings(filter: &FrontFilter<'_>, dependencies: &Dependencies) -> Value {
    let mut entry = filter.entry.clone();
    let Some(config) = entry.get_mut("typed_config") else {
        return entry;
    };

    for pointer in WITHOUT_EFFECT {
        remove_field(config, pointer);
    }
    // With `failure_mode_allow`, a request whose answer is late passes without the server's
    // headers.
    if !may_be_on(config, "/failure_mode_allow") {
        for pointer in PATIENCE {
            remove_field(config, pointer);
        }
    }

    let mut response =
        remove_field(config, "/http_service/authorization_response").unwrap_or_else(|| json!({}));
    remove_field(&mut response, "/allowed_client_headers");
    remove_field(&mut response, "/allowed_client_headers_on_success");
    if dependencies.on_parts(&[STATE]).is_none() {
        remove_field(&mut response, "/dynamic_metadata_from_headers");
    }
    if !dependencies.has_any_header() {
        remove_field(&mut response, "/allowed_upstream_headers");
    }

    let is_set = |part: &&str| filter.effects.on_header(part) == Change::Written;
    let set_parts: Vec<&str> = dependencies.named_parts().filter(is_set).collect();
    json!([entry, response, set_parts])
}

/// Adds the parts that the server gets.
pub fn add_reads(
    filter: &FrontFilter<'_>,
    dependency: Dependency,
    dependencies: &mut Dependencies,
) {
    let mut parts = Vec::new();

    match sent_headers(filter) {
        Some(headers) => parts.extend(headers),
        None => {
            dependencies.add_any_header(dependency);
            parts.push(ADDRESS);
        }
    }
    if filter.has_field("with_request_body") {
        parts.push(BODY);
    }
    if filter.has_field("include_tls_session") {
        parts.push(SERVER_NAME);
    }
    if filter.mentions("metadata_context_namespaces") || filter.has_field("filter_enabled_metadata")
    {
        parts.extend([CLAIMS, STATE]);
    }

    for part in parts {
        dependencies.add(part, dependency.unshown());
    }
    for name in ["headers_to_add", "initial_metadata"] {
        for added in filter.fields(name) {
            add_formats(added, dependency.unshown(), dependencies);
        }
    }
}

/// The headers that the server gets. `None` unless it speaks HTTP, and each is listed by its name.
fn sent_headers<'f>(filter: &'f FrontFilter<'_>) -> Option<Vec<&'f str>> {
    if filter.has_field("grpc_service") {
        return None;
    }

    let mut headers = Vec::from(ALWAYS_SENT);
    for list in filter.fields("allowed_headers") {
        for pattern in items(list, "/patterns") {
            headers.push(text(pattern, "/exact")?);
        }
    }
    Some(headers)
}
