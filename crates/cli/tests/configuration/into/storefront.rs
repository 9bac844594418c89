//! An edge proxy with TLS, `jwt_authn`, Lua, the client's address, a canary, retries, WebSockets,
//! tracing and an access log stays detached, and keeps all of them.
//!
//! That proxy is `storefront.yaml`. It sends half of the requests to `shop` and half to `canary`,
//! and retries twice. It sets `x-user` from the token and `x-real-ip` from the connection, and its
//! script adds `x-channel` and `x-frame-options`. `RULES` detaches the payments below `/payments`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use testkit::cli::run;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::{
    End, Envoy, FakeService, H1, Port, RawReply, RawService, Redis, Reply, Request, Tls,
    new_payment, unique_key,
};

use super::RULES;
use super::protected::{Protected, detached_requests, logged_lines, send, shop};
use super::running::{ALICE, assert_table, table_rules};

/// The address from which `tls-client.yaml` connects.
const CLIENT_ADDRESS: &str = "127.0.0.7";

/// What the Envoys of the storefront share.
struct Storefront {
    rules: String,
    tls: Tls,
    redis: Redis,
    collector: FakeService,
}

/// Where the storefront's clusters lead.
#[derive(Clone, Copy)]
struct Services {
    shop: SocketAddr,
    canary: SocketAddr,
    updates: SocketAddr,
}

impl Storefront {
    async fn new(rules: &str) -> Self {
        Self {
            rules: rules.to_owned(),
            tls: Tls::new("IP:127.0.0.1"),
            redis: Redis::start().await,
            collector: FakeService::start().await,
        }
    }

    fn protect(&self, port: &Port) -> Protected {
        let source = shop("storefront.yaml");
        let source = edit(&source, "CERTIFICATE_FILE", &self.tls.certificate());
        let source = edit(&source, "KEY_FILE", &self.tls.key());
        let source = edit(&source, "10443", &port.number().to_string());

        let redis = self.redis.addr().to_string();
        Protected::new(&self.rules, &source, &["--redis", &redis])
    }

    async fn start_envoy(&self, port: &Port, services: Services) -> Envoy {
        let mut protected = self.protect(port);

        // The tests' clients have no TLS, so the same Envoy gets a plain listener that leads to
        // this one.
        let mut tls_client = parse_yaml(&shop("tls-client.yaml"));
        tls_client["cluster"]["transport_socket"] = self.tls.socket();
        for (list, part) in [("listeners", "listener"), ("clusters", "cluster")] {
            let entries = protected.bootstrap["static_resources"][list].as_array_mut();
            entries.unwrap().push(tls_client[part].take());
        }

        protected.redirect("tls_client", port.addr());
        protected.redirect("shop", services.shop);
        protected.redirect("canary", services.canary);
        protected.redirect("updates", services.updates);
        protected.redirect("collector", self.collector.addr());

        Envoy::shipped(protected.bootstrap)
            .native(false)
            .start()
            .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_storefront_stays_detached_and_validate_agrees() {
    let protected = Storefront::new(RULES).await.protect(&Port::new());
    protected.assert_no_fallback();

    let scratch = Scratch::new();
    let file = scratch.put("envoy.json", &format!("{:#}", protected.bootstrap));
    let report = run(&["--json", "validate", &file]).expect(0, "").json();

    for finding in report["files"][0]["findings"].as_array().unwrap() {
        let code = finding["code"].as_str().unwrap();

        assert_ne!(finding["severity"], "error", "{finding:#}");
        assert!(!code.starts_with("execute-"), "{finding:#}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_envoys_on_redis_give_the_table_of_the_readme() {
    let storefront = Storefront::new(&table_rules()).await;
    let service = Port::new();
    let services = Services {
        shop: service.addr(),
        canary: service.addr(),
        updates: service.addr(),
    };

    let ports = [Port::new(), Port::new()];
    let (one, other) = tokio::join!(
        storefront.start_envoy(&ports[0], services),
        storefront.start_envoy(&ports[1], services),
    );

    assert_table(one, other, service.addr()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_keeps_its_caller_its_address_its_trace_and_its_line() {
    // Each payment picks one of two clusters at random. With 30, the chance that one cluster gets
    // none, which would fail the test, is 1 in 2^29.
    const PAYMENTS: u64 = 30;

    let storefront = Storefront::new(RULES).await;
    let stable = FakeService::start().await;
    let canary = FakeService::start().await;
    let services = Services {
        shop: stable.addr(),
        canary: canary.addr(),
        updates: stable.addr(),
    };
    let port = Port::new();
    let envoy = storefront.start_envoy(&port, services).await;

    let mut used_clusters = BTreeSet::new();
    for _ in 0..PAYMENTS {
        let (key, payment) = new_payment("/payments");
        let trace_id = key.replace('-', "");
        let payment = payment
            .header("authorization", ALICE)
            .header("x-real-ip", "127.0.0.99")
            .header("traceparent", format!("00-{trace_id}-00000000000000aa-01"));

        let first = send(&envoy, &payment.clone().header("x-label", &key)).await;
        let replay = send(&envoy, &payment).await;
        assert!(
            first.ran() && replay.replays(&first),
            "{first:?} {replay:?}"
        );
        assert_eq!(first.header_lines("x-frame-options"), [b"DENY"]);
        assert_eq!(replay.header_lines("x-frame-options"), [b"DENY"]);
        assert_eq!(stable.executions_of(&key) + canary.executions_of(&key), 1);

        let (cluster, service) = if canary.executions_of(&key) == 1 {
            ("canary", &canary)
        } else {
            ("shop", &stable)
        };
        used_clusters.insert(cluster);

        assert_caller_is_the_verified_one(service, &key);

        // The payment stays in the client's trace, under a span of Envoy.
        let seen = service.runs_of(&key).remove(0);
        let traceparent = seen.header("traceparent").unwrap();
        assert!(traceparent.contains(&trace_id), "{traceparent}");
        assert_ne!(Some(traceparent), payment.value("traceparent"));

        // The access log has one line: the status, the client, the cluster and the host.
        let line = format!("200 {CLIENT_ADDRESS} {cluster} {}", service.addr());
        assert_eq!(logged_lines(&envoy, &key).await, [line]);
    }

    assert_eq!(used_clusters, BTreeSet::from(["canary", "shop"]));
    assert_eq!(detached_requests(&envoy).await, PAYMENTS);
}

/// Asserts that the service got the user and the address that the proxy has found out, and not the
/// `x-real-ip` that the client has sent.
fn assert_caller_is_the_verified_one(service: &FakeService, key: &str) {
    let seen = service.runs_of(key).remove(0);
    assert_eq!(seen.header_lines("x-user"), [b"alice"]);
    assert_eq!(seen.header_lines("x-channel"), [b"web"]);
    assert_eq!(seen.header_lines("x-forwarded-proto"), [b"https"]);
    assert_eq!(seen.header_lines("x-real-ip"), [CLIENT_ADDRESS.as_bytes()]);
    assert_eq!(seen.header("x-forwarded-for"), Some(CLIENT_ADDRESS));
}

#[tokio::test(flavor = "multi_thread")]
async fn other_requests_keep_their_retries_and_their_websockets() {
    const UPGRADED: &str =
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";

    let storefront = Storefront::new(RULES).await;
    let service = FakeService::start().await;
    let updates = RawService::start(RawReply::new(UPGRADED, End::HangForever)).await;
    let services = Services {
        shop: service.addr(),
        canary: service.addr(),
        updates: updates.addr(),
    };
    let port = Port::new();
    let envoy = storefront.start_envoy(&port, services).await;

    service.respond("/catalog", Reply::status(500));
    let key = unique_key();
    let read = Request::get("/catalog")
        .key(&key)
        .header("authorization", ALICE);
    assert_eq!(send(&envoy, &read).await.status, 500);
    assert_eq!(service.executions_of(&key), 3, "one try and two retries");

    let handshake = Request::get("/updates")
        .header("authorization", ALICE)
        .header("connection", "upgrade")
        .header("upgrade", "websocket");
    let mut client = H1::connect(envoy.addr()).await.unwrap();
    client.write_request(&handshake).await.unwrap();
    assert_eq!(client.read_head().await.unwrap().status, 101);

    assert_eq!(detached_requests(&envoy).await, 0);
}
