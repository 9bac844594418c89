//! What `init --envoy` and `protect` give a user who passes no further option.

use testkit::manifests::edit;
use testkit::{
    Envoy, FakeService, Port, Protocol, Redis, Request, ask, move_cluster, new_payment, refusal,
    replace_text, send_once,
};

use super::advice::two_listeners;
use super::{Folder, REDIS};

const H1: Protocol = Protocol::Http1;
const RETRYING: &str = include_str!("../into/shops/retrying.yaml");
const PAYMENTS: &str = "--scope header:x-account-id --path /payments";

/// Starts the output of `protect`, after `change`.
async fn start(folder: &Folder, change: impl FnOnce(&mut serde_json::Value)) -> Envoy {
    let mut bootstrap = folder.protect();
    let module = folder.0.path().join("idempotency.wasm");
    replace_text(&mut bootstrap, "idempotency.wasm", module.to_str().unwrap());
    change(&mut bootstrap);
    Envoy::shipped(bootstrap).native(false).start().await
}

fn with_form(request: Request, boundary: &str, amount: u32) -> Request {
    let part = "content-disposition: form-data; name=\"amount\"";
    request
        .header(
            "content-type",
            format!("multipart/form-data; boundary={boundary}"),
        )
        .body(format!(
            "--{boundary}\r\n{part}\r\n\r\n{amount}\r\n--{boundary}--\r\n"
        ))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_with_a_key_runs_once_whatever_its_method_or_its_forms_boundary() {
    let (service, redis) = (FakeService::start().await, Redis::start().await);
    let folder = Folder::with(RETRYING);
    folder
        .init(&format!("--store redis://{} {PAYMENTS}", redis.addr()))
        .expect(0, "without an Idempotency-Key header will get 400");
    let envoy = start(&folder, |file| move_cluster(file, "shop", service.addr())).await;

    for method in ["POST", "PATCH", "PUT", "DELETE"] {
        let (key, payment) = new_payment("/payments");
        let form = |boundary, amount| with_form(payment.clone().method(method), boundary, amount);

        let first = ask(&envoy, H1, &form("first", 1200)).await;
        let retry = ask(&envoy, H1, &form("second", 1200)).await;
        let another = ask(&envoy, H1, &form("first", 9900)).await;

        assert!(first.ran() && retry.replays(&first), "{first:?} {retry:?}");
        assert_eq!((another.status, service.executions_of(&key)), (422, 1));
    }

    let keyless = ask(&envoy, H1, &Request::post("/payments")).await;
    assert_eq!(keyless.kind(), refusal(400, "missing-key"));
    assert!(ask(&envoy, H1, &Request::post("/login")).await.ran());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_without_a_key_keeps_its_route_with_its_mirror() {
    let (service, redis) = (FakeService::start().await, Redis::start().await);
    let mirroring = "prefix: / }\n                route:\n                  request_mirror_policies: [{ cluster: shop }]";
    let folder = Folder::with(&edit(
        RETRYING,
        "prefix: / }\n                route:",
        mirroring,
    ));
    folder.settings(&format!("--store redis://{} {PAYMENTS}", redis.addr()));
    let envoy = start(&folder, |file| move_cluster(file, "shop", service.addr())).await;

    let (key, payment) = new_payment("/payments/keyed");
    assert!(ask(&envoy, H1, &payment.method("PUT")).await.ran());
    let keyless = Request::new("PUT", "/payments/keyless").without("x-account-id");
    assert!(ask(&envoy, H1, &keyless).await.ran());

    testkit::eventually("the mirror gets the PUT without a key", async || {
        service.executions(|seen| seen.path == "/payments/keyless") == 2
    })
    .await;
    assert_eq!(service.executions_of(&key), 1);
}

#[test]
fn a_rule_for_all_paths_is_written_with_either_mode() {
    for (mode, note) in [("shadow", "protects nothing"), ("enforce", "will get 400")] {
        Folder::with(RETRYING)
            .init(&format!("{REDIS} --scope shared --mode {mode}"))
            .expect(0, note);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_does_not_get_the_response_of_another_listener() {
    let redis = Redis::start().await;
    let services = [
        ("ingress", FakeService::start().await),
        ("sandbox", FakeService::start().await),
    ];
    let port = Port::new();
    let folder = Folder::with(&two_listeners(&services, [10_000, port.number()]));
    let listeners = "--listener ingress --listener sandbox";
    folder.settings(&format!(
        "--store redis://{} {listeners} {PAYMENTS}",
        redis.addr()
    ));
    let envoy = start(&folder, |_| {}).await;

    let (key, payment) = new_payment("/payments");
    let pay = async |address: std::net::SocketAddr| {
        let request = payment.clone().authority(&address.to_string());
        send_once(address, H1, &request).await.unwrap()
    };

    let trial = pay(port.addr()).await;
    assert!(trial.ran() && pay(port.addr()).await.replays(&trial));
    assert_eq!(pay(envoy.addr()).await.status, 422);
    assert_eq!(
        services
            .each_ref()
            .map(|(_, service)| service.executions_of(&key)),
        [0, 1]
    );
}
