//! The end of `make demo`: a late answer, and a 424 that says which payment it is and ends without
//! a person.

use serde_json::json;
use testkit::{PATIENCE, Request, Response, poll_until};

use crate::command::Started;
use crate::story::Expected::{Executed, Refused, Replayed};
use crate::story::{Story, pay};

const ORDER: &str = "A-1042";

pub async fn tell(story: &mut Story, command: &Started) {
    story.page.chapter(
        "A handler needs longer than respond_timeout: it goes on, and the retry gets its response",
    );
    let slow = pay("/settled/payments", "order-8", 800);
    story.service.hold();
    story.play(&slow, Refused(504, "in-flight", None), 1).await;
    story.service.let_go();
    let late = story.decided(&slow).await;
    story
        .play(
            &slow,
            Replayed(&Response {
                status: 201,
                ..late
            }),
            1,
        )
        .await;

    story
        .page
        .chapter("Under a rule with labels, the record of a 424 is found by its order number");
    let failing = Request::post("/settled/payments/charge-then-fail").key("order-9");
    let failing = failing.json(&json!({"order": ORDER, "amount": 900}));
    story.service.hold();
    story.play(&failing, Executed(500), 1).await;
    story.decided(&failing).await;
    story
        .play(&failing, Refused(424, "failed", Some("status")), 1)
        .await;
    search(story, command);

    story.page.chapter(
        "`run --settle` asks the service what became of it, and the retry gets the answer",
    );
    story.service.let_go();
    let is_settled = async || (story.envoy.ask(&failing).await.status != 424).then_some(());
    poll_until(PATIENCE, "the record is settled", is_settled).await;
    story
        .page
        .event("the service found the charge in its ledger, and answered with outcome=complete");
    let body = story.service.latest_payment().to_string().into_bytes();
    story
        .play(
            &failing,
            Replayed(&Response {
                status: 201,
                body,
                ..Response::default()
            }),
            1,
        )
        .await;
}

fn search(story: &mut Story, command: &Started) {
    let listed = command.list(&["--find", ORDER]);
    story
        .page
        .command(&format!("idempotency list --find {ORDER}"), &listed);
    let missing = ["order-9", "alice", "charged the card"]
        .into_iter()
        .filter(|label| !listed.contains(label));
    let differences: Vec<_> = missing.map(|label| format!("expected {label:?}")).collect();
    story.page.verdict(
        "the record has the key, the caller and the service's error",
        &differences,
    );
}
