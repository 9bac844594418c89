//! Two Envoys that each fit into one Redis pass the check only if they fit together.

use serde_json::json;
use testkit::*;

const PAYMENTS: usize = 110;
const RESPONSE_BYTES: usize = 60_000;

async fn start_envoy(redis: &Redis, service: &FakeService) -> Envoy {
    let rule = json!({"mode": "shadow", "record_ttl": "10m", "failed_ttl": "10m"});
    let builder = Envoy::builder()
        .workers(1)
        .plugin(on_redis(plugin_with(rule), Pace::STEADY))
        .service_addr(service.addr());

    linked(builder, redis.addr(), Pace::STEADY).start().await
}

/// Sends each Envoy its payments, each of which must run once.
async fn pay(envoys: &[Envoy], service: &FakeService) {
    for envoy in envoys {
        for _ in 0..PAYMENTS {
            let (key, payment) = new_payment("/pay");
            ask(envoy, Protocol::Http1, &payment).await;
            assert_eq!(service.executions_of(&key), 1);
        }
    }
}

fn shadow(envoys: &[Envoy]) -> cli::Ended {
    let addresses: Vec<String> = envoys
        .iter()
        .map(|envoy| format!("http://{}", envoy.admin_addr()))
        .collect();
    let mut arguments = vec!["shadow"];
    arguments.extend(addresses.iter().map(String::as_str));

    cli::run(&arguments)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_holds_the_traffic_of_only_one_envoy_fails_the_check() {
    // Each Envoy needs about 60 % of this.
    let redis = Redis::start_with(&["--maxmemory", "11mb"]).await;
    let service = FakeService::start().await;
    service.respond("/pay", Reply::ok(vec![b'x'; RESPONSE_BYTES]));
    let watching = all_at_once([(); 2].map(|()| start_envoy(&redis, &service))).await;
    pay(&watching, &service).await;

    eventually("the traffic is projected", async || {
        shadow(&watching).out.contains("  capacity 1")
    })
    .await;
    shadow(&watching).expect(exit::FINDINGS, "for all 2 proxies");
    shadow(&watching[..1]).expect(0, "PASS");
}
