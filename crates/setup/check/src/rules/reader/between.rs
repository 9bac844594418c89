//! Knows what each kind of filter does to a request on its way from the reader to the idempotency
//! filter.

use envoy_model::envoy::HttpFilter;
use envoy_yaml::Span;

use crate::codes::Code;
use crate::report::Report;

/// A filter between the reader and the idempotency filter.
pub struct Between {
    pub kind: String,
    pub effect: Effect,
    pub path: String,
    pub span: Span,
}

/// What a filter between the two does to a request, ordered from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    ChangesBody,
    /// The filter passes the headers on, and keeps the body for a while.
    DelaysBody,
    /// The filter stops the headers while it waits, so the body passes the reader too early.
    Holds,
    /// The filter runs the operator's code, or is of an unknown kind.
    Unknown,
    MayHold,
    None,
}

/// Filters by their package below `envoy.extensions.filters.http`, which is also the end of their
/// usual name.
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
    /// Classifies an entry of a filter chain by what it does to a request.
    pub fn from_entry(entry: HttpFilter<'_>, path: &str) -> Self {
        let filter = entry.without_matcher();
        let name = filter.name().unwrap_or("a filter");
        let package = filter.package();

        let effect = match package {
            _ if ISTIO_FILTERS.contains(&name) => Effect::None,
            Some("compressor") if filter.compresses_requests() => Effect::ChangesBody,
            Some("decompressor") if !filter.decompresses_requests() => Effect::None,
            Some("bandwidth_limit") if filter.limits_request_bandwidth() => Effect::DelaysBody,
            Some("ext_proc") if filter.sends_request_body() => Effect::DelaysBody,
            Some("jwt_authn") if filter.has_remote_jwks() => Effect::MayHold,
            Some(package) => EFFECTS
                .iter()
                .find(|(_, packages)| packages.contains(&package))
                .map_or(Effect::Unknown, |(effect, _)| *effect),
            None => Effect::Unknown,
        };

        Self {
            kind: package.unwrap_or(name).to_owned(),
            effect,
            path: path.to_owned(),
            span: entry.span(),
        }
    }

    /// Describes another plugin of a mesh, whose effect is unknown.
    pub fn plugin(name: &str, path: &str, span: Span) -> Self {
        Self {
            kind: format!("the plugin {name}"),
            effect: Effect::Unknown,
            path: path.to_owned(),
            span,
        }
    }

    /// Reports this filter, unless it is harmless.
    pub fn report(&self, report: &mut Report) {
        const CODE: Code = Code::ReaderBetween;
        const ADVICE: &str = "put it in front of the reader. Move the other filters between the reader and the \
            filter with it, and keep their order, so that each still sees the same paths and headers";
        const OTHER_BODY: &str = "the filter would judge another body than the service gets";
        const TOO_LATE: &str = "the body passes the reader before the filter can ask for it, and the request is refused";

        let at = (self.path.as_str(), self.span);
        let says = |what: &str| {
            format!(
                "{} is between the reader and the filter, and {what}",
                self.kind
            )
        };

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
