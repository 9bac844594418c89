//! A handler charges, calls a covered endpoint of its own paused cluster, and passes that 503 on
//! with its headers.

use serde_json::json;
use testkit::{Request, refusal};

use crate::restart::front::Pause;
use crate::restart::protected_shop::{ProtectedShop, start_held_request};

#[tokio::test(flavor = "multi_thread")]
async fn it_runs_once_if_its_call_is_refused_at_once() {
    assert_runs_once(&ProtectedShop::behind_protect(&json!({})).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn it_runs_once_if_its_call_waits_in_vain() {
    let short_wait = json!({"wait_for_service": "2s"});

    assert_runs_once(&ProtectedShop::behind_run_with(&short_wait).await).await;
}

async fn assert_runs_once(protected: &ProtectedShop) {
    let ProtectedShop { front, shop } = protected;
    shop.call_back_through(front.addr());

    for pause in [Pause::PaymentsOnly, Pause::MaintenanceMode] {
        let running = start_held_request(front, shop, nested_payment).await;
        let ledger = shop.ledger();

        front.set_pause(pause, front.cluster(), true).await;
        shop.release();
        let passed_on = running.finish().await.unwrap();
        assert_eq!(passed_on.status, 503, "{pause:?}: {passed_on:?}");
        front.set_pause(pause, front.cluster(), false).await;

        let retry = front.ask(&nested_payment(ledger.last().unwrap())).await;
        assert_eq!(shop.ledger(), ledger, "{pause:?}");
        assert_eq!(retry.kind(), refusal(424, "failed"), "{pause:?}");
    }
}

fn nested_payment(key: &str) -> Request {
    Request::post("/payments/nested").key(key).body("amount=1")
}
