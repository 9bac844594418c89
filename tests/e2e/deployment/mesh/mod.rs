//! Runs `envoy/istio/` and `envoy/envoy-gateway/` in the model of their control planes.
//!
//! `docs/dev/control-planes.md` says what the model covers.

mod envoy_gateway;
mod istio;
mod model;

use serde_json::{Value, json};

use testkit::mesh::Proxy;
use testkit::mesh_site::{Site, resource};
use testkit::*;

const IMAGE: &str = "REGISTRY/envoy-idempotency:VERSION";
const REDIS_HOST: &str = "redis.idempotency.svc.cluster.local";
const PASSWORD: &str = "of-the-secret";

/// The site with the module's image and these resources.
async fn site_with(resources: Value) -> Site {
    let mut site = Site::start().await;
    site.cluster.push_image(IMAGE, Wasm::Dist.path());
    site.cluster.apply(resources.as_array().unwrap().clone());
    site
}

/// The resources of `envoy/NAME.yaml`, as a list.
fn file(name: &str) -> Value {
    json!(documents_of(&format!("envoy/{name}.yaml")))
}

/// The site with a file that has the link, whose timeouts then tolerate a busy machine.
async fn linked_site(mut resources: Value, redis: &Redis) -> Site {
    replace_text(&mut resources, "250ms", "8s");
    replace_text(&mut resources, "0.1s", "3s");
    let mut site = site_with(resources).await;
    site.cluster.apply([resource(
        "Service",
        "idempotency",
        "redis",
        json!({"ports": [{"port": 6379}]}),
    )]);
    site.cluster.set_endpoints(REDIS_HOST, &[redis.addr()]);
    site
}

/// The native module looks up Redis by itself, so its file gets the address.
async fn native_file(name: &str, redis: &Redis) -> Value {
    redis
        .command(&format!(
            "ACL SETUSER idempotency on >{PASSWORD} ~idem:* +@all"
        ))
        .await;
    let mut resources = file(name);
    replace_text(
        &mut resources,
        &format!("rediss://idempotency@{REDIS_HOST}:6379"),
        &format!("redis://idempotency@{}", redis.addr()),
    );
    // Its timeout must tolerate a busy machine. Envoy Gateway's file has the configuration as YAML,
    // and Istio's as JSON text.
    match resources.pointer_mut("/1/spec/dynamicModule/0/config/store/redis") {
        Some(store) => store["timeout"] = json!("8s"),
        None => replace_text(
            &mut resources,
            r#""password_env""#,
            r#""timeout": "8s", "password_env""#,
        ),
    }
    resources
}

/// A payment outlasts the drain of `old`. Once its lease has expired, its retry must not run.
async fn assert_cut_off_payment_runs_once(site: &Site, redis: &Redis, old: Proxy, other: &Proxy) {
    let running = site.running(&old).await;
    old.drain().await;
    old.kill();

    // The test ends the lease in Redis, so that it needn't wait for it.
    let (keys, server) = (
        redis.ask(&["KEYS", "idem:[0-9a-f]*"]).await,
        redis.blocking(),
    );
    let in_flight: Vec<_> = keys
        .lines()
        .filter(|key| server.field(key, "state") == "in_flight")
        .collect();
    assert_eq!(in_flight.len(), 1);
    server.end_lease(in_flight[0]);

    let (retry, _) = ask_until_decided(other, Protocol::Http1, &running.request).await;
    assert_eq!(
        (retry.status, site.service.executions_of(&running.key)),
        (424, 1)
    );
}
