//! The shipped file of webhook recipes in a real Envoy. `tests/worker/webhooks/` has all cases for
//! all senders.
//!
//! A path `/webhooks/SENDER` selects the recipe of that sender, which knows where its events have
//! their ID.

use serde_json::json;
use testkit::*;

use super::RecipeProxy;

/// Counts the clients that have left during a request.
const LEFT: &str = "http.ingress.downstream_cx_destroy_remote_active_rq";

impl RecipeProxy {
    /// Sends the deliveries in turn. Asserts that each gets 200, and that the handler has then run
    /// the given number of times for its path.
    async fn assert_runs_after_each(&self, deliveries: &[(&Request, usize)]) {
        for (at, (request, runs)) in deliveries.iter().enumerate() {
            let answer = ask(&self.envoy, Protocol::BOTH[at % 2], request).await;
            let seen = (
                answer.status,
                self.service.executions(|seen| seen.path == request.path),
            );
            assert_eq!(
                seen,
                (200, *runs),
                "delivery {at} to {}: {answer:?}",
                request.path
            );
        }
    }

    /// The client disconnects while the handler has its request, and a duplicate meanwhile gets
    /// 503. The handler then answers `status`.
    async fn leave_then_answer(&self, request: &Request, status: u16) {
        let barrier = Barrier::new();
        self.service.on(
            &request.path,
            Behaviour::first_waits_and_gets(&barrier, move || Reply::status(status)),
        );
        let pending = Client::connect(self.envoy.addr(), Protocol::Http1)
            .await
            .start(request)
            .await
            .unwrap();
        barrier.wait_arrived(1, PATIENCE).await;
        let left = self.envoy.stat(LEFT).await;
        pending.abort();
        self.envoy.wait_stat(LEFT, left + 1, PATIENCE).await;
        assert_eq!(
            ask(&self.envoy, Protocol::Http1, request).await.kind(),
            refusal(503, "in-flight")
        );
        barrier.open();
        self.envoy.settled().await;
    }
}

fn post(path: &str, media_type: &str, body: impl AsRef<[u8]>) -> Request {
    Request::post(&format!("/webhooks/{path}"))
        .header("content-type", media_type)
        .body(body)
}

/// A delivery of JSON.
fn event(path: &str, body: impl AsRef<[u8]>) -> Request {
    post(path, "application/json", body)
}

/// The scenarios share one Envoy. Each uses paths of its own.
#[tokio::test(flavor = "multi_thread")]
async fn the_shipped_recipes_lose_no_event_and_acknowledge_each_duplicate() {
    let service = FakeService::start().await;
    service.respond("/webhooks/", Reply::ok("done"));
    let proxy = RecipeProxy::start("envoy/recipes/webhooks.yaml", service).await;
    a_payment_that_failed_first_is_paid(&proxy).await;
    a_handler_that_is_slower_than_its_sender_runs_once(&proxy).await;
    an_event_runs_again_after_an_unknown_outcome(&proxy).await;
    an_event_runs_after_a_forgery_with_its_id(&proxy).await;
    the_key_is_found_in_headers_forms_and_text(&proxy).await;
    a_large_push_is_delivered_once(&proxy).await;
    each_endpoint_gets_the_event(&proxy).await;
}

/// A success after a failure of the same payment is a new event. A later date alone is not.
async fn a_payment_that_failed_first_is_paid(proxy: &RecipeProxy) {
    // Adyen writes `success` as a string. The second row checks booleans too.
    for (path, [no, yes]) in [
        ("adyen", [json!("false"), json!("true")]),
        ("adyen/2", [json!(false), json!(true)]),
    ] {
        let notice = |success, date| {
            let item = json!({"eventCode": "AUTHORISATION", "pspReference": "P1", "success": success, "eventDate": date});
            event(
                path,
                json!({"notificationItems": [{"NotificationRequestItem": item}]}).to_string(),
            )
        };
        let (failed, paid) = (
            notice(&no, "2026-01-01T10:00:00Z"),
            notice(&yes, "2026-01-01T10:01:00Z"),
        );
        proxy
            .assert_runs_after_each(&[
                (&failed, 1),
                (&paid, 2),
                (&notice(&yes, "2026-01-01T10:09:00Z"), 2),
            ])
            .await;
    }
}

async fn a_handler_that_is_slower_than_its_sender_runs_once(proxy: &RecipeProxy) {
    let slow = event("slack", r#"{"event_id":"Ev1","token":"t"}"#);
    proxy.leave_then_answer(&slow, 200).await;
    proxy
        .assert_runs_after_each(&[(&slow, 1), (&slow, 1)])
        .await;
}

async fn an_event_runs_again_after_an_unknown_outcome(proxy: &RecipeProxy) {
    let dropped = event("stripe/dropped", r#"{"id":"evt_1"}"#);

    // The handler hangs up on the first delivery, so the second runs again.
    proxy.service.on(
        &dropped.path,
        Behaviour::Sequence(vec![Reply::hang_up(), Reply::ok("done")]),
    );
    assert_eq!(
        ask(&proxy.envoy, Protocol::Http1, &dropped).await.status,
        503
    );
    proxy
        .assert_runs_after_each(&[(&dropped, 2), (&dropped, 2)])
        .await;
}

async fn an_event_runs_after_a_forgery_with_its_id(proxy: &RecipeProxy) {
    let forged = event("stripe/forged", r#"{"id":"evt_1"}"#);

    // The handler rejects a forgery with 401. The real event with that ID still runs, once.
    proxy.leave_then_answer(&forged, 401).await;
    let real = forged
        .header("stripe-signature", "t=1,v1=5257a8")
        .body(r#"{"id":"evt_1","object":"event"}"#);
    proxy
        .assert_runs_after_each(&[(&real, 2), (&real, 2)])
        .await;
}

async fn the_key_is_found_in_headers_forms_and_text(proxy: &RecipeProxy) {
    // The key is in the headers `ce-id` and `ce-source`. A comma in one of them does no harm.
    let binary = |source| {
        event("cloudevents", r#"{"id":17,"source":"web"}"#)
            .header("ce-id", "1")
            .header("ce-source", source)
    };
    let (plain, with_comma) = (binary("/orders"), binary("/orders/a,b"));
    proxy
        .assert_runs_after_each(&[(&plain, 1), (&plain, 1), (&with_comma, 2), (&with_comma, 2)])
        .await;

    // The key is a field of a form, beside a value that is not UTF-8.
    let form = post(
        "paypal-ipn",
        "application/x-www-form-urlencoded",
        "txn_id=T3&last_name=M%FCller",
    );
    proxy
        .assert_runs_after_each(&[(&form, 1), (&form, 1)])
        .await;

    // The key is in JSON that is labelled as text.
    let text = post(
        "sns",
        "text/plain; charset=UTF-8",
        r#"{"Type":"Notification","MessageId":"m1"}"#,
    );
    proxy
        .assert_runs_after_each(&[(&text, 1), (&text, 1)])
        .await;
}

async fn a_large_push_is_delivered_once(proxy: &RecipeProxy) {
    // Runs are counted by path, so the count is 2 after the second push.
    for (size, runs) in [(1_200_000, 1), (25_000_000, 2)] {
        let body = format!(r#"{{"commits":"{}"}}"#, "x".repeat(size));
        let push = event("github", &body).header("x-github-delivery", format!("push-{size}"));
        proxy
            .assert_runs_after_each(&[(&push, runs), (&push, runs)])
            .await;
        assert!(proxy.service.requests().pop().unwrap().body == body.as_bytes());
    }
}

/// The same event runs once for each host and each query.
async fn each_endpoint_gets_the_event(proxy: &RecipeProxy) {
    let to = |path| event(path, r#"{"event_id":"e1"}"#);
    let (first, other_host) = (to("square"), to("square").authority("other.test"));
    proxy
        .assert_runs_after_each(&[(&first, 1), (&other_host, 2), (&first, 2), (&other_host, 2)])
        .await;
    let other_query = to("square?shop=2");
    proxy
        .assert_runs_after_each(&[(&other_query, 1), (&other_query, 1)])
        .await;
}
