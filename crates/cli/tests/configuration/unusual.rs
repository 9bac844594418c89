//! The table of unusual requests and responses, through the bootstraps that `envoy-snippet` prints.
//!
//! Each case of `testkit::unusual` is sent while another caller's payment runs. It must not harm
//! that payment, and must end as it does in the same Envoy without the filter.

use serde_json::Value;
use testkit::cli::run_in;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::unusual::{RULES, Service, assert_like_plain_envoy};
use testkit::{Envoy, Protocol, Wasm, move_cluster};

/// A user's file whose listener and cluster accept more than Envoy's defaults do.
const LENIENT_SHOP: &str = r#"static_resources:
  listeners:
  - name: ingress
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: shop
          max_request_headers_kb: 96
          common_http_protocol_options: { max_headers_count: 1200 }
          http_protocol_options: { allow_custom_methods: true, enable_trailers: true }
          route_config:
            virtual_hosts:
            - name: shop
              domains: ["*"]
              routes:
              - match: { prefix: / }
                route:
                  cluster: shop
                  retry_policy: { retry_on: connect-failure }
          http_filters:
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
  clusters:
  - name: shop
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        common_http_protocol_options: { max_headers_count: 900, max_response_headers_kb: 96 }
        explicit_http_config: { http_protocol_options: { enable_trailers: true } }
    load_assignment:
      cluster_name: shop
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3000 } } }
"#;

/// Runs `envoy-snippet` with the table's rules, beside `LENIENT_SHOP` as `envoy.yaml`.
fn snippet(options: &[&str]) -> Value {
    let config =
        format!("store: {{ shared_data: {{}} }}\nexecute_cluster: idempotency-execute\n{RULES}");
    let scratch =
        Scratch::with_files(&[("idempotency.yaml", &config), ("envoy.yaml", LENIENT_SHOP)]);
    let module = Wasm::Dist.path();
    let line = [
        "envoy-snippet",
        "idempotency.yaml",
        "--module",
        module.to_str().unwrap(),
    ];

    parse_yaml(
        &run_in(scratch.path(), &[&line, options].concat())
            .expect(0, "")
            .out,
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn no_case_harms_another_payment_in_a_whole_bootstrap() {
    let service = Service::start(Protocol::Http1).await;
    let bootstrap = snippet(&["--whole", "--upstream", &service.addr().to_string()]);

    let envoy = Envoy::shipped(bootstrap.clone())
        .native(false)
        .start()
        .await;
    assert_like_plain_envoy(envoy.addr(), bootstrap, &service).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_case_harms_another_payment_in_a_users_bootstrap() {
    let service = Service::start(Protocol::Http1).await;
    let mut original = parse_yaml(LENIENT_SHOP);
    let mut protected = snippet(&["--into", "envoy.yaml"]);
    move_cluster(&mut original, "shop", service.addr());
    move_cluster(&mut protected, "shop", service.addr());

    let envoy = Envoy::shipped(protected).native(false).start().await;
    assert_like_plain_envoy(envoy.addr(), original, &service).await;
}
