//! A store that fails between a claim and its mark.

use idempotency::store::StoreError;
use idempotency::store::redis::{Answer, Operation};
use serde_json::json;
use simulation::proxy::{Proxy, carry_out};

use super::{REFUSED, Shop, by_token, payment};
use crate::SECOND;

impl Shop {
    /// Serves the operations, but fails the one with the number `failing`, from 0. The store carries
    /// that one out too if `is_applied`.
    fn serve_but(&mut self, failing: usize, is_applied: bool) {
        let store = self.remote.as_mut().unwrap();
        let mut number = 0;

        while let Some(request) = self.proxy.next_request() {
            let is_probe = matches!(request.operation, Operation::Probe(..));
            let fails = !is_probe && number == failing;
            number += usize::from(!is_probe);

            let mut answer = Answer::Write(Err(StoreError::Unavailable));
            if !fails || is_applied {
                let given = carry_out(store, &request.operation, self.proxy.memory.now());
                answer = if fails { answer } else { given };
            }
            self.proxy.answer(request.ticket, answer);
        }
    }
}

fn allowing_errors() -> Shop {
    let mut shop = Shop::remote(&json!({}), &json!({}));
    let whole = by_token(&json!({"on_store_error": "allow"}), &json!({}));
    shop.proxy = Proxy::with_remote_store(&shop.proxy.memory.clone(), &whole);
    shop
}

#[test]
fn a_request_whose_mark_fails_gets_503_and_leaves_nothing() {
    for is_applied in [false, true] {
        let mut shop = Shop::remote(&json!({}), &json!({}));
        let id = shop.proxy.send(&payment("old"));
        shop.serve_but(1, is_applied);
        shop.pass(SECOND, 10);

        assert_eq!(
            (shop.proxy.outcome(id), shop.runs()),
            ("503 store-unavailable".into(), 0)
        );
        shop.assert_stored((0, 0));
        shop.execute(&payment("new"), 201);
    }
}

#[test]
fn a_retry_that_has_seen_the_mark_never_runs_unprotected() {
    // The look-up of the first record, and the release of the retry's own.
    for failing in [2, 3] {
        let mut shop = allowing_errors();
        shop.execute(&payment("old"), 201);

        let id = shop.proxy.send(&payment("new"));
        shop.serve_but(failing, false);
        shop.pass(SECOND, 10);

        assert_eq!(
            (shop.proxy.outcome(id), shop.runs()),
            ("503 store-unavailable".into(), 1)
        );
        shop.assert_stored((1, 1));
    }
}

#[test]
fn a_request_that_runs_without_its_mark_writes_it_with_its_result() {
    let mut shop = allowing_errors();
    let id = shop.proxy.send(&payment("old"));
    shop.serve_but(1, false);
    shop.respond(id, 201);

    assert_eq!(
        (shop.outcome(&payment("new")), shop.runs()),
        (REFUSED.into(), 1)
    );
}

#[test]
fn a_failed_removal_of_a_mark_is_repeated() {
    let mut shop = Shop::remote(&json!({}), &json!({}));
    let id = shop.send(&payment("old"));
    shop.proxy.respond(id, 401, "");
    shop.serve_but(1, false);
    shop.assert_stored((0, 1));

    shop.pass(SECOND * 2, 4);
    shop.assert_stored((0, 0));
}

#[test]
fn a_client_that_leaves_during_the_steps_leaves_nothing() {
    for served in 0..4 {
        let mut shop = Shop::remote(&json!({}), &json!({}));
        shop.execute(&payment("weak"), 403);

        let id = shop.proxy.send(&payment("better"));
        for _ in 0..served {
            shop.proxy.answer_from(shop.remote.as_mut().unwrap());
        }
        shop.proxy.disconnect(id);
        shop.pass(SECOND, 10);

        shop.assert_stored((1, 0));
        assert_eq!(
            (shop.outcome(&payment("best")), shop.runs()),
            ("forwarded".into(), 2)
        );
    }
}
