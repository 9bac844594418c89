//! `key.format: uuid7` with real clocks and stores.
//!
//! A UUIDv7 contains its creation time. A key that is older than the store's records may have run
//! already, so it gets 424 with the reason `forgotten`. A key from the future gets 400.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use testkit::cli::{Running, url};
use testkit::scratch::Scratch;
use testkit::{FakeService, PATIENCE, Redis, Request, Response, poll_until};

pub struct Payment {
    key: String,
    request: Request,
}

impl Payment {
    /// A payment whose key says that it was made at this time.
    pub fn at(time: SystemTime) -> Self {
        let millis = time.duration_since(UNIX_EPOCH).unwrap().as_millis();
        // A UUIDv7 begins with 48 bits of milliseconds.
        let (high, low) = (millis >> 16, millis & 0xffff);
        let key = format!("{high:08x}-{low:04x}-7abc-9def-0123456789ab");
        let request = Request::post("/pay").key(key.clone()).body("amount=1");
        Self { key, request }
    }

    /// Retries until the answer is neither 503 nor 409.
    pub async fn send(&self, running: &Running) -> Response {
        poll_until(PATIENCE, "a final answer", async || {
            Some(running.ask(&self.request).await)
                .filter(|answer| ![409, 503].contains(&answer.status))
        })
        .await
    }

    pub fn executions(&self, service: &FakeService) -> usize {
        service.executions_of(&self.key)
    }

    /// It gets 424 twice: first for the age of its key, and then from the record of that refusal.
    pub async fn assert_forgotten(&self, running: &Running) {
        for _ in 0..2 {
            let answer = self.send(running).await;
            assert_eq!(answer.status, 424, "{answer:?}");
            assert_eq!(answer.json()["reason"], "forgotten");
        }
    }
}

/// Starts `run` with these settings of `key`.
pub async fn start(service: &FakeService, scratch: &Scratch, store: &str, key: Value) -> Running {
    let config = json!({"rules": [{"name": "all", "scope": "shared", "key": key}]});
    let config = scratch.put("idempotency.json", &config.to_string());
    Running::start(&url(service), &["--store", store, "--config", &config]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_too_old_or_from_the_future_does_not_run() {
    const DAY: Duration = Duration::from_secs(86_400);
    let (redis, scratch) = (Redis::start().await, Scratch::new());
    let file = scratch.path().join("records.db").display().to_string();

    for store in [file, format!("redis://{}", redis.addr())] {
        let service = FakeService::start().await;
        let running = start(&service, &scratch, &store, json!({"format": "uuid7"})).await;
        let now = SystemTime::now();
        let payments = [now - DAY, now, now + DAY].map(Payment::at);
        let [old, fresh, future] = &payments;

        old.assert_forgotten(&running).await;
        assert!(fresh.send(&running).await.ran());
        assert_eq!(future.send(&running).await.status, 400);
        assert_eq!(
            payments.map(|payment| payment.executions(&service)),
            [0, 1, 0]
        );
    }
}
