//! `make run-redis`: two Envoys on one Redis. One Envoy is killed while its request runs, and Redis
//! is stopped.

use std::time::Duration;

use testkit::{Envoy, PATIENCE, Redis};

use crate::proxy::Proxy;
use crate::story::Expected::{Executed, Refused, Replayed};
use crate::story::{Story, pay};

/// The lease in the demo's copy of the configuration.
pub const LOCK_TTL: Duration = Duration::from_secs(3);
const DUPLICATES: usize = 40;
const UNAVAILABLE: (u16, &str) = (503, "store-unavailable");
const A: usize = 0;
const B: usize = 1;

pub async fn tell(story: &mut Story, envoy_a: &mut Envoy, redis: &mut Redis) {
    let order = pay("/payments", "order-1", 1200);
    story.page.chapter("The first request reaches the service");
    let first = story.play(A, &order, Executed(201), 1).await;
    story
        .page
        .chapter("Its retry through the other Envoy gets the same response");
    story.play(B, &order, Replayed(&first), 1).await;
    story
        .page
        .chapter("The same key with another body is refused there, too");
    story
        .play(
            B,
            &pay("/payments", "order-1", 9900),
            Refused(422, "mismatch", None),
            1,
        )
        .await;
    story.page.chapter(&format!(
        "{DUPLICATES} concurrent duplicates, half through each Envoy: one is executed"
    ));
    story
        .play_duplicates(&pay("/payments", "order-2", 200), DUPLICATES)
        .await;
    kill_an_envoy(story, envoy_a, redis).await;

    story
        .page
        .chapter("Redis is stopped: requests that can't be protected are not forwarded");
    redis.kill();
    let later = pay("/payments", "order-4", 400);
    for via in [A, B] {
        story
            .play(via, &later, Refused(UNAVAILABLE.0, UNAVAILABLE.1, None), 0)
            .await;
    }
    story.page.chapter(
        "Redis is started again: the refused request runs, and the stored responses are still there",
    );
    redis.restart().await;
    let paid = story.play_after(B, &later, UNAVAILABLE, 1).await;
    story.play(A, &later, Replayed(&paid), 1).await;
    story.play(A, &order, Replayed(&first), 1).await;
}

async fn kill_an_envoy(story: &mut Story, envoy_a: &mut Envoy, redis: &Redis) {
    story.page.chapter(
        "Envoy A is killed during a request: Envoy B waits for the end of the lease, and does not charge again",
    );
    let slow = pay("/payments/slow?ms=1500", "order-3", 300);
    let before = redis.ask(&["KEYS", "idem:[0-9a-f]*"]).await;
    story.show_request(A, &slow);
    let pending = story.envoys[A].begin(&slow).await;
    story
        .service
        .fake_service()
        .wait_executions_of("order-3", 1, PATIENCE)
        .await;
    envoy_a.kill9();
    drop(pending);
    story
        .page
        .event("SIGKILL for Envoy A; the service had charged the card, and its response was lost");
    story.count(&slow, 1, Vec::new());
    let keys = redis.ask(&["KEYS", "idem:[0-9a-f]*"]).await;
    let record = keys
        .lines()
        .find(|key| !before.contains(key))
        .expect("the record of the claim");
    show_record(story, redis, record);

    let abandoned = || Refused(424, "abandoned", Some("abandoned"));
    story.play(B, &slow, abandoned(), 1).await;
    story
        .page
        .event("Envoy A is started again; it knows only what Redis holds");
    envoy_a.restart().await;
    story.envoys[A] = Proxy::from(&*envoy_a);
    story.play(A, &slow, abandoned(), 1).await;
}

/// Shows the fields of a record, and that neither the key nor the caller is in it.
fn show_record(story: &mut Story, redis: &Redis, record: &str) {
    println!("    record {record}");
    let mut fields = Vec::new();
    for (name, value) in redis.blocking().fields(record) {
        let value = match name.as_str() {
            "response" => format!("({} bytes)", value.len()),
            _ => String::from_utf8_lossy(&value).into_owned(),
        };
        println!("             {name:<19} {value}");
        fields.push((name, value));
    }
    let is = |name: &str, wanted: &str| {
        fields
            .iter()
            .any(|field| field.0 == name && field.1 == wanted)
    };
    let shows_caller = fields
        .iter()
        .any(|(_, value)| value.contains("order-") || value.contains("alice"));
    let met = is("state", "in_flight") && is("attempt", "1") && !shows_caller;
    let difference =
        (!met).then(|| "expected in_flight, attempt 1, without key and caller".to_owned());
    story.page.verdict(
        "it holds neither the key nor the caller",
        difference.as_slice(),
    );
}
