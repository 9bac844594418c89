//! Uncovered requests skip our filters, and no covered one does.
//!
//! `--into` puts a matcher around the module, so that most traffic doesn't pay for it.
//! `DETACHED_RULE` covers POST below `/payments`. In the output, listener 0 is the user's, and 1
//! the execution listener. The routes retry twice on 5xx, so `([500, 424], 1)` shows that a failing
//! payment was protected.

use serde_json::{Value, json};
use testkit::merge::parse_yaml;
use testkit::shipped::manager;
use testkit::{Envoy, FakeService, Reply, Request, exit, new_payment};

use super::protected::{DETACHED_RULE, Protected, first_host, send, shop};

const HTTP: &str = "type.googleapis.com/envoy.extensions.filters.http";
/// The key is in the body, so that no header takes a request to the module.
const KEY_IN_BODY: &str = "  key: { from: [{ body: /id }] }\n";

/// A shop whose routes retry. Those given stand in front of one for all paths.
fn shop_with(routes: &[Value]) -> Value {
    let mut source = parse_yaml(&shop("logging.yaml"));

    let host = first_host(&mut source, 0);
    host["retry_policy"] = json!({"retry_on": "5xx", "num_retries": 2});
    host["routes"] = json!([routes, &[route("/")]].concat());
    source
}

fn route(prefix: &str) -> Value {
    json!({"match": {"prefix": prefix}, "route": {"cluster": "shop"}})
}

fn protect(source: &Value, flags: &[&str]) -> Protected {
    Protected::new(
        &format!("{DETACHED_RULE}{KEY_IN_BODY}"),
        &source.to_string(),
        flags,
    )
}

fn payment(path: &str) -> Request {
    Request::post(path)
        .account("alice")
        .json(&json!({"id": testkit::unique_key()}))
}

/// Sends a request twice. Returns the statuses, and how often the service ran `path` meanwhile.
async fn send_twice(
    envoy: &Envoy,
    request: &Request,
    service: &FakeService,
    path: &str,
) -> ([u16; 2], usize) {
    let runs = || service.executions(|seen| seen.path == path);
    let before = runs();

    let statuses = [
        send(envoy, request).await.status,
        send(envoy, request).await.status,
    ];
    (statuses, runs() - before)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_uncovered_request_runs_none_of_our_filters_and_loses_our_headers() {
    let inline_rule =
        "rules: [{ name: all, match: { path: { prefix: /payments } }, scope: shared }]";

    // The module removes this header from each request that it sees.
    let mark = json!({"append": {"header": {"key": "idempotency-protection", "value": "skipped"}}});
    let marking = json!({"name": "marking", "typed_config": {
        "@type": format!("{HTTP}.header_mutation.v3.HeaderMutation"),
        "mutations": {"request_mutations": [mark]},
    }});
    let mut source = shop_with(&[]);
    manager(&mut source, 0)["http_filters"]
        .as_array_mut()
        .unwrap()
        .insert(0, marking);

    for rules in [DETACHED_RULE, inline_rule] {
        let service = FakeService::start().await;
        let protected = Protected::new(rules, &source.to_string(), &[]);
        let envoy = protected.start(&service).await;

        // These share one Envoy, and its counters.
        assert_uncovered_requests_skip(&envoy, &service).await;
        assert_a_post_with_a_key_reaches_the_module(&envoy, &service).await;
        assert_each_spelling_reaches_the_module(&envoy, &service).await;

        send(&envoy, &new_payment("/payments").1).await;
        assert!(runs_of_our_other_filters(&envoy).await > 0);
    }
}

/// How often the filters have run that `--into` adds beside the module.
async fn runs_of_our_other_filters(envoy: &Envoy) -> u64 {
    envoy
        .stat("http.shop.composite.filter_delegation_success")
        .await
}

/// How many requests still had the header that `marking` adds and the module removes.
fn requests_that_skipped(service: &FakeService) -> usize {
    service.executions(|seen| seen.header("idempotency-protection").is_some())
}

async fn assert_uncovered_requests_skip(envoy: &Envoy, service: &FakeService) {
    // No rule covers the method of the first request, or the path of the second.
    for request in [
        Request::get("/payments").key("a"),
        Request::post("/search?q=%20"),
    ] {
        let forged = request.header("x-idempotency-attempt", "2");
        assert!(send(envoy, &forged).await.ran());
    }
    assert_eq!(
        (
            runs_of_our_other_filters(envoy).await,
            requests_that_skipped(service)
        ),
        (0, 2)
    );
    assert_eq!(
        service.executions(|seen| seen.header("x-idempotency-attempt").is_none()),
        2
    );
}

async fn assert_a_post_with_a_key_reaches_the_module(envoy: &Envoy, service: &FakeService) {
    // A POST with a key reaches the module on any path, which counts the key as ignored.
    send(envoy, &new_payment("/search").1).await;
    let ignored = envoy
        .stat("wasmcustom.idempotency.bypassed.key_ignored")
        .await;

    // Only the two earlier requests have skipped the module.
    assert_eq!((ignored, requests_that_skipped(service)), (1, 2));
}

async fn assert_each_spelling_reaches_the_module(envoy: &Envoy, service: &FakeService) {
    // The 400 comes from the module, because the request has no key.
    for path in ["/PAYMENTS", "//payments", "/x/../payments", "/%70ayments"] {
        let keyless = Request::post(path).account("alice");
        assert_eq!(
            send_twice(envoy, &keyless, service, path).await,
            ([400, 400], 0)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_survives_an_internal_redirect_to_an_uncovered_request() {
    let mut redirecting = route("/payments");
    redirecting["route"]["internal_redirect_policy"] =
        json!({"redirect_response_codes": [303, 307]});

    let service = FakeService::start().await;
    let redirect =
        |status, path| Reply::status(status).header("location", format!("http://shop.test{path}"));
    service.respond("/payments/moved", redirect(307, "/v2/pay"));
    service.respond("/v2/pay", Reply::status(500));
    service.respond("/payments/done", redirect(303, "/receipt"));
    service.respond("/receipt", Reply::ok("paid"));
    let envoy = protect(&shop_with(&[redirecting]), &["--skip-uncovered"])
        .start(&service)
        .await;

    let moved = send_twice(&envoy, &payment("/payments/moved"), &service, "/v2/pay").await;
    assert_eq!(moved, ([500, 424], 1));
    let done = send_twice(
        &envoy,
        &payment("/payments/done"),
        &service,
        "/payments/done",
    )
    .await;
    assert_eq!(done, ([200, 200], 1));
}

/// With `header_prefix`, Envoy gives another name to the header that marks a redirected request.
#[tokio::test(flavor = "multi_thread")]
async fn under_a_header_prefix_a_redirected_payment_keeps_its_claim() {
    let mut source = shop_with(&[route("/payments")]);
    first_host(&mut source, 0)["retry_policy"] = json!({});
    source["header_prefix"] = json!("x-shop");

    let service = FakeService::start().await;
    let to_receipt = Reply::status(303).header("location", "http://shop.test/receipt");
    service.respond("/payments", to_receipt);
    service.respond("/receipt", Reply::status(503));

    // `--into` detaches no route that follows redirects, but RDS can bring one later.
    let mut protected = protect(&source, &[]);
    first_host(&mut protected.bootstrap, 1)["routes"][0]["route"]["internal_redirect_policy"] =
        json!({"redirect_response_codes": [303]});
    let envoy = protected.start(&service).await;

    let paid = send_twice(&envoy, &payment("/payments"), &service, "/payments").await;

    // The 503 is the receipt's. The payment has run, so its key must not be released.
    assert_eq!(paid, ([503, 424], 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_path_is_skipped_if_a_route_names_a_rule() {
    let mut naming = route("/refunds");
    naming["metadata"] = json!({"filter_metadata": {"idempotency": {"rule": "payments"}}});

    // If the route gets its rule after `--into`, the matcher is outdated, and `validate` says so.
    let mut edited = protect(&shop_with(&[route("/refunds")]), &[]);
    first_host(&mut edited.bootstrap, 0)["routes"][0] = naming.clone();
    edited
        .validate()
        .expect(exit::FINDINGS, "this route names a rule");

    // If the source has it, the refund is protected.
    let service = FakeService::start().await;
    service.respond("/refunds", Reply::ok("refunded"));
    let envoy = protect(&shop_with(&[naming]), &["--skip-uncovered"])
        .start(&service)
        .await;

    let refund = send_twice(&envoy, &payment("/refunds"), &service, "/refunds").await;
    assert_eq!(refund, ([200, 200], 1));
}

#[test]
fn validate_finds_an_edit_by_which_a_covered_request_skips_the_module() {
    let mut redirecting = route("/payments");
    redirecting["route"]["internal_redirect_policy"] = json!({});
    let mut edited = protect(&shop_with(&[redirecting]), &[]);
    assert!(!edited.validate().out.contains("matcher-skips"));

    // Two edits: a filter removes the mark of a redirected request, and the host gets a matcher
    // that skips all.
    let hiding = json!({"name": "hiding", "typed_config": {
        "@type": format!("{HTTP}.header_mutation.v3.HeaderMutation"),
        "mutations": {"request_mutations": [{"remove": "x-envoy-original-url"}]},
    }});
    manager(&mut edited.bootstrap, 0)["http_filters"]
        .as_array_mut()
        .unwrap()
        .insert(0, hiding);
    first_host(&mut edited.bootstrap, 0)["typed_per_filter_config"] =
        json!({"idempotency": {"xds_matcher": {"on_no_match": {"action": {"name": "skip"}}}}});

    edited
        .validate()
        .expect(0, "the request loses its claim")
        .expect(0, "this route's own matcher");
}

/// There are simpler ways to skip the module than our matcher. Each request here would be
/// unprotected with one of them.
#[tokio::test(flavor = "multi_thread")]
async fn neither_a_filter_in_front_nor_a_routes_matcher_loses_the_module() {
    // A filter in front turns any request with `x-legacy` into a payment.
    let script = "function envoy_on_request(handle)
  if handle:headers():get('x-legacy') then
    handle:headers():replace(':method', 'POST')
    handle:headers():replace(':path', '/payments')
  end
end";
    let rewriting = json!({"name": "legacy", "typed_config": {
        "@type": format!("{HTTP}.lua.v3.Lua"),
        "default_source_code": {"inline_string": script},
    }});
    let mut source = shop_with(&[route("/payments/own"), route("/payments")]);
    manager(&mut source, 0)["http_filters"]
        .as_array_mut()
        .unwrap()
        .insert(0, rewriting);

    // The route `/payments/own` overrides our matcher with an action of its own.
    let other_action = json!({"name": "other", "typed_config": {
        "@type": format!("{HTTP}.composite.v3.ExecuteFilterAction"),
        "typed_config": {"name": "other", "typed_config": {"@type": format!("{HTTP}.fault.v3.HTTPFault")}},
    }});
    let mut protected = protect(&source, &[]);
    first_host(&mut protected.bootstrap, 0)["routes"][0]["typed_per_filter_config"] = json!({"idempotency": {
        "@type": "type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcherPerRoute",
        "xds_matcher": {"on_no_match": {"action": other_action}},
    }});

    let service = FakeService::start().await;
    service.respond("/", Reply::status(500));
    let envoy = protected.start(&service).await;

    for (request, path) in [
        // These would escape if the module were disabled on the routes of other methods and paths.
        (
            payment("/payments").method("GET").header("x-legacy", "1"),
            "/payments",
        ),
        (payment("/old").header("x-legacy", "1"), "/payments"),
        // This would escape if the module were in a composite filter.
        (payment("/payments/own"), "/payments/own"),
        // This would be retried if the filter that forbids retries were behind the module in one
        // `filter_chain`.
        (
            payment("/payments").header("x-name", b"Andr\xe9"),
            "/payments",
        ),
    ] {
        let outcome = send_twice(&envoy, &request, &service, path).await;
        assert_eq!(outcome, ([500, 424], 1), "{request:?}");
    }
}
