//! `make demo`: one Envoy, and each situation that the filter handles.

use testkit::{PATIENCE, Response};

use crate::running::Envoys;
use crate::settle;
use crate::story::Expected::{Executed, Refused, Replayed};
use crate::story::{Story, pay};

const DUPLICATES: usize = 50;

pub async fn tell(story: &mut Story, envoys: &mut Envoys) {
    let order = pay("/payments", "order-1", 1200);
    story.page.chapter("The first request reaches the service");
    let first = story.play(&order, Executed(201), 1).await;
    story
        .page
        .chapter("A retry gets the same response, and the service does not run");
    story.play(&order, Replayed(&first), 1).await;
    // The native module has its records in memory.
    if let Envoys::OfTheCommand(command) = envoys {
        story
            .page
            .chapter("The records are in a file, so a crash doesn't change that");
        command.crash().await;
        story
            .page
            .event("`idempotency run` was killed with SIGKILL, and started again");
        story.play(&order, Replayed(&first), 1).await;
    }

    story
        .page
        .chapter("The same key with another body is refused");
    story
        .play(
            &pay("/payments", "order-1", 9900),
            Refused(422, "mismatch", None),
            1,
        )
        .await;
    story.page.chapter("A request without a key is refused");
    let keyless = order.clone().without("idempotency-key");
    story
        .play(&keyless, Refused(400, "missing-key", None), 0)
        .await;
    story
        .page
        .chapter("The same key from another caller is another payment");
    let bobs = story
        .play(&order.clone().account("bob"), Executed(201), 1)
        .await;
    if bobs.body == first.body {
        story.page.verdict(
            "whose payment is it?",
            &["bob got alice's response".to_owned()],
        );
    }

    let workers = story.envoy.workers().await;
    story.page.chapter(&format!(
        "{DUPLICATES} concurrent duplicates on {workers} workers: one is executed"
    ));
    let order = pay("/payments", "order-2", 200);
    let executed = story.play_duplicates(&order, DUPLICATES).await;
    story.play(&order, Replayed(&executed), 1).await;

    story
        .page
        .chapter("503 means \"not processed\": the retry runs again, and its success is stored");
    let flaky = pay("/payments/flaky", "order-3", 300);
    story.play(&flaky, Executed(503), 1).await;
    let second = story.play(&flaky, Executed(201), 2).await;
    story.play(&flaky, Replayed(&second), 2).await;

    story
        .page
        .chapter("A handler charges the card and then fails: the retry must not charge again");
    let failing = pay("/payments/charge-then-fail", "order-4", 400);
    story.play(&failing, Executed(500), 1).await;
    story
        .play(&failing, Refused(424, "failed", Some("status")), 1)
        .await;

    story.page.chapter(
        "A handler that rolls back fails under a rule with on_failure: release: the retry runs again",
    );
    let atomic = pay("/atomic/payments", "order-5", 500);
    story.play(&atomic, Executed(500), 1).await;
    story.play(&atomic, Executed(201), 2).await;

    clients_that_disconnect(story).await;
    if let Envoys::OfTheCommand(command) = envoys {
        settle::tell(story, command).await;
    }
}

async fn clients_that_disconnect(story: &mut Story) {
    story.page.chapter(
        "A client disconnects during the request: the service finishes, and the retry gets its response",
    );
    leave_and_retry(story, "order-6", 600).await;

    story.page.chapter(
        "The same under a rule with execution: inline: the outcome is unknown, so there is no second run",
    );
    let slow = pay("/streams/payments/slow?ms=10000", "order-7", 700);
    disconnect(story, &slow, "order-7").await;
    story.decided(&slow).await;
    story
        .play(&slow, Refused(424, "failed", Some("client_gone")), 1)
        .await;
}

/// Disconnects during a detached payment, whose retry then gets the response.
pub async fn leave_and_retry(story: &mut Story, key: &str, amount: u32) {
    let order = pay("/payments", key, amount);
    story.service.hold();
    disconnect(story, &order, key).await;
    story.service.let_go();
    let replay = story.decided(&order).await;
    story
        .play(
            &order,
            Replayed(&Response {
                status: 201,
                ..replay
            }),
            1,
        )
        .await;
}

/// Sends a request, and disconnects once it is executed.
async fn disconnect(story: &mut Story, request: &testkit::Request, key: &str) {
    story.page.request(request, 1);
    let pending = story.envoy.begin(request).await;
    story
        .service
        .fake_service()
        .wait_executions_of(key, 1, PATIENCE)
        .await;
    pending.abort();
    story
        .page
        .event("the client disconnected after the service had charged the card");
    story.count(request, 1, Vec::new());
}
