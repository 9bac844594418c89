//! The runtime key by which the link to Redis stays open while Envoy drains.
//!
//! A drain also closes the connections of Envoy's Redis proxy, which the filter still needs. So
//! `envoy-snippet` adds a runtime layer that sets the key to 0.

use serde_json::{Value, json};
use testkit::files::{files, read};
use testkit::merge::parse_yaml;
use testkit::{Protocol, send_once};

use super::design::Design;
use super::drain::payment;
use super::proxy::Proxy;
use super::recording::Recording;
use super::workplace::Workplace;

const KEY: &str = "redis.drain_close_enabled";

fn our_layer() -> Value {
    json!({"name": "idempotency", "static_layer": {KEY: 0}})
}

fn layers(file: &str) -> Value {
    parse_yaml(file)["layered_runtime"]["layers"].take()
}

/// Fails Envoy's health check, which drains every listener. Ten payments must then run, and the
/// Redis proxy must have closed no connection.
async fn assert_link_stays_open(workplace: &Workplace, file: &str) {
    let proxy = Proxy::start_as_documented(workplace.path(), file).await;
    proxy.admin("POST", "/healthcheck/fail").await.unwrap();

    for _ in 0..10 {
        let response = send_once(proxy.addr(), Protocol::Http1, &payment("/payments"))
            .await
            .unwrap();
        assert!(response.ran(), "{response:?}");
    }

    let path = "/stats?filter=^redis.*downstream_cx_drain_close";
    let closed = proxy.admin("GET", path).await.unwrap();
    assert!(
        closed.ends_with("downstream_cx_drain_close: 0\n"),
        "{closed}"
    );
}

#[tokio::test]
async fn the_redis_link_stays_open_in_files_generated_by_into_and_whole() {
    let workplace = Workplace::start(&Recording::start()).await;
    let design = Design::default();

    let upstream = format!("--upstream={}", workplace.ledger().addr());
    for file in [
        workplace.protect(&design.source(), &design.rules(), &[]),
        workplace.generate(&design.rules(), &["--whole", &upstream]),
    ] {
        assert_link_stays_open(&workplace, &file.text).await;
    }
}

#[tokio::test]
async fn the_admin_interface_can_modify_the_runtime_only_if_it_could_before() {
    let workplace = Workplace::start(&Recording::start()).await;
    let design = Design::default();

    // Envoy gives an empty `layered_runtime` an admin layer, and a missing one none.
    for (runtime, has_admin_layer) in [("", false), ("layered_runtime: {}\n", true)] {
        let source = design.source() + runtime;
        let protected = workplace.protect(&source, &design.rules(), &[]);

        for file in [&source, &protected.text] {
            let proxy = Proxy::start_as_documented(workplace.path(), file).await;
            let answer = proxy.admin("POST", "/runtime_modify?shop.open=1").await;
            assert_eq!(answer.is_some(), has_admin_layer, "{file}");
        }
    }
}

#[tokio::test]
async fn our_layer_goes_in_front_of_the_users_own_in_yaml_and_in_json() {
    let workplace = Workplace::start(&Recording::start()).await;
    let design = Design::default();
    let own = json!({"name": "shop", "static_layer": {"shop.open": 1}});
    let admin = json!({"name": "admin", "admin_layer": {}});

    // Each row has the user's `layered_runtime`, and the layers afterwards. An empty one keeps its
    // implied admin layer.
    for (runtime, expected) in [
        (json!(null), json!([our_layer()])),
        (json!({}), json!([our_layer(), admin])),
        (json!({"layers": []}), json!([our_layer(), admin])),
        (json!({"layers": [own]}), json!([our_layer(), own])),
        (json!({"layers": own}), json!([our_layer(), own])),
        (
            json!({"layers": [own, admin]}),
            json!([our_layer(), own, admin]),
        ),
    ] {
        let yaml = format!("{}layered_runtime: {runtime}\n", design.source());

        for source in [format!("{:#}", parse_yaml(&yaml)), yaml] {
            let file = workplace.protect(&source, &design.rules(), &[]);
            assert_eq!(layers(&file.text), expected, "{source}");
            assert!(file.messages.contains(KEY), "{}", file.messages);
        }
    }
}

#[tokio::test]
async fn our_layer_takes_a_name_that_is_free() {
    let workplace = Workplace::start(&Recording::start()).await;
    let design = Design::default();
    let runtime =
        "layeredRuntime:\n  layers:\n  - name: idempotency\n    staticLayer: { shop.open: 1 }\n";

    // Envoy would not start with two layers of one name.
    let file = workplace.protect(&(design.source() + runtime), &design.rules(), &[]);
    assert_link_stays_open(&workplace, &file.text).await;
}

#[tokio::test]
async fn the_key_is_left_to_a_user_who_has_a_redis_proxy_or_has_set_it() {
    let workplace = Workplace::start(&Recording::start()).await;
    let design = Design::default();
    // Asserts that the layers stay as they are, and counts the warnings about the link.
    let warnings = |source: &str| {
        let file = workplace.protect(source, &design.rules(), &[]);
        assert_eq!(layers(&file.text), layers(source));

        let is_warning =
            |line: &&str| line.starts_with("warning") && line.contains("connection to Redis");
        file.messages.lines().filter(is_warning).count()
    };
    let with_layer = |source: &str, layer: Value| {
        let runtime = json!({"layers": [{"name": "shop", "static_layer": layer}]});
        format!("{source}layered_runtime: {runtime}\n")
    };

    let cache = json!({
        "name": "cache",
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": 10002}},
        "filter_chains": [{"filters": [{"name": "envoy.filters.network.redis_proxy", "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProxy",
            "stat_prefix": "cache",
            "settings": {"op_timeout": "1s"},
            "prefix_routes": {"catch_all_route": {"cluster": "refunds"}},
        }}]}],
    });
    let plain = design.source();
    let with_cache = plain.replace("  clusters:\n", &format!("  - {cache}\n  clusters:\n"));

    // A user with a Redis proxy of their own, or with another value than 0, gets one warning.
    assert_eq!(warnings(&with_cache), 1);
    assert_eq!(warnings(&with_layer(&plain, json!({KEY: 50}))), 1);

    // With the key at 0, written with a dot or nested, there is none.
    assert_eq!(warnings(&with_layer(&with_cache, json!({KEY: 0}))), 0);
    let nested = json!({"redis": {"drain_close_enabled": 0}});
    assert_eq!(warnings(&with_layer(&with_cache, nested)), 0);
}

#[tokio::test]
async fn the_printed_parts_and_the_shipped_files_have_the_key_with_their_link() {
    let workplace = Workplace::start(&Recording::start()).await;
    let parts = workplace.generate(&Design::default().rules(), &[]);
    assert_eq!(layers(&parts.text)[0], our_layer());

    assert_shipped_files_have_the_layer_only_with_a_redis_proxy();
}

fn assert_shipped_files_have_the_layer_only_with_a_redis_proxy() {
    let mut bootstraps: Vec<String> = files("envoy", "yaml").iter().map(read).collect();
    bootstraps.retain(|text| text.contains("\nstatic_resources:"));

    assert!(bootstraps.iter().any(|text| text.contains("RedisProxy")));
    for text in bootstraps {
        assert_eq!(
            layers(&text)[0] == our_layer(),
            text.contains("RedisProxy"),
            "{text}"
        );
    }
}
