//! A rule without `methods` covers a PUT or DELETE that has a key, and no other.

use testkit::{Redis, Reply, Request};

use super::{Shop, stop};

const MORE_RULES: &str = "rules:
- { name: exempt, match: { path: { prefix: /payments/hooks } }, scope: shared, mode: 'off' }
- { name: listed, match: { methods: [POST, PATCH], path: { prefix: /refunds } }, scope: shared }";
/// It comes last, and still takes its method.
const LAST_RULE: &str = "- { name: own, match: { methods: [PUT], path: { prefix: /payments/own } }, scope: shared, namespace: own, missing_key: pass, max_request_body_bytes: 1 }\n";

#[tokio::test(flavor = "multi_thread")]
async fn only_a_request_with_the_keys_header_is_covered() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let settings = shop
        .folder
        .text("idempotency.yaml")
        .replace("rules:", MORE_RULES)
        + LAST_RULE;
    shop.folder.0.put("idempotency.yaml", &settings);
    std::fs::remove_file(shop.folder.0.path().join("protected.yaml")).unwrap();
    shop.protect();
    shop.service.respond("/payments/fails", Reply::status(500));
    let run = shop.start(&[]).await;
    shop.pay("first").await;

    // The shop's routes retry each 500 twice.
    #[rustfmt::skip]
    let cases = [
        ("PUT",    "/payments/1",     true,  200, 1),
        ("DELETE", "/payments/1",     true,  200, 1),
        ("PUT",    "/payments/fails", true,  424, 1),
        ("PUT",    "/payments/2",     false, 200, 2),
        ("DELETE", "/payments/fails", false, 500, 6),
        ("PUT",    "/payments/hooks", true,  200, 2),
        ("PUT",    "/refunds/1",      true,  200, 2),
        ("PUT",    "/payments/own",   true,  413, 0),
    ];
    for (index, (method, path, has_key, status, runs)) in cases.into_iter().enumerate() {
        let mut request = Request::new(method, path).body("amount=1");
        if has_key {
            request = request.key(format!("key-{index}"));
        }
        let before = shop.service.requests().len();

        shop.ask(&request).await;
        let retry = shop.ask(&request).await;
        let found = (retry.status, shop.service.requests().len() - before);
        assert_eq!(found, (status, runs), "{method} {path}");
    }

    let explain = "explain protected.yaml -X PUT --path /payments/1";
    shop.folder
        .run(explain)
        .expect(0, "only with the header idempotency-key");

    // Going back to POST and PATCH lets the retries of those requests run again.
    shop.folder.edit(
        "idempotency.yaml",
        "{ path: { prefix: /payments } }",
        "{ methods: [POST, PATCH], path: { prefix: /payments } }",
    );
    shop.folder.run("protect").expect(1, "[changed-coverage]");
    stop(run).await;
}
