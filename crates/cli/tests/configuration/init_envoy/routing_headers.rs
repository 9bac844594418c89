//! The headers by which the user's routes choose a cluster count in the fingerprint.

use serde_json::{Value, json};
use testkit::manifests::edit;
use testkit::{FakeService, Protocol, Redis, ask, new_payment};

use super::tokens::bearer;
use super::{Folder, PAYMENTS, REDIS, SHOP};

const LAST_ROUTE: &str = "- match: { prefix: / }";
const IS_TEST: &str = "string_match: { exact: test }";
const SANDBOX: &str = "
  - name: sandbox
    load_assignment:
      cluster_name: sandbox
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3001 } } }
";

/// The shop with the cluster `sandbox`, and these routes before its last, which leads to `shop`.
fn with_routes(routes: &[String]) -> String {
    let lines = routes.join("\n              ");
    edit(
        SHOP,
        LAST_ROUTE,
        &format!("{lines}\n              {LAST_ROUTE}"),
    ) + SANDBOX
}

fn route(prefix: &str, headers: &str, action: &str) -> String {
    format!("- {{ match: {{ prefix: {prefix}, headers: [{headers}] }}, route: {{ {action} }} }}")
}

fn is_test(header: &str) -> String {
    format!("{{ name: '{header}', {IS_TEST} }}")
}

fn to_sandbox(headers: &str) -> String {
    route("/", headers, "cluster: sandbox")
}

/// The `fingerprint.headers` that `init` writes; null for none.
#[track_caller]
fn written_headers(bootstrap: &str, options: &str) -> Value {
    let settings = Folder::with(bootstrap).settings(&format!("{REDIS} {options}"));
    settings["defaults"]["fingerprint"]["headers"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_does_not_get_the_success_of_the_sandbox() {
    let (shop, sandbox, redis) =
        tokio::join!(FakeService::start(), FakeService::start(), Redis::start());
    let folder = Folder::with(&with_routes(&[to_sandbox(&is_test("x-env"))]));
    folder.settings(&format!("--store redis://{} {PAYMENTS}", redis.addr()));
    let envoy = folder
        .start(&[("shop", &shop), ("sandbox", &sandbox)])
        .await;

    let (key, payment) = new_payment("/payments");
    let live = payment.header("authorization", bearer("issuer", "alice"));
    let test = live.clone().header("x-env", "test");
    let first = ask(&envoy, Protocol::Http1, &test).await;
    let other = ask(&envoy, Protocol::Http1, &live).await;
    let retry = ask(&envoy, Protocol::Http1, &test).await;

    assert_eq!(other.status, 422, "{other:?}");
    assert!(retry.replays(&first), "{first:?} {retry:?}");
    assert_eq!(
        (sandbox.executions_of(&key), shop.executions_of(&key)),
        (1, 0)
    );
    let settings = folder.text("idempotency.yaml");
    assert!(
        settings.contains("# Your routes choose a cluster by"),
        "{settings}"
    );
}

#[test]
fn a_header_counts_if_its_exact_value_chooses_the_cluster() {
    let env = is_test("x-env");
    let version = is_test("x-version");
    let weighted = "weighted_clusters: { clusters: [{ name: shop, weight: 1 }, { cluster_header: x-cell, weight: 1 }] }";

    #[rustfmt::skip]
    let rows = [
        (vec![to_sandbox(&is_test("X-Env")), to_sandbox("{ name: x-old, exact_match: a }")], json!(["x-env", "x-old"])),
        (vec![to_sandbox(&format!("{{ name: x-env, {IS_TEST}, invert_match: true }}"))], json!(["x-env"])),
        (vec![route("/payments/cards", &env, "cluster: sandbox")], json!(["x-env"])),
        (vec![route("/payments/a", "", "cluster_header: x-target"), route("/", "", weighted)], json!(["x-cell", "x-target"])),
        // Requests with both values of x-version reach `shop`, unless they have x-env.
        (vec![to_sandbox(&env), route("/", &version, "cluster: shop")], json!(["x-env"])),
        // No route chooses by an exact value.
        (vec![to_sandbox("{ name: x-a, present_match: true }"), to_sandbox("{ name: x-b, string_match: { safe_regex: { regex: 't.*' } } }")], Value::Null),
        // These routes take no covered request.
        (vec![route("/admin", &env, "cluster: sandbox"), to_sandbox(&format!("{env}, {{ name: ':method', exact_match: GET }}"))], Value::Null),
        (vec![route("/payments", "", "cluster: shop"), to_sandbox(&env)], Value::Null),
        // Only the path chooses the cluster.
        (vec![route("/payments/a", &env, "cluster: sandbox"), route("/payments/a", "", "cluster: sandbox")], Value::Null),
        (vec![route("/payments/a", &env, "cluster: shop"), route("/payments/b", "", "cluster: sandbox")], Value::Null),
    ];

    for (routes, headers) in rows {
        assert_eq!(
            written_headers(&with_routes(&routes), PAYMENTS),
            headers,
            "{routes:?}"
        );
    }
}

#[test]
fn the_header_that_chooses_the_virtual_host_counts() {
    let host = "- { name: test, domains: [test], routes: [{ match: { prefix: / }, route: { cluster: sandbox } }] }";
    let hosts = format!("vhost_header: x-site\n            virtual_hosts:\n            {host}");
    let bootstrap = edit(SHOP, "virtual_hosts:", &hosts) + SANDBOX;

    assert_eq!(written_headers(&bootstrap, PAYMENTS), json!(["x-site"]));
}

#[test]
fn a_header_that_could_refuse_a_retry_or_counts_already_is_left_out() {
    let left_out = "authorization proxy-authorization cookie x-api-key x-auth-token x-login user-agent x-request-id \
                    traceparent x-envoy-attempt-count x-stainless-retry-count x-forwarded-for content-type upgrade \
                    x-idempotency-attempt idempotency-protection idempotency-key :authority :scheme host x-* x-user";
    let mut routes = vec![to_sandbox(&is_test("x-routing-key"))];
    routes.extend(left_out.split(' ').map(|name| to_sandbox(&is_test(name))));
    let reads_login = "issuer: issuer\n                  from_headers: [{ name: X-Login }]";
    let bootstrap = edit(&with_routes(&routes), "issuer: issuer", reads_login);

    let headers = written_headers(&bootstrap, "--scope header:x-user --path /payments");

    assert_eq!(headers, json!(["x-routing-key"]));
}

#[test]
fn recipes_get_the_header_too() {
    let bootstrap = with_routes(&[to_sandbox(&is_test("x-env"))]);

    for options in ["--recipe openai --scope jwt:sub", "--recipe stripe"] {
        assert_eq!(
            written_headers(&bootstrap, options),
            json!(["x-env"]),
            "{options}"
        );
    }
}
