//! Knows what each kind of filter does to a request on its way from the reader to the idempotency filter.

use idempotency_manifest::{Node, Span};

use crate::codes::Code;
use crate::report::Report;

/// A filter between the reader and the idempotency filter.
pub struct Between {
    pub kind: String,
    pub effect: Effect,
    pub path: String,
    pub span: Span,
}

/// From the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    ChangesBody,
    /// It passes the head, and keeps the body for a while.
    DelaysBody,
    Holds,
    /// It runs the operator's code, or is of an unknown kind.
    Unknown,
    MayHold,
    None,
}

/// Filters by their package below `envoy.extensions.filters.http`, which is also the end of their usual name.
const EFFECTS: [(Effect, &[&str]); 4] = [
    (
        Effect::ChangesBody,
        &[
            "aws_lambda",
            "connect_grpc_bridge",
            "decompressor",
            "grpc_http1_reverse_bridge",
            "grpc_json_reverse_transcoder",
            "grpc_json_transcoder",
            "grpc_web",
            "transform",
        ],
    ),
    (
        Effect::Holds,
        &[
            "buffer",
            "ext_authz",
            "file_system_buffer",
            "grpc_field_extraction",
            "json_to_metadata",
            "ratelimit",
            "thrift_to_metadata",
        ],
    ),
    (
        Effect::MayHold,
        &[
            "aws_request_signing",
            "credential_injector",
            "dynamic_forward_proxy",
            "fault",
            "gcp_authn",
            "geoip",
            "oauth2",
            "on_demand",
        ],
    ),
    (
        Effect::None,
        &[
            "adaptive_concurrency",
            "admission_control",
            "alpn",
            "api_key_auth",
            "basic_auth",
            "cdn_loop",
            "compressor",
            "cors",
            "csrf",
            "custom_response",
            "grpc_stats",
            "header_mutation",
            "header_to_metadata",
            "health_check",
            "ip_tagging",
            "jwt_authn",
            "local_ratelimit",
            "original_src",
            "rbac",
            "set_filter_state",
            "set_metadata",
            "stateful_session",
            "tap",
        ],
    ),
];
/// Istio's own filters, by name.
const ISTIO_FILTERS: [&str; 3] = ["istio.metadata_exchange", "istio.stats", "istio.alpn"];

impl Between {
    /// An entry of `http_filters`.
    pub fn from_entry(entry: &Node, path: &str) -> Self {
        let wrapped =
            entry.get("typed_config").and_then(Node::typed).and_then(|(_, it)| it.get("extension_config"));
        let own = wrapped.unwrap_or(entry);
        let typed = own.get("typed_config");
        let name = own.text_of("name").unwrap_or("a filter");
        let url = typed.and_then(|typed| typed.text_of("type_url").or_else(|| typed.text_of("@type")));
        let package =
            url.unwrap_or(name).split_once("filters.http.").and_then(|(_, rest)| rest.split('.').next());
        let settings = typed.and_then(Node::typed).map_or(&Node::NULL, |(_, settings)| settings);
        let effect = match package {
            _ if ISTIO_FILTERS.contains(&name) => Effect::None,
            Some("compressor") if settings.get("request_direction_config").is_some() => Effect::ChangesBody,
            Some("decompressor") if spares_requests(settings) => Effect::None,
            Some("bandwidth_limit") if limits_requests(settings) => Effect::DelaysBody,
            Some("ext_proc") if sends_request_body(settings) => Effect::DelaysBody,
            Some("jwt_authn") if settings.any(&|node| node.get("remote_jwks").is_some()) => Effect::MayHold,
            Some(package) => EFFECTS
                .iter()
                .find(|(_, packages)| packages.contains(&package))
                .map_or(Effect::Unknown, |(effect, _)| *effect),
            None => Effect::Unknown,
        };
        Self { kind: package.unwrap_or(name).to_owned(), effect, path: path.to_owned(), span: entry.span() }
    }

    /// Another plugin of a mesh.
    pub fn plugin(name: &str, path: &str, span: Span) -> Self {
        Self { kind: format!("the plugin {name}"), effect: Effect::Unknown, path: path.to_owned(), span }
    }

    pub fn report(&self, report: &mut Report) {
        const CODE: Code = Code::ReaderBetween;
        const ADVICE: &str = "put it in front of the reader";
        const OTHER_BODY: &str = "the filter would judge another body than the service gets";
        const TOO_LATE: &str =
            "the body passes the reader before the filter can ask for it, and the request is refused";
        let at = (self.path.as_str(), self.span);
        let says = |what: &str| format!("{} is between the reader and the filter, and {what}", self.kind);
        match self.effect {
            Effect::ChangesBody => {
                report.error(CODE, at, says(&format!("changes the body: {OTHER_BODY}")), ADVICE)
            }
            Effect::DelaysBody => report.error(
                CODE,
                at,
                says("delays the body: the request is cut off, or runs before that filter is done with it"),
                ADVICE,
            ),
            Effect::Holds => report.error(CODE, at, says(&format!("holds the request: {TOO_LATE}")), ADVICE),
            Effect::MayHold => {
                report.warn(CODE, at, says(&format!("may hold the request: then {TOO_LATE}")), ADVICE)
            }
            Effect::Unknown => {
                report.warn(
                    CODE,
                    at,
                    says(
                        "may hold the request, or delay or change its body: then the request is refused, or runs with \
                         another body or without that filter's verdict",
                    ),
                    ADVICE,
                );
            }
            Effect::None => {}
        }
    }
}

fn limits_requests(bandwidth_limit: &Node) -> bool {
    bandwidth_limit.text_of("enable_mode").is_some_and(|mode| mode.starts_with("REQUEST"))
}

fn sends_request_body(ext_proc: &Node) -> bool {
    let mode = ext_proc.at(&["processing_mode", "request_body_mode"]);
    mode.and_then(Node::text).is_some_and(|mode| mode != "NONE")
}

fn spares_requests(decompressor: &Node) -> bool {
    let enabled = decompressor.at(&["request_direction_config", "common_config", "enabled"]);
    enabled.is_some_and(|enabled| !enabled.flag("default_value"))
}
