//! The filter applies the rule of the route that a request finally takes, even if an earlier filter
//! removes the header that has selected its first route.
//!
//! Envoy chooses a route before the filters run, and again when one of them clears that choice. A
//! route's metadata names its rule, or switches the filter off.

use serde_json::{Value, json};

use testkit::envoy::config::{http_filter, lua};
use testkit::*;

/// Headers that only the filter may set. It removes them from a client's request.
const FORGED: [&str; 4] = [
    "x-idempotency-attempt",
    "idempotency-protection",
    "x-idempotency-needs-body",
    "x-idempotency-control",
];

/// Starts Envoy with these filters in front of ours. The header `x-route` selects one of three
/// routes to `/lenient/…` that protect nothing: `off`, `shadow` and `plain`. Other requests take
/// the one that names the rule `strict`.
async fn start(in_front: Vec<Value>) -> (Envoy, FakeService) {
    let lenient = |name: &str, metadata: Value| {
        json!({
            "match": {"prefix": "/", "headers": [{"name": "x-route", "string_match": {"exact": name}}]},
            "route": {"cluster": "origin", "prefix_rewrite": "/lenient/"},
            "metadata": {"filter_metadata": metadata},
        })
    };
    let mut strict = default_routes().remove(0);
    strict["metadata"] = json!({"filter_metadata": {"idempotency": {"rule": "strict"}}});
    let routes = vec![
        lenient("off", json!({"idempotency": {"off": true}})),
        lenient("shadow", json!({"idempotency": {"rule": "shadow"}})),
        lenient("plain", json!({})),
        strict,
    ];
    let rules = [
        rule_for("strict", json!({})),
        rule_for("shadow", json!({"mode": "shadow", "control": {}})),
    ];
    let plugin = json!({"store": {"shared_data": {}}, "rules": rules});
    Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .routes(routes)
        .filters_before(in_front)
        .with_service()
        .await
}

/// How often a request has reached the service by each kind of route.
#[derive(Debug, PartialEq)]
struct Runs {
    strict: usize,
    lenient: usize,
}

/// Sends the same payment twice, with `x-route: <route>` and the further header `header`.
async fn runs(envoy: &Envoy, service: &FakeService, route: &str, header: &str) -> Runs {
    let (key, request) = new_payment("/pay");
    let request = request.header("x-route", route).header(header, "1");
    for proto in Protocol::BOTH {
        assert_eq!(
            ask(envoy, proto, &request).await.status,
            200,
            "{route} {header}"
        );
    }
    let [strict, lenient] = ["/pay", "/lenient/pay"].map(|path| {
        service.executions(|seen| seen.key() == Some(key.as_bytes()) && seen.path == path)
    });
    Runs { strict, lenient }
}

/// A `header_mutation` filter. Even without mutations, it makes Envoy choose a route if it has
/// none.
fn mutation(name: &str, mutations: Value) -> Value {
    let mut filter = http_filter(
        "header_mutation.v3.HeaderMutation",
        json!({"mutations": mutations}),
    );
    filter["name"] = json!(name);
    filter
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_protected_on_the_route_that_an_earlier_filter_gives_it() {
    let mut in_front = vec![lua(
        "function envoy_on_request(h) h:headers():remove('x-route') end",
    )];
    // The native module asks Envoy for the new route itself. The Wasm module can't, so it needs
    // another filter in front that does.
    if !native::is_asked_for(0) {
        in_front.push(mutation("choose-route", json!({})));
    }
    let (envoy, service) = start(in_front).await;

    // Lua's change clears the route, so each request takes the strict one, and runs once.
    for route in ["off", "shadow", "plain"] {
        assert_eq!(
            runs(&envoy, &service, route, "x-other").await,
            Runs {
                strict: 1,
                lenient: 0
            },
            "{route}"
        );
    }
}

/// `header_mutation` removes `x-route`, but Envoy keeps the lenient route. Envoy chooses anew when
/// a Wasm module changes a header. So the removal of a forged header could send a request that has
/// no claim along the strict route.
#[tokio::test(flavor = "multi_thread")]
async fn a_forged_header_takes_no_request_without_a_claim_to_another_route() {
    let removal = mutation(
        "remove",
        json!({"request_mutations": [{"remove": "x-route"}]}),
    );
    let (envoy, service) = start(vec![removal, mutation("choose-route", json!({}))]).await;

    // The module removes the forged header. Still, both requests stay on their lenient route.
    for route in ["off", "shadow", "plain"] {
        for header in FORGED {
            assert_eq!(
                runs(&envoy, &service, route, header).await,
                Runs {
                    strict: 0,
                    lenient: 2
                },
                "{route} {header}"
            );
        }
    }
}
