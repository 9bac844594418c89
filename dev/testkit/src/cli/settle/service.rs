//! The endpoint for `settle`'s status queries. It checks each signature with a different library
//! than the command uses.

use std::sync::{Arc, Mutex};
use std::time::{Instant, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use serde_json::Value;

use super::stock::number_of;
use crate::{RawReply, RawService, Seen, eventually};

pub const SECRET: &str = "whsec_c2VjcmV0LW9mLXRoZS10ZXN0cy13aXRoLTMyLWJ5dGU=";
pub const CONTROL: &str = "x-idempotency-control";
pub const PAID: &str = r#"{"id":"secret-payment"}"#;
const PATH: &str = "/secret-path?token=secret-token";
const TIMESTAMP_TOLERANCE_SECONDS: u64 = 300;

#[derive(Clone)]
pub struct StatusQuery {
    pub number: u64,
    pub id: String,
    pub body: Value,
    pub at: Instant,
}

pub struct Service {
    service: RawService,
    questions: Arc<Mutex<Vec<StatusQuery>>>,
}

impl Service {
    /// `answer` also gets how many questions about that record came before.
    pub async fn start(
        answer: impl Fn(&StatusQuery, usize) -> RawReply + Send + Sync + 'static,
    ) -> Self {
        let questions = Arc::new(Mutex::new(Vec::<StatusQuery>::new()));
        let seen_so_far = Arc::clone(&questions);
        let service = RawService::start_with(move |seen, _| {
            let query = verified(seen);
            let mut all = seen_so_far.lock().unwrap();
            let before = all
                .iter()
                .filter(|earlier| earlier.number == query.number)
                .count();
            all.push(query.clone());
            drop(all);
            tokio::task::block_in_place(|| answer(&query, before))
        });
        Self {
            service: service.await,
            questions,
        }
    }

    pub fn url(&self) -> String {
        format!("http://{}{PATH}", self.service.addr())
    }

    /// Fails if any request was no valid question.
    pub fn questions(&self) -> Vec<StatusQuery> {
        self.service
            .requests()
            .iter()
            .for_each(|seen| drop(verified(seen)));
        self.questions.lock().unwrap().clone()
    }

    pub fn about(&self, number: u64) -> Vec<StatusQuery> {
        self.questions
            .lock()
            .unwrap()
            .iter()
            .filter(|query| query.number == number)
            .cloned()
            .collect()
    }

    pub async fn wait_asked(&self, number: u64, times: usize) {
        eventually(&format!("{times} questions about {number}"), async || {
            self.about(number).len() >= times
        })
        .await;
    }
}

pub fn with_control(
    status: u16,
    control: &str,
    headers: &[(&str, &[u8])],
    body: &[u8],
) -> RawReply {
    RawReply::whole(
        status,
        &[&[(CONTROL, control.as_bytes())], headers].concat(),
        body,
    )
}

pub fn paid() -> RawReply {
    with_control(201, "outcome=complete", &[], PAID.as_bytes())
}

pub fn noticed() -> RawReply {
    RawReply::whole(204, &[], b"")
}

/// Reads a question, and asserts that it has a valid and recent signature.
fn verified(seen: &Seen) -> StatusQuery {
    assert_eq!(
        (&*seen.method, &*seen.path, seen.header("content-type")),
        ("POST", PATH, Some("application/json"))
    );

    let [id, timestamp, signature] = ["id", "timestamp", "signature"]
        .map(|name| seen.header(&format!("webhook-{name}")).unwrap());
    let key = hmac::Key::new(
        hmac::HMAC_SHA256,
        &STANDARD.decode(&SECRET["whsec_".len()..]).unwrap(),
    );
    let signed = [format!("{id}.{timestamp}.").as_bytes(), &seen.body].concat();
    hmac::verify(
        &key,
        &signed,
        &STANDARD
            .decode(signature.strip_prefix("v1,").unwrap())
            .unwrap(),
    )
    .unwrap();

    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    assert!(now.abs_diff(timestamp.parse().unwrap()) < TIMESTAMP_TOLERANCE_SECONDS);

    let body: Value = serde_json::from_slice(&seen.body).unwrap();
    let number = number_of(body["data"]["record"].as_str().unwrap());
    StatusQuery {
        number,
        id: id.to_owned(),
        body,
        at: Instant::now(),
    }
}
