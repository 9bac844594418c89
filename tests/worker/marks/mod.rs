//! Marks: a retry with a new credential doesn't run again.
//!
//! The rule's scope is `authorization`, and every request has the same UUID and body unless a test
//! says otherwise. Most cases run on the embedded store and on a remote one.

mod faults;
mod lifetimes;
mod races;
mod table;

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::record::RecordState;
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::configuration;

pub const KEY: &str = "8e03978e-40d5-43e8-bc93-6894a57f9324";
const REFUSED: &str = "424 failed";

pub fn payment(token: &str) -> Request {
    Request::post(KEY, "amount=1").and("authorization", format!("Bearer {token}"))
}

fn by_token(top: &Value, rule: &Value) -> Value {
    let mut whole = configuration(top, rule);
    if rule.get("scope").is_none() {
        whole["rules"][0]["scope"] = json!([{"authorization": true}]);
    }
    whole
}

/// A worker and its store.
struct Shop {
    proxy: Proxy,
    /// `None` for the embedded store.
    remote: Option<ReferenceStore>,
}

impl Shop {
    fn each(rule: &Value) -> [Self; 2] {
        let embedded = Self {
            proxy: Proxy::new(&Memory::default(), &by_token(&json!({}), rule)),
            remote: None,
        };
        [embedded, Self::remote(&json!({}), rule)]
    }

    /// `redis` has further settings of the store.
    fn remote(redis: &Value, rule: &Value) -> Self {
        let mut top = json!({"store": {"redis": redis}});
        top["store"]["redis"]["cluster"] = json!("link");
        let memory = Memory::default();
        memory.know_store();

        Self {
            proxy: Proxy::with_remote_store(&memory, &by_token(&top, rule)),
            remote: Some(ReferenceStore::default()),
        }
    }

    fn serve(&mut self) {
        if let Some(store) = &mut self.remote {
            self.proxy.serve_from(store);
        }
    }

    fn send(&mut self, request: &Request) -> StreamId {
        let id = self.proxy.send(request);
        self.serve();
        id
    }

    fn outcome(&mut self, request: &Request) -> String {
        let id = self.send(request);
        self.proxy.outcome(id)
    }

    /// Sends a request that must run, and lets the service answer it.
    #[track_caller]
    fn execute(&mut self, request: &Request, status: u16) {
        let id = self.send(request);
        assert_eq!(self.proxy.outcome(id), "forwarded");
        self.respond(id, status);
    }

    fn respond(&mut self, id: StreamId, status: u16) {
        self.proxy.respond(id, status, "paid");
        self.serve();
    }

    /// Advances the time in `steps` equal steps, while the store answers.
    fn pass(&mut self, time: Duration, steps: u32) {
        for _ in 0..steps {
            self.proxy.memory.pass(time / steps);
            self.proxy.worker.on_tick();
            self.proxy.pass(Duration::ZERO);
            self.serve();
        }
    }

    /// Other workers hear from the store meanwhile, so the new one suspects no outage.
    fn crash_and_outwait_lease(&mut self) {
        self.proxy.memory.pass(Duration::from_secs(70));
        self.proxy.memory.know_store();
        self.proxy = self.proxy.another();
    }

    fn runs(&self) -> usize {
        self.proxy.executions.len()
    }

    fn problem(&self, id: StreamId) -> Value {
        serde_json::from_slice(&self.proxy.received[&id].body).unwrap()
    }

    /// When the records of the remote store expire, and when its marks do.
    fn expiries(&self) -> (Vec<Timestamp>, Vec<Timestamp>) {
        let entries = self.remote.as_ref().unwrap().0.values();
        let is_mark = |state: &_| matches!(state, RecordState::<Vec<u8>>::Completed { response } if response.is_empty());
        let (marks, records): (Vec<_>, Vec<_>) = entries.partition(|entry| is_mark(&entry.state));

        [records, marks]
            .map(|entries| entries.iter().map(|entry| entry.expires).collect())
            .into()
    }

    /// Asserts how many records and marks the store has, if it is remote.
    #[track_caller]
    fn assert_stored(&self, records_and_marks: (usize, usize)) {
        if self.remote.is_some() {
            let (records, marks) = self.expiries();
            assert_eq!((records.len(), marks.len()), records_and_marks);
        }
    }
}
