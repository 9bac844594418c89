//! The result of `--into` on a real Envoy.
//!
//! `SHOP` verifies a token, and puts its subject into `x-user`. It has CORS for
//! `https://shop.test`, adds `x-shop` to responses, and retries twice on 5xx. `RULES` detaches the
//! payments below `/payments`. The README's table is "What a retry gets".

use std::net::SocketAddr;

use serde_json::Value;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::table::{SHORT_TIMES, Table};
use testkit::{
    Envoy, FakeService, Port, Protocol, Redis, Reply, Request, Response, eventually, move_cluster,
    new_payment, send_once,
};

use super::{RULES, SHOP, insert, with_public_listener};

/// Alice's token for the key in `shop.yaml`.
pub const ALICE: &str = "Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJpc3N1ZXIiLCJzdWIiOiJhbGljZSIsImp0aSI6IjEifQ.GNNND2t8bsN6-dLlO5ojtUhcpzIK3XTFG1QmK1HQq1w";

/// Runs `--into` with the flags `more`, and points the cluster `shop` of the result at `service`.
fn protected(rules: &str, bootstrap: &str, more: &[&str], service: SocketAddr) -> Value {
    let mut result = parse_yaml(&insert(rules, bootstrap, more).expect(0, "").out);
    move_cluster(&mut result, "shop", service);
    result
}

/// Sends the request with Alice's token.
async fn ask(address: SocketAddr, protocol: Protocol, request: &Request) -> Response {
    send_once(
        address,
        protocol,
        &request.clone().header("authorization", ALICE),
    )
    .await
    .unwrap()
}

/// The rules that the README's table needs.
pub fn table_rules() -> String {
    let short_rules = format!("rules:\n- {}\n", SHORT_TIMES.join("\n- "));
    let rules = edit(RULES, "rules:\n", &short_rules);

    edit(&rules, "prefix: /payments", "prefix: /")
}

/// Asserts every row of the README's table on two Envoys that share a store. Nothing may listen on
/// `service` yet.
pub async fn assert_table(mut one: Envoy, mut other: Envoy, service: SocketAddr) {
    let table = Table::new(&[one.addr(), other.addr()]).authorization(ALICE);
    let fake_service = table.start_service(service).await;
    table.assert_rows_without_a_crash(&fake_service).await;

    let crash = async || {
        one.kill9();
        other.kill9();
        tokio::join!(one.restart(), other.restart());
    };
    table
        .assert_crash_runs_nothing_again(&fake_service, crash)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_envoys_on_redis_give_the_table_of_the_readme() {
    let service = Port::new();
    let redis = Redis::start().await;
    let bootstrap = protected(
        &table_rules(),
        SHOP,
        &["--redis", &redis.addr().to_string()],
        service.addr(),
    );

    let (one, other) = tokio::join!(
        Envoy::shipped(bootstrap.clone()).native(false).start(),
        Envoy::shipped(bootstrap).native(false).start(),
    );

    assert_table(one, other, service.addr()).await;
}

/// The five checks at the end share one Envoy.
#[tokio::test(flavor = "multi_thread")]
async fn a_covered_request_runs_once_as_its_caller_and_all_others_behave_as_before() {
    let (fake_service, mirror, public) = (
        FakeService::start().await,
        FakeService::start().await,
        Port::new(),
    );

    // The shop also gets a listener that denies payments, and a cluster that mirrors all requests.
    let shop = with_public_listener(public.number());
    let shop = edit(
        &shop,
        "domains: [\"*\"]",
        "domains: [\"*\"]\n              request_mirror_policies: [{ cluster: mirror }]",
    );
    let shop_cluster = &SHOP[SHOP.find("  - name: shop\n    load").unwrap()..];
    let shop = shop + &shop_cluster.replace("shop", "mirror");
    let mut bootstrap = protected(
        RULES,
        &shop,
        &["--listener", "ingress", "--listener", "public"],
        fake_service.addr(),
    );
    move_cluster(&mut bootstrap, "mirror", mirror.addr());
    let envoy = Envoy::shipped(bootstrap).native(false).start().await;

    assert_each_spelling_runs_once(&envoy, &fake_service).await;
    assert_others_are_retried_and_mirrored(&envoy, &fake_service, &mirror).await;
    assert_replays_have_the_shops_headers(&envoy, &fake_service, &public).await;
    assert_browsers_may_send_the_key(&envoy).await;
    assert_own_refusal_keeps_its_format(&envoy).await;
}

async fn assert_each_spelling_runs_once(envoy: &Envoy, fake_service: &FakeService) {
    // In any spelling of its path, a failing payment runs once, and its retry is blocked.
    fake_service.respond("/", Reply::status(500));
    for path in [
        "/payments",
        "/Payments",
        "//payments",
        "/./payments",
        "/%70ayments",
        "/search/../payments",
        "/search/%2e%2e;/payments",
    ] {
        for has_trailers in [false, true] {
            let (key, request) = new_payment(path);
            // The filter can't send trailers itself, so such a request runs inline.
            let request = if has_trailers {
                request.trailer("x-sum", "1")
            } else {
                request
            };
            let responses = [
                ask(envoy.addr(), Protocol::Http2, &request).await,
                ask(envoy.addr(), Protocol::Http2, &request).await,
            ];
            assert_eq!(
                (
                    responses.map(|response| response.status),
                    fake_service.executions_of(&key)
                ),
                ([500, 424], 1),
                "{path}"
            );
        }
    }
}

/// Sends requests that no rule covers. The service still answers 500, as the previous check set it.
async fn assert_others_are_retried_and_mirrored(
    envoy: &Envoy,
    fake_service: &FakeService,
    mirror: &FakeService,
) {
    // The GET and the search keep their two retries. Another POST shares its route with the
    // payments, and loses them.
    for (request, runs) in [
        (Request::get("/payments"), 3),
        (Request::post("/search/.a?q=a%2Fb"), 3),
        (Request::post("/other"), 1),
    ] {
        let key = testkit::unique_key();
        assert_eq!(
            ask(envoy.addr(), Protocol::Http1, &request.key(&key))
                .await
                .status,
            500
        );
        assert_eq!(fake_service.executions_of(&key), runs);
    }

    eventually("the mirror has the GET and the search", async || {
        mirror.executions(|_| true) >= 2
    })
    .await;

    // Neither a payment nor the POST that shares their route has been mirrored.
    assert_eq!(mirror.executions(|_| true), 2);
}

/// `public` is the port of the listener that denies payments.
async fn assert_replays_have_the_shops_headers(
    envoy: &Envoy,
    fake_service: &FakeService,
    public: &Port,
) {
    // A binary and an empty response are replayed with the headers that the shop adds.
    let binary: &[u8] = &[0xff, b'%', 0];
    let empty: &[u8] = &[];
    for (path, reply, body) in [
        ("/payments/made", Reply::ok(binary.to_vec()), binary),
        ("/payments/empty", Reply::status(204), empty),
    ] {
        fake_service.respond(path, reply);
        let (key, request) = new_payment(path);
        let request = request
            .header("x-user", "mallory")
            .header("origin", "https://shop.test");

        let denied = ask(public.addr(), Protocol::Http1, &request).await;
        assert_eq!((denied.status, fake_service.executions_of(&key)), (403, 0));

        let (first, retry) = (
            ask(envoy.addr(), Protocol::Http1, &request).await,
            ask(envoy.addr(), Protocol::Http1, &request).await,
        );
        assert!(
            retry.replays(&first) && fake_service.executions_of(&key) == 1,
            "{first:?} {retry:?}"
        );

        // The service gets the token's subject, and not the client's own `x-user`.
        assert_eq!(
            fake_service
                .requests()
                .last()
                .unwrap()
                .header_lines("x-user"),
            [b"alice"]
        );
        for response in [first, retry] {
            assert_eq!(response.body, body);
            assert_eq!(response.header_lines("x-shop"), [b"one"]);
            assert_eq!(
                response.header_lines("access-control-allow-origin"),
                [b"https://shop.test"]
            );
        }
    }
}

async fn assert_browsers_may_send_the_key(envoy: &Envoy) {
    let preflight = Request::new("OPTIONS", "/payments").header("origin", "https://shop.test");
    let preflight = ask(
        envoy.addr(),
        Protocol::Http1,
        &preflight.header("access-control-request-method", "POST"),
    )
    .await;
    assert_eq!(
        preflight.header("access-control-allow-headers"),
        Some("authorization,idempotency-key")
    );
}

async fn assert_own_refusal_keeps_its_format(envoy: &Envoy) {
    // Without a token, `jwt_authn` refuses, and the shop's `local_reply_config` makes that JSON.
    let anonymous = send_once(envoy.addr(), Protocol::Http1, &new_payment("/payments").1)
        .await
        .unwrap();
    assert_eq!(
        (anonymous.status, anonymous.json()["error"].as_str()),
        (401, Some("Jwt is missing"))
    );
}
