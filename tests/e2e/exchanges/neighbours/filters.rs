//! Envoy's common filters, each set up to do its work and to let every request pass.

use serde_json::{Value, json};

use super::processor::DUPLEX;
use testkit::envoy::config::{http_filter, lua};

/// The clusters that `ext_authz` and `ext_proc` call.
pub const AUTHORIZER: &str = "authorizer";
pub const PROCESSOR: &str = "processor";

/// The filters that hold parts of a response and pass them on later. If one is in front of the
/// module, docs/reference/limits.md asks for `commit: after_response`.
pub const DELAYING: [&str; 5] = [
    "ext_proc_streamed",
    "ext_proc_partial",
    "ext_proc_duplex",
    "bandwidth_limit",
    "fault",
];

/// Each neighbour with its name.
pub fn all() -> Vec<(&'static str, Value)> {
    let authorizer = json!({"server_uri": {"uri": "http://authorizer", "cluster": AUTHORIZER, "timeout": "30s"}});
    let keys = r#"{"keys":[{"kty":"oct","alg":"HS256","k":"MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY"}]}"#;
    let optional = json!({"requirements": [{"provider_name": "issuer"}, {"allow_missing": {}}]});
    let gzip = json!({"@type": "type.googleapis.com/envoy.extensions.compression.gzip.compressor.v3.Gzip"});
    let added = json!([{"append": {"header": {"key": "x-added", "value": "1"}}}]);
    let always = json!({"numerator": 100});

    vec![
        (
            "ext_authz",
            http_filter("ext_authz.v3.ExtAuthz", json!({"http_service": authorizer})),
        ),
        ("ext_proc_headers", ext_proc("NONE")),
        ("ext_proc_streamed", ext_proc("STREAMED")),
        ("ext_proc_buffered", ext_proc("BUFFERED")),
        ("ext_proc_partial", ext_proc("BUFFERED_PARTIAL")),
        ("ext_proc_duplex", ext_proc("FULL_DUPLEX_STREAMED")),
        (
            "jwt_authn",
            http_filter(
                "jwt_authn.v3.JwtAuthentication",
                json!({
                    "providers": {"issuer": {"issuer": "issuer", "local_jwks": {"inline_string": keys}}},
                    "rules": [{"match": {"prefix": "/"}, "requires": {"requires_any": optional}}],
                }),
            ),
        ),
        (
            "lua",
            lua(
                "function envoy_on_request(h) h:body() end function envoy_on_response(h) h:body() end",
            ),
        ),
        (
            "buffer",
            http_filter("buffer.v3.Buffer", json!({"max_request_bytes": 1 << 20})),
        ),
        ("bandwidth_limit", bandwidth_limit()),
        (
            "compressor",
            http_filter(
                "compressor.v3.Compressor",
                json!({"compressor_library": {"name": "gzip", "typed_config": gzip}}),
            ),
        ),
        (
            "header_mutation",
            http_filter(
                "header_mutation.v3.HeaderMutation",
                json!({"mutations": {"request_mutations": added, "response_mutations": added}}),
            ),
        ),
        (
            "fault",
            http_filter(
                "fault.v3.HTTPFault",
                json!({
                    "delay": {"fixed_delay": "0.005s", "percentage": always},
                    "response_rate_limit": {"fixed_limit": {"limit_kbps": 1000}, "percentage": always},
                }),
            ),
        ),
    ]
}

pub fn bandwidth_limit() -> Value {
    let settings = json!({"stat_prefix": "limit", "enable_mode": "REQUEST_AND_RESPONSE", "limit_kbps": 100_000});
    http_filter("bandwidth_limit.v3.BandwidthLimit", settings)
}

/// An `ext_proc` filter that sends both bodies to the processor in this mode.
fn ext_proc(body_mode: &str) -> Value {
    let is_duplex = body_mode == "FULL_DUPLEX_STREAMED";
    let trailer_mode = if is_duplex { "SEND" } else { "SKIP" };
    let authority = if is_duplex { DUPLEX } else { PROCESSOR };
    let settings = json!({
        "grpc_service": {"envoy_grpc": {"cluster_name": PROCESSOR, "authority": authority}},
        "message_timeout": "30s",
        "processing_mode": {
            "request_body_mode": body_mode, "request_trailer_mode": trailer_mode,
            "response_body_mode": body_mode, "response_trailer_mode": trailer_mode,
        },
    });
    http_filter("ext_proc.v3.ExternalProcessor", settings)
}
