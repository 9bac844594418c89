//! Refuses a bootstrap that was written for an Envoy that is too old for the filter.

use envoy_yaml::{Manifest, Node};

use crate::diagnostic::{self, Diagnostic, Error};
use crate::listeners::is_in_bootstrap;

/// The fields of a listener, at any depth, that list extensions.
const EXTENSION_LISTS: [&str; 4] = ["listener_filters", "filters", "http_filters", "access_log"];

/// The names that Envoy 1.14 deprecated, each with today's name after `envoy.`.
const RENAMED: [(&str, &str); 32] = [
    ("envoy.buffer", "filters.http.buffer"),
    ("envoy.client_ssl_auth", "filters.network.client_ssl_auth"),
    ("envoy.cors", "filters.http.cors"),
    ("envoy.csrf", "filters.http.csrf"),
    ("envoy.echo", "filters.network.echo"),
    ("envoy.ext_authz", "filters.http.ext_authz"),
    ("envoy.fault", "filters.http.fault"),
    ("envoy.file_access_log", "access_loggers.file"),
    ("envoy.grpc_http1_bridge", "filters.http.grpc_http1_bridge"),
    (
        "envoy.grpc_json_transcoder",
        "filters.http.grpc_json_transcoder",
    ),
    ("envoy.grpc_web", "filters.http.grpc_web"),
    ("envoy.gzip", "filters.http.compressor"),
    ("envoy.health_check", "filters.http.health_check"),
    (
        "envoy.http_connection_manager",
        "filters.network.http_connection_manager",
    ),
    ("envoy.http_dynamo_filter", "filters.http.dynamo"),
    ("envoy.http_grpc_access_log", "access_loggers.http_grpc"),
    ("envoy.ip_tagging", "filters.http.ip_tagging"),
    (
        "envoy.listener.http_inspector",
        "filters.listener.http_inspector",
    ),
    (
        "envoy.listener.original_dst",
        "filters.listener.original_dst",
    ),
    (
        "envoy.listener.original_src",
        "filters.listener.original_src",
    ),
    (
        "envoy.listener.proxy_protocol",
        "filters.listener.proxy_protocol",
    ),
    (
        "envoy.listener.tls_inspector",
        "filters.listener.tls_inspector",
    ),
    ("envoy.local_rate_limit", "filters.http.local_ratelimit"),
    ("envoy.lua", "filters.http.lua"),
    ("envoy.mongo_proxy", "filters.network.mongo_proxy"),
    ("envoy.rate_limit", "filters.http.ratelimit"),
    ("envoy.ratelimit", "filters.network.ratelimit"),
    ("envoy.redis_proxy", "filters.network.redis_proxy"),
    ("envoy.router", "filters.http.router"),
    ("envoy.squash", "filters.http.squash"),
    ("envoy.tcp_grpc_access_log", "access_loggers.tcp_grpc"),
    ("envoy.tcp_proxy", "filters.network.tcp_proxy"),
];

/// Fails with each extension of a listener that Envoy 1.36 can't load for its age.
pub fn check(manifest: &Manifest) -> Result<(), Error> {
    let mut refusals = Vec::new();
    for listener in &manifest.listeners {
        if is_in_bootstrap(&listener.path) {
            collect(&listener.node, &mut refusals);
        }
    }

    if refusals.is_empty() {
        return Ok(());
    }
    diagnostic::sort_and_dedup(&mut refusals);
    Err(Error::Refused(refusals))
}

fn collect(node: &Node, refusals: &mut Vec<Diagnostic>) {
    for list in EXTENSION_LISTS {
        refusals.extend(node.list(list).iter().filter_map(refusal));
    }
    for child in node.children() {
        collect(child, refusals);
    }
}

fn refusal(extension: &Node) -> Option<Diagnostic> {
    // Envoy skips an optional filter that it doesn't know.
    if extension.flag("is_optional") {
        return None;
    }

    let name = extension.text_field("name")?;
    let message = if is_of_v2_api(extension) {
        format!(
            "{name} is configured by the v2 API, which Envoy 1.36 and newer don't support. Give it a typed_config of \
             the v3 API"
        )
    } else {
        let successor = successor(extension, name)?;
        format!(
            "{name} is an obsolete name, which Envoy 1.36 and newer don't know. Instead, write envoy.{successor}, with \
             a typed_config that has its \"@type\""
        )
    };
    Some(Diagnostic::at(extension.line, message))
}

fn is_of_v2_api(extension: &Node) -> bool {
    let url = extension
        .at(&["typed_config", "@type"])
        .and_then(Node::text)
        .unwrap_or_default();
    let is_of_envoy =
        url.contains("/envoy.config.filter.") || url.contains("/envoy.config.accesslog.");

    extension.get("config").is_some() || (is_of_envoy && url.contains(".v2"))
}

/// Today's name for an obsolete one. Envoy finds an extension by its type, so one with a type may
/// have any name.
fn successor(extension: &Node, name: &str) -> Option<&'static str> {
    let has_type = extension.at(&["typed_config", "@type"]).is_some();
    if has_type || extension.get("config_discovery").is_some() {
        return None;
    }

    let (_, successor) = RENAMED.iter().find(|(obsolete, _)| *obsolete == name)?;
    Some(successor)
}
