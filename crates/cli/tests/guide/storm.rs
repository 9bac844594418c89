//! Payments that time out or crash at random points all get a true answer, without an operator.
//! `PAYMENTS_SEED` repeats the choice of points.
//!
//! A gate holds each payment's first request until the client has got an error. The service's late
//! answer or `settle` then completes the record, with 201 for paid or 410 for cancelled.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, Instant};

use testkit::cli::run_in;
use testkit::{
    Barrier, PATIENCE, Request, Response, Rng, all_at_once, eventually, poll_until, refusal,
};
use tokio::time::sleep;

use super::example_shop::{ExampleShop, FINAL_WITHIN, is_final};
use super::network::Point::{self, *};

const PAYMENTS: usize = 200;
const AMOUNT: u32 = 100;
/// The instance of the service that never crashes.
const STEADY: usize = 0;
/// A crash also hits the other payments on this instance, wherever they are.
const CRASHING: usize = 1;
const STARTS_WITHIN_MS: usize = 3000;
/// Shorter stalls give late answers, and longer ones end before, during or after the question.
const MAX_STALL_MS: usize = 8000;

/// When one client starts, and what goes wrong with its payment.
#[derive(Debug)]
struct Plan {
    order: String,
    start: Duration,
    point: Point,
    crashes: bool,
    /// For how long after the client's first answer the original, or its call to the provider,
    /// stays at the point.
    stall: Duration,
}

/// What a client was told.
struct Told {
    first: Response,
    /// The final answer for the first key.
    settled: Response,
    /// The time until that answer.
    after: Duration,
    /// The answer with which the order is paid, under a new key if the first was cancelled.
    receipt: Response,
    /// How many keys the client has used.
    keys: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn payments_that_time_out_or_crash_get_a_true_final_answer_and_are_never_charged_twice() {
    let seed = std::env::var("PAYMENTS_SEED")
        .map_or(std::process::id().into(), |seed| seed.parse().unwrap());
    println!("PAYMENTS_SEED={seed}");
    let mut rng = Rng::new(seed);
    let plans: Vec<Plan> = (0..PAYMENTS).map(|number| plan(number, &mut rng)).collect();
    // The two instances are `STEADY` and `CRASHING`.
    let shop = ExampleShop::open(2).await;

    let start = Instant::now();
    let clients = all_at_once(plans.iter().map(|plan| client(&shop, plan)));
    let (told, ()) = tokio::join!(clients, on_call(&shop));
    let took = start.elapsed();

    // How many payments ended in each way, with each status.
    let mut endings = BTreeMap::<_, usize>::new();
    for (plan, told) in plans.iter().zip(&told) {
        assert!(!is_final(&told.first), "{plan:?}: {:?}", told.first);
        assert!(told.after < FINAL_WITHIN, "{plan:?}: {:?}", told.after);
        // The order has exactly one charge, the one in its receipt. So no cancelled key was
        // charged.
        assert_eq!(told.receipt.status, 201, "{plan:?}");
        shop.assert_true(&plan.order, &told.receipt);
        let way = if shop.questions(&plan.order) > 0 {
            "question"
        } else {
            "late answer"
        };
        *endings.entry((way, told.settled.status)).or_default() += 1;
        assert_eq!(shop.balancer.executions_of(&plan.order), 1, "{plan:?}");
    }
    // The additional charge is the payment that `on_call` makes.
    assert_eq!(shop.provider.total_charges(), PAYMENTS + 1);

    let (crashes, refused) = (shop.crashes(CRASHING), shop.provider.refused().len());
    let slowest = told.iter().map(|told| told.after).max().unwrap();
    println!("{took:.1?} in all, the slowest answer after {slowest:.1?}: {endings:?}");
    println!("{crashes} crashes, {refused} charges that came after their cancellation");

    // The storm must have reached a crash, and each way in which a payment can end.
    assert!(crashes > 0);
    for ending in [("late answer", 201), ("question", 201), ("question", 410)] {
        assert!(endings.contains_key(&ending), "no {ending:?}");
    }
}

fn plan(number: usize, rng: &mut Rng) -> Plan {
    let mut up_to = |millis| Duration::from_millis(rng.below(millis) as u64);
    let (start, stall) = (up_to(STARTS_WITHIN_MS), up_to(MAX_STALL_MS));
    let point = rng.pick(&[BeforeRow, BeforeCharge, AfterCharge, AfterCommit]);
    Plan {
        order: format!("order-{number}"),
        start,
        point,
        crashes: rng.one_in(4),
        stall,
    }
}

/// Pays as the plan says, and retries until the order is paid.
async fn client(shop: &ExampleShop, plan: &Plan) -> Told {
    sleep(plan.start).await;
    let order = plan.order.as_str();
    let request = shop
        .payment(order, AMOUNT, if plan.crashes { CRASHING } else { STEADY })
        .await;

    let (gate, start) = (shop.gates.close(order, plan.point), Instant::now());
    let first = first_attempt(shop, &request, &gate, plan.crashes).await;

    let stall = async {
        sleep(plan.stall).await;
        gate.open();
    };
    let retries = async {
        let settled = shop.final_answer(&request).await;
        let (after, mut receipt, mut keys) = (start.elapsed(), settled.clone(), 1);
        shop.assert_true(order, &settled);
        // The original may still be at its gate.
        shop.gates.remove(order);

        // Status 410 says that the payment was cancelled, so the client pays under a new key.
        while receipt.status == 410 {
            keys += 1;
            let again = shop
                .payment(order, AMOUNT, STEADY)
                .await
                .without("idempotency-key");
            receipt = shop
                .final_answer(&again.key(format!("{order}-{keys}")))
                .await;
        }
        Told {
            first,
            settled,
            after,
            receipt,
            keys,
        }
    };

    let (told, ()) = tokio::join!(retries, stall);
    if !plan.crashes {
        // Each key's request must have ended before the test counts charges, or it could miss one.
        eventually("the original has ended", async || {
            shop.gates.passed(order, AfterCommit) == told.keys
        })
        .await;
    }
    told
}

/// Sends the original. If `crashes`, its instance is killed once it has reached the gate.
async fn first_attempt(
    shop: &ExampleShop,
    request: &Request,
    gate: &Barrier,
    crashes: bool,
) -> Response {
    let mut answer = pin!(shop.running.ask(request));
    tokio::select! {
        answer = &mut answer => answer,
        () = gate.wait_arrived(1, PATIENCE), if crashes => tokio::join!(answer, shop.crash(CRASHING)).0,
    }
}

/// Somebody who knows only an order number finds its record while it is open, and changes nothing.
async fn on_call(shop: &ExampleShop) {
    let order = "A-1042";
    let request = shop
        .payment(order, AMOUNT, STEADY)
        .await
        .without("idempotency-key")
        .key("known-to-nobody");

    // The card is charged, but the answer and the question are held, so the record stays failed.
    let [_original, question] =
        [AfterCharge, BeforeQuestion].map(|point| shop.gates.close(order, point));
    let failed = async || {
        sleep(Duration::from_millis(100)).await;
        Some(shop.running.ask(&request).await)
            .filter(|answer| answer.kind() == refusal(424, "failed"))
    };
    let refused = poll_until(PATIENCE, "the record has failed", failed)
        .await
        .json();

    let folder = shop.folder.path().to_owned();
    let search =
        tokio::task::spawn_blocking(move || run_in(&folder, &["list", "--find", order, "--json"]));
    let found = search.await.unwrap().expect(0, order).lines();
    let [record] = found.as_slice() else {
        panic!("{found:?}")
    };

    assert_eq!(record["state"], "failed");
    assert_eq!(
        record["labels"],
        serde_json::json!({"key": "known-to-nobody", "caller": "alice", "order": order})
    );
    assert_eq!(
        record["request_id"].as_str(),
        Some(refused["request_id"].as_str().unwrap())
    );

    // The question settles it without the person's help.
    question.open();
    shop.assert_true(order, &shop.final_answer(&request).await);
}
