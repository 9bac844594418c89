//! `wait_for_service` with Envoy's real errors.

use serde_json::{Value, json};
use testkit::grpc::{self, call, new_call};
use testkit::*;

use super::detached::{Kind, detached_plugin, with_direct_rule};

fn plugin() -> Value {
    let rule = json!({"grpc": "protect", "execute_timeout": "5m", "wait_for_service": "4m"});
    with_direct_rule(detached_plugin(rule))
}

async fn wait_until_service_starts(builder: envoy::Builder) {
    let port = Port::new();
    let builder = builder
        .workers(1)
        .grpc()
        .plugin(plugin())
        .service_addr(port.addr());
    let envoy = with_execution(builder, &default_routes()).start().await;
    let payments = Kind::BOTH.map(|kind| kind.apply_to(new_payment("/pay").1));
    let calls = Kind::BOTH.map(|kind| kind.apply_to(new_call("/shop.Shop/Pay").1));

    let start_service = async {
        envoy.wait_metric("waiting_for_service", 4, PATIENCE).await;
        envoy
            .wait_stat("cluster.origin.upstream_cx_connect_fail", 6, PATIENCE)
            .await;
        let service = FakeService::serve(port.listen());
        service.respond("/shop.Shop/Pay", Reply::grpc_ok("paid"));
        service
    };
    let (responses, call_responses, service) = tokio::join!(
        all_at_once(
            payments
                .iter()
                .map(|payment| ask(&envoy, Protocol::Http1, payment))
        ),
        all_at_once(calls.iter().map(|request| call(&envoy, request))),
        start_service
    );

    for (payment, response) in payments.iter().zip(&responses) {
        assert_eq!(response.status, 200, "{response:?}");
        assert_replayed(&envoy, &service, Protocol::Http1, payment, response).await;
    }
    for (request, response) in calls.iter().zip(&call_responses) {
        grpc::assert_replayed(&envoy, &service, request, response).await;
    }
    assert_eq!(service.executions(|seen| seen.body == b"amount=1"), 2);
    assert_eq!(envoy.metric("executed").await, 4);
    envoy.assert_sound().await;
}

mod also_native {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn payments_and_grpc_calls_wait_until_the_service_starts() {
        wait_until_service_starts(Envoy::builder()).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_overflow_of_the_circuit_breaker_is_answered_at_once() {
        let builder = Envoy::builder().workers(1).plugin(plugin()).cluster_patch(
            json!({"circuit_breakers": {"thresholds": [{"max_pending_requests": 0}]}}),
        );
        let (envoy, service) = with_execution(builder, &default_routes())
            .with_service()
            .await;

        for kind in Kind::BOTH {
            let response = ask(
                &envoy,
                Protocol::Http1,
                &kind.apply_to(new_payment("/pay").1),
            )
            .await;
            assert_eq!(response.status, 503, "{kind:?}");
        }
        assert_eq!(envoy.metric("released.not_sent").await, 2);
        assert_eq!(service.requests().len(), 0);
    }
}

mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_body_from_a_reader_is_kept_for_the_next_try() {
        wait_until_service_starts(Envoy::builder().body_way(BodyWay::Reader)).await;
    }
}
