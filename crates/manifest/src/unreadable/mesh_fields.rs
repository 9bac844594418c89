//! Which shapes the checks expect in a mesh's resources, in the notation of [`super::fields`].

use super::shapes::Shapes;

#[rustfmt::skip]
pub const SHAPES: Shapes = Shapes {
    maps: &[
        ".spec", "spec.target_ref",
        // Istio
        "http.retries", "http.mirror", "http.delegate", "http.rewrite", "rewrite.uri_regex_rewrite",
        "http.headers", "route.headers", "headers.request", "request.set", "request.add",
        "match.uri", "match.method", "config_patches.match", "config_patches.patch", "patch.value",
        "spec.workload_selector",
        // The Gateway API and Envoy Gateway
        "rules.retry", "rules.timeouts", "matches.path", "filters.request_mirror",
        "filters.request_header_modifier", "filters.url_rewrite", "url_rewrite.path",
        "filters.extension_ref", "spec.retry", "retry.retry_on", "retry.per_retry",
        "json_patches.operation",
    ],
    lists_of_maps: &[
        "spec.http", "http.match", "http.route", "http.mirrors", "spec.config_patches",
        "spec.parent_refs", "spec.target_refs", "spec.target_selectors", "spec.rules",
        "rules.matches", "rules.filters", "rules.backend_refs", "backend_refs.filters",
        "request_header_modifier.set", "request_header_modifier.add", "spec.json_patches",
    ],
    texts: &[
        "retries.per_try_timeout", "http.timeout", "uri.exact", "uri.prefix",
        "uri.regex", "rewrite.uri", "delegate.name", "config_patches.apply_to", "patch.operation",
        "parent_refs.name", "target_ref.name", "target_refs.name", "filters.type", "path.type",
        "path.value", "timeouts.request", "timeouts.backend_request", "per_retry.timeout",
        "operation.op", "operation.path",
    ],
    lists_of_texts: &[
        "spec.hosts", "spec.gateways", "spec.hostnames", "request.remove",
        "request_header_modifier.remove", "retry_on.triggers",
    ],
    booleans: &["match.ignore_uri_case"],
    durations: &[],
    numbers: &["retries.attempts", "retry.attempts"],
};
