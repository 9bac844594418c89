//! A retry with a new token on each way to a store, inline and detached. `crates/cli/tests/run/` has the
//! stores behind the store service.

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::credentials::Credentials;
use testkit::envoy::Builder;
use testkit::*;

const EXECUTIONS: [&str; 2] = ["inline", "detached"];

/// Has a rule for each of `EXECUTIONS`, whose paths begin with its name.
fn plugin(store: Value) -> Value {
    let scope = json!([{"authorization": true}]);
    let detached = json!({"execution": "detached", "execute_timeout": "30s"});
    let mut rules = [
        rule_for("inline", json!({})),
        rule_for("detached", detached),
    ];
    rules
        .iter_mut()
        .for_each(|rule| rule["scope"] = scope.clone());

    json!({"store": store, "execute_cluster": execution_cluster()["name"], "rules": rules})
}

fn on_link(format: &str) -> Value {
    let timeout = Pace::PATIENT.timeout;
    plugin(json!({"redis": {"cluster": "redis-link", "timeout": timeout, "format": format}}))
}

fn builder(plugin: Value, service: &FakeService, is_native: bool) -> Builder {
    let builder = Envoy::builder()
        .workers(2)
        .native(is_native)
        .plugin(plugin)
        .service_addr(service.addr());
    with_execution(builder, &default_routes())
}

async fn assert_marks_hold(envoys: &[Envoy], service: &FakeService, has_request_ids: bool) {
    let proxies: Vec<SocketAddr> = envoys.iter().map(Envoy::addr).collect();
    for execution in EXECUTIONS {
        let credentials = Credentials {
            proxies: &proxies,
            service,
            prefix: &format!("/{execution}"),
            has_request_ids,
        };
        credentials.assert_all().await;
    }

    for envoy in envoys {
        envoy.settled().await;
        envoy.assert_sound().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn marks_hold_in_the_embedded_table_of_each_build() {
    let service = FakeService::start().await;
    for is_native in [false, true] {
        let builder = builder(plugin(json!({"shared_data": {}})), &service, is_native);
        assert_marks_hold(&[builder.start().await], &service, false).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn marks_hold_on_one_redis_across_builds_and_formats() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let start = |format, is_native| {
        let builder = builder(on_link(format), &service, is_native);
        linked(builder, redis.addr(), Pace::PATIENT).start()
    };

    let envoys: [Envoy; 2] = tokio::join!(start("compact", false), start("hash", true)).into();
    assert_marks_hold(&envoys, &service, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn marks_hold_on_a_redis_cluster() {
    let (cluster, service) = (RedisCluster::start(&[]).await, FakeService::start().await);
    let start = |is_native| {
        let builder = builder(on_link("compact"), &service, is_native);
        linked_to_cluster(builder, &cluster.addrs(), Pace::PATIENT).start()
    };

    let envoys: [Envoy; 2] = tokio::join!(start(true), start(false)).into();
    for envoy in &envoys {
        // Envoy has to learn the cluster's nodes first.
        let (_, payment) = new_payment("/inline");
        let request = credentials::with_token(&payment, "first");
        retry_until(envoy.addr(), Protocol::Http1, &request, |response| {
            response.status == 200
        })
        .await;
    }
    assert_marks_hold(&envoys, &service, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn marks_hold_through_each_http_gateway() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let (webdis, upstash) = tokio::join!(Webdis::start(redis.addr()), Upstash::start(redis.addr()));
    let start = |dialect, gateway| {
        let settings = json!({"dialect": dialect, "authority": "redis.test"});
        let store =
            json!({"redis": {"cluster": "redis-gateway", "timeout": "8s", "gateway": settings}});
        let builder =
            builder(plugin(store), &service, false).vm_env("UPSTASH_REDIS_REST_TOKEN", TOKEN);
        with_gateway(builder, gateway).start()
    };

    let envoys: [Envoy; 3] = tokio::join!(
        start("webdis", webdis.addr()),
        start("upstash_resp2", upstash.addr()),
        start("upstash_base64", upstash.addr())
    )
    .into();
    assert_marks_hold(&envoys, &service, true).await;
}
