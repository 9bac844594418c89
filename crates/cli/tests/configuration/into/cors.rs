//! What a browser can send and read after `--into`, and the warnings where CORS is not edited.
//!
//! A page of another origin can send `idempotency-key` only if CORS allows it, and read the
//! filter's response headers only if CORS exposes them. `--into` adds both to the policies of
//! Envoy's CORS filter. Where something else sets those headers, it warns.

use serde_json::{Value, json};
use testkit::merge::parse_yaml;
use testkit::shipped::manager;
use testkit::{FakeService, Reply, Request, unique_key};

use super::protected::{Protected, send};
use super::{SHOP, insert};

const RULES: &str =
    "rules: [{ name: payments, match: { path: { prefix: /payments } }, scope: shared }]";
/// The origin of the web page that sends the payments.
const PAGE: &str = "https://shop.test";
/// The filter's response headers that a page must be able to read.
const EXPOSED: &str =
    "Idempotent-Replayed,idempotent-outcome,retry-after,x-idempotency-refusal,x-should-retry";
/// A part of the warning that `--into` prints if it leaves CORS unchanged.
const CORS_WARNING: &str = "a browser may be unable";

/// Returns the shop with the fields of `routes` in its manager, and no filters but `filter` and the
/// router.
fn shop(filter: Option<Value>, routes: &Value) -> String {
    let mut bootstrap = parse_yaml(SHOP);
    let manager = manager(&mut bootstrap, 0);

    let router = manager["http_filters"].as_array_mut().unwrap().pop();
    manager["http_filters"] = filter.into_iter().chain(router).collect();

    let fields = manager.as_object_mut().unwrap();
    fields.remove("route_config");
    fields.extend(routes.as_object().unwrap().clone());
    format!("{bootstrap:#}")
}

/// Returns an HTTP filter named `cors`, of this type and with these settings.
fn filter(kind: &str, mut settings: Value) -> Option<Value> {
    settings["@type"] = json!(format!(
        "type.googleapis.com/envoy.extensions.filters.http.{kind}"
    ));

    Some(json!({"name": "cors", "typed_config": settings}))
}

/// A table with one route. The host and the route have these further fields.
fn table(mut host: Value, mut route: Value) -> Value {
    route["match"] = json!({"prefix": "/"});
    route["route"]["cluster"] = json!("shop");
    host["name"] = json!("shop");
    host["domains"] = json!(["*"]);
    host["routes"] = json!([route]);

    json!({"route_config": {"virtual_hosts": [host]}})
}

/// Returns the fields that give a host or a route this CORS policy.
fn typed(mut policy: Value) -> Value {
    policy["@type"] = json!("type.googleapis.com/envoy.extensions.filters.http.cors.v3.CorsPolicy");

    json!({"typed_per_filter_config": {"cors": policy}})
}

/// The messages for a route that adds these `access-control-` headers.
fn messages_for_fixed(headers: &[(&str, &str)]) -> String {
    let options: Vec<Value> = headers
        .iter()
        .map(|(name, value)| json!({"header": {"key": format!("Access-Control-{name}"), "value": value}}))
        .collect();
    let routes = table(json!({}), json!({"response_headers_to_add": options}));

    insert(RULES, &shop(None, &routes), &[]).expect(0, "").err
}

#[tokio::test]
async fn a_browser_reads_a_replay_and_a_route_keeps_the_lists_of_its_host() {
    let of_host = json!({"allow_headers": "authorization", "expose_headers": "x-total"});
    let of_route = json!({"allow_origin_string_match": [{"exact": PAGE}]});

    // A policy can be written in two ways: for the filter, or in the older field `cors`.
    for routes in [
        table(typed(of_host.clone()), typed(of_route.clone())),
        table(
            json!({"cors": of_host}),
            json!({"route": {"cors": of_route}}),
        ),
    ] {
        assert_the_filters_headers_are_appended(&routes).await;
    }
}

/// The virtual host of `routes` allows `authorization` and exposes `x-total`.
async fn assert_the_filters_headers_are_appended(routes: &Value) {
    let protected = Protected::new(RULES, &shop(filter("cors.v3.Cors", json!({})), routes), &[]);
    assert!(
        !protected.messages.contains(CORS_WARNING),
        "{}",
        protected.messages
    );

    let service = FakeService::start().await;
    let envoy = protected.start(&service).await;

    let preflight = Request::new("OPTIONS", "/payments")
        .header("origin", PAGE)
        .header("access-control-request-method", "POST");
    assert_eq!(
        send(&envoy, &preflight)
            .await
            .header("access-control-allow-headers"),
        Some("authorization,idempotency-key")
    );

    let key = unique_key();
    let payment = Request::post("/payments").key(&key).header("origin", PAGE);
    send(&envoy, &payment).await;
    let replay = send(&envoy, &payment).await;

    assert!(replay.is_replay(), "{replay:?}");
    assert_eq!(service.executions_of(&key), 1);
    assert_eq!(
        replay.header("access-control-expose-headers"),
        Some(format!("x-total,{EXPOSED}").as_str())
    );
}

#[tokio::test]
async fn the_service_keeps_exposing_its_own_headers() {
    let policy = json!({"allow_origin_string_match": [{"exact": PAGE}]});
    let routes = table(json!({}), json!({"route": {"cors": policy}}));
    let source = shop(filter("cors.v3.Cors", json!({})), &routes);

    let service = FakeService::start().await;
    service.respond(
        "/",
        Reply::status(201).header("access-control-expose-headers", "location"),
    );
    let envoy = Protected::new(RULES, &source, &[]).start(&service).await;

    let key = unique_key();

    // The second request is a replay of the first, and no rule covers the third. So two of them
    // run.
    for path in ["/payments", "/payments", "/other"] {
        let request = Request::post(path).key(&key).header("origin", PAGE);
        let response = send(&envoy, &request).await;

        let exposed = response
            .header_lines("access-control-expose-headers")
            .join(&b',');
        assert_eq!(
            exposed,
            format!("location,{EXPOSED}").as_bytes(),
            "{response:?}"
        );
    }

    assert_eq!(service.executions_of(&key), 2);
}

#[test]
fn fixed_headers_get_a_warning_until_they_are_complete() {
    let incomplete =
        messages_for_fixed(&[("Allow-Origin", PAGE), ("Allow-Headers", "Content-Type")]);
    assert!(
        incomplete.contains("add idempotency-key to access-control-allow-headers"),
        "{incomplete}"
    );
    assert!(
        incomplete.contains(&format!("add {EXPOSED} to access-control-expose-headers")),
        "{incomplete}"
    );

    for allowed in [
        "Content-Type, Idempotency-Key",
        "*",
        "%REQ(access-control-request-headers)%",
    ] {
        let complete =
            messages_for_fixed(&[("Allow-Headers", allowed), ("Expose-Headers", EXPOSED)]);
        assert!(!complete.contains(CORS_WARNING), "{complete}");
    }
}

#[test]
fn a_wildcard_with_credentials_gets_a_warning() {
    // With credentials, a browser doesn't take `*` for a wildcard.
    let with_credentials =
        messages_for_fixed(&[("Allow-Headers", "*"), ("Allow-Credentials", "true")]);
    assert!(
        with_credentials.contains(CORS_WARNING),
        "{with_credentials}"
    );
}

#[test]
fn a_script_and_routes_from_rds_get_a_warning() {
    let script = "function envoy_on_response(r) r:headers():add('access-control-allow-headers', 'accept') end";
    let lua = filter(
        "lua.v3.Lua",
        json!({"default_source_code": {"inline_string": script}}),
    );
    insert(RULES, &shop(lua, &table(json!({}), json!({}))), &[])
        .expect(0, "add idempotency-key to access-control-allow-headers");

    let rds = json!({"rds": {"route_config_name": "shop", "config_source": {"ads": {}}}});
    insert(RULES, &shop(filter("cors.v3.Cors", json!({})), &rds), &[])
        .expect(0, "add idempotency-key to allow_headers");
}
