//! The warning about gRPC-Web calls below a prefix, which a rule refuses.

use serde_json::json;

use crate::minimal_bootstrap::MinimalBootstrap;

const STRIPS: &str = "route: { cluster: payments, prefix_rewrite: / }";
const FORWARDS: &str = "route: { cluster: payments }";
const HTTP_OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";

#[test]
fn a_rule_that_refuses_grpc_web_below_a_prefix_gets_a_warning() {
    let (http1, http2) = ("http_protocol_options", "http2_protocol_options");

    // The rule's prefix, the route's match and action, the cluster's protocol, and whether it warns.
    for (prefix, condition, action, protocol, warns) in [
        ("/grpc/", "prefix: /grpc/", STRIPS, http2, true),
        ("/grpc/", "prefix: /", FORWARDS, http2, true),
        ("/api/", "prefix: /api/", STRIPS, http2, true),
        ("/api/", "prefix: /api/, grpc: {}", FORWARDS, http2, true),
        ("/api/", "prefix: /api/", FORWARDS, http2, true),
        ("/api/", "prefix: /api/", FORWARDS, http1, false),
        ("/api/", "prefix: /api/", STRIPS, http1, false),
        // `/payments` also covers the calls of a package such as `payments.v1`.
        ("/payments", "prefix: /", FORWARDS, http2, true),
        ("/payments", "prefix: /", FORWARDS, http1, false),
        ("/payments.v1.", "prefix: /", FORWARDS, http1, true),
        ("/api/", "prefix: /grpc/", STRIPS, http2, false),
        ("/api/", "prefix: /, grpc: {}", FORWARDS, http2, false),
    ] {
        let routes = format!("[{{ match: {{ {condition} }}, {action} }}]");
        let mut minimal = MinimalBootstrap::new()
            .configured("/payments", prefix)
            .with_first_filter("web", "grpc_web.v3.GrpcWeb", "")
            .set("/route_config/virtual_hosts/0", "routes", &routes);
        minimal.0["static_resources"]["clusters"][0]["typed_extension_protocol_options"] = json!({
            HTTP_OPTIONS: {
                "@type": format!("type.googleapis.com/{HTTP_OPTIONS}"),
                "explicit_http_config": { protocol: {} },
            },
        });

        let expected = Vec::from_iter(warns.then_some("warning"));
        assert_eq!(
            minimal.severities("grpc-web"),
            expected,
            "{prefix} {routes} {protocol}"
        );
    }
}
