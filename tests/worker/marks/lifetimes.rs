//! A mark lives as long as its record, and at most an hour longer. Quotas count it.

use std::time::Duration;

use idempotency::metrics::{Counter, Gauge};
use idempotency::store::redis::Operation;
use serde_json::json;
use simulation::proxy::carry_out;

use super::{REFUSED, Shop, payment};
use crate::SECOND;

const HOUR: Duration = Duration::from_secs(3600);

#[track_caller]
fn assert_mark_follows_record(shop: &Shop) {
    let (records, marks) = shop.expiries();
    let ([record], [mark]) = (&*records, &*marks) else {
        panic!("{records:?} {marks:?}")
    };
    assert!(
        record <= mark && *mark <= record.after(HOUR),
        "{record:?} {mark:?}"
    );
}

#[test]
fn a_usual_payment_writes_its_mark_once() {
    let mut shop = Shop::remote(&json!({}), &json!({}));
    let id = shop.proxy.send(&payment("old"));
    let mut operations = Vec::new();

    for _ in 0..2 {
        while let Some(request) = shop.proxy.next_request() {
            let store = shop.remote.as_mut().unwrap();
            let answer = carry_out(store, &request.operation, shop.proxy.memory.now());
            shop.proxy.answer(request.ticket, answer);
            operations.push(request.operation);
        }
        if shop.proxy.is_open(id) {
            shop.proxy.respond(id, 201, "paid");
        }
    }

    operations.retain(|operation| !matches!(operation, Operation::Probe(..)));
    assert!(
        matches!(
            *operations,
            [
                Operation::Claim(_),
                Operation::Mark(..),
                Operation::Write(..)
            ]
        ),
        "{operations:?}"
    );
    assert_mark_follows_record(&shop);
}

#[test]
fn a_mark_follows_the_ttl_of_each_outcome() {
    let control = json!({"control": {"header": "x-control", "max_ttl": "720h"}});
    for (rule, status, asked) in [
        (json!({}), 500, None),
        (
            json!({"record_ttl": "10m", "failed_ttl": "168h"}),
            201,
            None,
        ),
        (
            json!({"record_ttl": "10m", "failed_ttl": "168h"}),
            500,
            None,
        ),
        (
            json!({"record_ttl": "168h", "failed_ttl": "10m"}),
            500,
            None,
        ),
        (control.clone(), 201, Some("ttl=1000000")),
        (control, 201, Some("ttl=600")),
    ] {
        let mut shop = Shop::remote(&json!({}), &rule);
        let id = shop.send(&payment("old"));
        assert_mark_follows_record(&shop);

        let lines = Vec::from_iter(asked.map(|value| ("x-control", value)));
        shop.proxy.respond_with(id, status, &lines, "paid");
        shop.serve();
        assert_mark_follows_record(&shop);
    }
}

#[test]
fn a_mark_follows_a_request_that_runs_for_hours() {
    let mut shop = Shop::remote(&json!({}), &json!({}));
    let id = shop.send(&payment("old"));

    for _ in 0..9 {
        shop.pass(HOUR / 3, 60);
        assert_mark_follows_record(&shop);
    }
    shop.respond(id, 201);
    assert_mark_follows_record(&shop);
}

#[test]
fn a_new_token_is_refused_exactly_as_long_as_the_old_one_is_replayed() {
    for mut shop in Shop::each(&json!({})) {
        shop.execute(&payment("old"), 201);

        shop.pass(HOUR * 24 - SECOND, 1);
        assert_eq!(shop.outcome(&payment("new")), REFUSED);
        shop.pass(SECOND * 2, 1);
        assert_eq!(
            (shop.outcome(&payment("new")), shop.runs()),
            ("forwarded".into(), 2)
        );
    }
}

#[test]
fn the_quota_and_the_forecast_of_bytes_count_a_mark() {
    let [unmarked, marked] = ["none", "random"].map(|mark_keys| {
        let mut shop = Shop::remote(
            &json!({"max_bytes": 1 << 20}),
            &json!({"mark_keys": mark_keys}),
        );
        shop.execute(&payment("old"), 201);
        shop.pass(SECOND * 3, 3);

        let forecast = shop.proxy.count(Counter::ResponseByteSeconds);
        let gauge = shop.proxy.gauge(Gauge::ResponseBytes);
        (gauge, forecast / (24 * 3600))
    });

    assert_eq!(marked.0 - unmarked.0, 200);
    assert!(
        (200..210).contains(&(marked.1 - unmarked.1)),
        "{marked:?} {unmarked:?}"
    );
}
