//! Forces each order of a payment, its charge, a crash and `settle`'s status query.
//!
//! The original request writes a pending row, has the provider charge the card, and commits the
//! row. A gate holds it until its record has failed. On the status query, the service cancels a
//! pending charge, and answers 201 for paid, 402 for declined, or 410 for cancelled.

use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use serde_json::json;
use testkit::{
    Barrier, PATIENCE, Protocol, Request, Response, eventually, poll_until, refusal, send_once,
};

use super::example_shop::{ExampleShop, SECRET, is_final};
use super::network::Point::{self, *};
use super::provider::TOO_MUCH;

/// The instance that never crashes. Each crash has one of its own.
const STEADY: usize = 0;

/// An amount that the provider accepts.
const AMOUNT: u32 = 100;

// The statuses of the service's final answers.
const PAID: u16 = 201;
const DECLINED: u16 = 402;
const CANCELLED: u16 = 410;

/// The scenarios share one shop and run at the same time, each with an order of its own.
#[tokio::test(flavor = "multi_thread")]
async fn whenever_the_original_commits_or_crashes_the_client_is_told_what_the_provider_did() {
    // The steady instance, and the instances 1 to 3 for the three crashes.
    let shop = ExampleShop::open(4).await;
    tokio::join!(
        commits_before_the_question(&shop),
        commits_during_the_question(&shop),
        races_with_the_question(&shop),
        charged_before_the_question_and_commits_after_it(&shop),
        is_about_to_charge_during_the_question(&shop),
        arrives_after_the_question(&shop),
        crashes_just_before_the_charge(&shop, 1),
        crashes_just_after_the_charge(&shop, 2),
        crashes_while_its_charge_is_on_the_way(&shop, 3),
        stays_open_until_the_provider_is_sure(&shop),
        is_declined(&shop),
        has_a_key_in_quotes(&shop),
        is_closed_only_by_a_signed_and_recent_question_of_its_rule(&shop),
    );
}

async fn commits_before_the_question(shop: &ExampleShop) {
    let payment = Stopped::at(shop, "commits-before", AfterCommit).await;
    payment.settles_as(PAID).await;
}

/// The question finds a pending row, but the charge is made before the cancellation arrives.
async fn commits_during_the_question(shop: &ExampleShop) {
    let payment = Stopped::at(shop, "commits-during", BeforeCharge).await;
    let cancel = payment.gate(BeforeCancel);
    payment.question.open();
    reached(&cancel).await;
    let charges = payment.finish_original().await;
    assert_eq!(charges, 1);
    cancel.open();
    payment.settles_as(PAID).await;
}

/// The original and the question run at the same time. The payment may be paid or cancelled, so
/// the test only checks that the answer agrees with the provider's charges.
async fn races_with_the_question(shop: &ExampleShop) {
    let payment = Stopped::at(shop, "races", BeforeRow).await;
    reached(&payment.question).await;
    payment.question.open();
    payment.finish_original().await;
    payment.settles().await;
}

async fn charged_before_the_question_and_commits_after_it(shop: &ExampleShop) {
    let payment = Stopped::at(shop, "commits-after", AfterCharge).await;
    payment.settles_as(PAID).await;
    let charges = payment.finish_original().await;
    assert_eq!(charges, 1);
}

async fn is_about_to_charge_during_the_question(shop: &ExampleShop) {
    let payment = Stopped::at(shop, "charges-after", BeforeCharge).await;
    payment.settles_as(CANCELLED).await;
    let charges = payment.finish_original().await;
    assert_eq!(charges, 0);
    assert!(shop.provider.refused().contains(&payment.order));
}

/// The service has closed the key, so the late original never calls the provider.
async fn arrives_after_the_question(shop: &ExampleShop) {
    let payment = Stopped::at(shop, "arrives-after", BeforeRow).await;
    payment.settles_as(CANCELLED).await;
    let charges = payment.finish_original().await;
    assert_eq!(charges, 0);
    assert_eq!(shop.gates.passed(&payment.order, BeforeCharge), 0);
}

async fn crashes_just_before_the_charge(shop: &ExampleShop, instance: usize) {
    let payment = Stopped::by_a_crash(shop, "crashes-before", BeforeCharge, instance).await;
    payment.settles_as(CANCELLED).await;
}

async fn crashes_just_after_the_charge(shop: &ExampleShop, instance: usize) {
    let payment = Stopped::by_a_crash(shop, "crashes-after", AfterCharge, instance).await;
    payment.settles_as(PAID).await;
}

async fn crashes_while_its_charge_is_on_the_way(shop: &ExampleShop, instance: usize) {
    let payment = Stopped::by_a_crash(shop, "crashes-during", BeforeCharge, instance).await;
    let answer = payment.settles_as(CANCELLED).await;

    // The charge of the crashed instance now reaches the provider.
    payment.original.open();
    eventually("the charge is refused", async || {
        shop.provider.refused().contains(&payment.order)
    })
    .await;
    shop.assert_true(&payment.order, &answer);
}

async fn stays_open_until_the_provider_is_sure(shop: &ExampleShop) {
    let payment = Stopped::at(shop, "undecided", BeforeCharge).await;
    shop.provider.set_undecided(&payment.order, true);
    payment.question.open();
    // The second question shows that the first has been answered.
    eventually("it is asked again", async || {
        shop.gates.passed(&payment.order, BeforeCancel) >= 2
    })
    .await;
    // The provider said "processing", so the record is still failed.
    assert_eq!(
        shop.running.ask(&payment.request).await.kind(),
        refusal(424, "failed")
    );
    let charges = payment.finish_original().await;
    assert_eq!(charges, 1);
    payment.settles_as(PAID).await;
}

async fn is_declined(shop: &ExampleShop) {
    let request = shop.payment("declined", TOO_MUCH, STEADY).await;
    Stopped::with(shop, "declined", request, AfterCharge, None)
        .await
        .settles_as(DECLINED)
        .await;
}

/// The question names the key without its quotes, so the service must store it without them too.
async fn has_a_key_in_quotes(shop: &ExampleShop) {
    let request = shop
        .payment("quoted", AMOUNT, STEADY)
        .await
        .without("idempotency-key")
        .key("\"quoted\"");
    Stopped::with(shop, "quoted", request, AfterCharge, None)
        .await
        .settles_as(PAID)
        .await;
}

async fn is_closed_only_by_a_signed_and_recent_question_of_its_rule(shop: &ExampleShop) {
    let ask = async |request| {
        send_once(shop.addr_of(STEADY), Protocol::Http1, &request)
            .await
            .unwrap()
    };
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let good = |key| question(key, "payments", now, SECRET);

    // Each of these questions is refused, and leaves the key "open" usable.
    for (request, status) in [
        // It has no signature.
        (good("open").without("webhook-signature"), 401),
        // It has another body's signature.
        (good("other").body(good("open").body), 401),
        (question("open", "payments", now, b"another secret"), 401),
        // It is ten minutes old, or ten minutes ahead.
        (question("open", "payments", now - 600, SECRET), 401),
        (question("open", "payments", now + 600, SECRET), 401),
        // It is about another rule.
        (question("open", "refunds", now, SECRET), 404),
    ] {
        let answer = ask(request).await;
        assert_eq!(
            (answer.status, answer.header("x-idempotency-control")),
            (status, None)
        );
    }

    // Only this valid question closes its key.
    let answer = ask(good("closed")).await;
    assert_eq!(
        (answer.status, answer.header("x-idempotency-control")),
        (CANCELLED, Some("outcome=complete"))
    );

    // So a payment with the key "open" still runs, and one with "closed" is cancelled.
    for (order, status) in [("open", PAID), ("closed", CANCELLED)] {
        let answer = ask(shop.payment(order, AMOUNT, STEADY).await).await;
        assert_eq!(answer.status, status);
        shop.assert_true(order, &answer);
    }
}

/// A question about a key of alice, signed as `settle` signs it.
fn question(key: &str, rule: &str, timestamp: u64, secret: &[u8]) -> Request {
    let body = json!({"data": {"rule": rule, "labels": {"key": key, "caller": "alice"}}});
    let signed = format!("id.{timestamp}.{body}");
    let signature = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, secret),
        signed.as_bytes(),
    );
    Request::post("/settle")
        .header("webhook-id", "id")
        .header("webhook-timestamp", timestamp.to_string())
        .header(
            "webhook-signature",
            format!("v1,{}", STANDARD.encode(signature)),
        )
        .json(&body)
}

/// A payment whose retry gets 424, while its original and its question wait at their gates.
struct Stopped<'a> {
    shop: &'a ExampleShop,
    order: String,
    request: Request,
    original: Barrier,
    question: Barrier,
}

impl<'a> Stopped<'a> {
    /// The original stops at `point`, until the filter's time for it is over.
    async fn at(shop: &'a ExampleShop, order: &str, point: Point) -> Self {
        Self::with(
            shop,
            order,
            shop.payment(order, AMOUNT, STEADY).await,
            point,
            None,
        )
        .await
    }

    /// The original stops at `point`, and its instance crashes.
    async fn by_a_crash(shop: &'a ExampleShop, order: &str, point: Point, instance: usize) -> Self {
        Self::with(
            shop,
            order,
            shop.payment(order, AMOUNT, instance).await,
            point,
            Some(instance),
        )
        .await
    }

    /// Sends the request, crashes the instance `crash` if there is one, and waits for the 424.
    async fn with(
        shop: &'a ExampleShop,
        order: &str,
        request: Request,
        point: Point,
        crash: Option<usize>,
    ) -> Self {
        let [original, question] =
            [point, BeforeQuestion].map(|point| shop.gates.close(order, point));
        let (first, ()) = tokio::join!(shop.running.ask(&request), async {
            reached(&original).await;
            if let Some(instance) = crash {
                shop.crash(instance).await;
            }
        });
        assert!(!is_final(&first), "{order}: {first:?}");
        let decided =
            async || Some(shop.running.ask(&request).await).filter(|retry| retry.status != 409);
        let retry = poll_until(PATIENCE, "the record has failed", decided).await;
        assert_eq!(retry.kind(), refusal(424, "failed"), "{order}");
        Self {
            shop,
            order: order.to_owned(),
            request,
            original,
            question,
        }
    }

    /// Closes a further gate for this order.
    fn gate(&self, point: Point) -> Barrier {
        self.shop.gates.close(&self.order, point)
    }

    /// Lets the original run to its end, and returns how often the order has been charged then.
    async fn finish_original(&self) -> usize {
        self.original.open();
        eventually("the original has ended", async || {
            self.shop.gates.passed(&self.order, AfterCommit) == 1
        })
        .await;
        self.shop.provider.charges(&self.order).len()
    }

    /// Lets the question pass. The client must get a true answer as a replay, after one execution.
    async fn settles(&self) -> Response {
        self.question.open();
        let answer = self.shop.final_answer(&self.request).await;
        assert!(answer.is_replay(), "{}: {answer:?}", self.order);
        self.shop.assert_true(&self.order, &answer);
        assert_eq!(
            self.shop
                .balancer
                .executions_of(self.request.value("idempotency-key").unwrap()),
            1
        );
        answer
    }

    async fn settles_as(&self, status: u16) -> Response {
        let answer = self.settles().await;
        assert_eq!(answer.status, status, "{}", self.order);
        answer
    }
}

async fn reached(gate: &Barrier) {
    gate.wait_arrived(1, PATIENCE).await;
}
