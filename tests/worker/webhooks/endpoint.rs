//! A webhook's handler behind one recipe, and a sender's retries against it.
//!
//! An [`Endpoint`] has a simulated Envoy worker with its store, and plays both the sender and the
//! handler.

use std::path::Path;
use std::time::Duration;

use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};

use super::senders::{SENDERS, Sender};
use crate::SECOND;
use crate::detached::{ATTEMPTS, DETAILS};
use crate::redis::Redis;

pub const RECIPES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/crates/envoy/templates/recipes"
);

/// What becomes of a delivery that reaches the handler.
#[derive(Debug, Clone, Copy)]
pub enum Handling {
    Answers(u16),
    /// It never answers.
    OutlastsTheSender,
    /// It answers 200 a second after the sender has given up.
    AnswersLate,
    DropsTheConnection,
    /// Envoy's route times out, and answers 504.
    OutlastsTheRoute,
    EnvoyCrashes,
}

#[derive(Debug, Clone, Copy)]
pub enum Store {
    /// The embedded store.
    SharedData,
    Redis,
}

pub const STORES: [Store; 2] = [Store::SharedData, Store::Redis];

pub fn each_sender_and_store() -> impl Iterator<Item = (Sender, Store)> {
    SENDERS
        .into_iter()
        .flat_map(|sender| STORES.map(|store| (sender, store)))
}

pub struct Endpoint {
    redis: Option<Redis>,
    pub proxy: Proxy,
    pub sender: Sender,
    /// How often the handler was called.
    pub runs: usize,
}

impl Endpoint {
    pub fn for_sender(sender: Sender, store: Store) -> Self {
        Self::with(sender, store, &json!({}))
    }

    /// `settings` replace those of the recipe.
    pub fn with(sender: Sender, store: Store, settings: &Value) -> Self {
        let recipe =
            std::fs::read_to_string(Path::new(RECIPES).join(format!("{}.yaml", sender.recipe)));
        let mut rules: Value = serde_saphyr::from_str(&recipe.unwrap()).unwrap();
        rules[0]
            .as_object_mut()
            .unwrap()
            .extend(settings.as_object().unwrap().clone());
        // A test that fails shows its sender in the last of these lines.
        println!("{store:?}, {sender:?}");
        let (store, redis) = match store {
            Store::SharedData => (json!({"shared_data": {"max_records": 1024}}), None),
            Store::Redis => (
                json!({"redis": {"cluster": "redis-link"}}),
                Some(Redis::default()),
            ),
        };
        let configuration = json!({"store": store, "execute_cluster": "execute", "rules": rules});
        Self {
            proxy: Proxy::new(&Memory::default(), &configuration),
            redis,
            sender,
            runs: 0,
        }
    }

    /// Lets the store answer what the filter has asked.
    fn serve(&mut self) {
        if let Some(redis) = &mut self.redis {
            redis.serve(&mut self.proxy);
        }
    }

    /// Advances the clock, while the store keeps answering.
    pub fn pass(&mut self, time: Duration) {
        self.serve();
        match &mut self.redis {
            Some(redis) => redis.pass(&mut self.proxy, time),
            None => self.proxy.pass(time),
        }
    }

    pub fn respond(&mut self, id: StreamId, status: u16, body: impl AsRef<[u8]>) {
        self.respond_with(id, status, &[], body);
    }

    /// The handler answers the request `id`, whether that runs inline or detached.
    pub fn respond_with(
        &mut self,
        id: StreamId,
        status: u16,
        lines: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) {
        if self.proxy.executions.contains(&id) {
            self.proxy.respond_with(id, status, lines, body);
        } else {
            self.end_execution(status, "via_upstream", lines, body);
        }
        self.serve();
    }

    /// Answers the detached execution as the execution listener does.
    fn end_execution(
        &mut self,
        status: u16,
        details: &str,
        lines: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) {
        let status = status.to_string();
        let report = [
            (":status", status.as_str()),
            (DETAILS, details),
            (ATTEMPTS, "1"),
        ];
        self.proxy.answer_callout(&[&report, lines].concat(), body);
    }

    /// Envoy answers in the handler's place.
    fn lose(&mut self, id: StreamId, status: u16, details: &str) {
        if self.proxy.executions.contains(&id) {
            self.proxy.respond_as(id, (details, Some(1)), status);
        } else {
            self.end_execution(status, details, &[], "");
        }
    }

    /// Grows by one when the handler gets a request, inline or detached. Only the end of a detached
    /// one lowers it.
    fn sent(&mut self) -> usize {
        self.proxy.executions.len() + self.proxy.host().callouts.len()
    }

    pub fn set_store_down(&mut self, is_down: bool) {
        match &mut self.redis {
            Some(redis) => redis.is_down = is_down,
            None if is_down => self.proxy.shared_data().die_at(0),
            None => self.proxy.shared_data().reset(),
        }
    }

    /// Sends a request, and leaves it with the handler if it gets there.
    pub fn begin(&mut self, request: &Request) -> StreamId {
        let (before, id) = (self.sent(), self.proxy.send(request));
        self.serve();
        self.runs += self.sent() - before;
        id
    }

    /// One delivery. Returns the status that the sender gets within its time-out.
    pub fn attempt(&mut self, request: &Request, handling: Handling) -> Option<u16> {
        let (before, id) = (self.sent(), self.proxy.send(request));
        self.serve();

        // The delivery may have to wait, for example behind a duplicate.
        let deadline = self.proxy.memory.now().after(self.sender.timeout);
        while self.proxy.outcome(id) == "held"
            && self.sent() == before
            && self.proxy.memory.now() < deadline
        {
            self.pass(SECOND);
        }

        if self.sent() > before {
            self.runs += 1;
            self.handle(id, handling);
            self.serve();
        }
        self.proxy.received.get(&id).map(|response| response.status)
    }

    /// A delivery that the handler accepts.
    pub fn send(&mut self, request: &Request) -> Option<u16> {
        self.attempt(request, Handling::Answers(200))
    }

    /// Delivers an event until the sender has a 2xx or gives up, and returns whether it has one.
    /// The handler accepts the event once `troubles` are used up.
    pub fn deliver(&mut self, event: &str, troubles: &[Handling]) -> bool {
        let (start, runs) = (self.proxy.memory.now(), self.runs);
        // The first delivery is due at once, and each retry at its time in the sender's schedule.
        for (attempt, due) in [0].iter().chain(self.sender.retries).enumerate() {
            let due = start.after(Duration::from_secs(*due)).as_millis();
            self.idle(Duration::from_millis(
                due.saturating_sub(self.proxy.memory.now().as_millis()),
            ));
            // Only a delivery that reaches the handler uses up a trouble.
            let handling = troubles
                .get(self.runs - runs)
                .copied()
                .unwrap_or(Handling::Answers(200));
            match self.attempt(&self.sender.delivery(event, attempt), handling) {
                Some(200..300) => return true,
                Some(status) if !(self.sender.is_retried)(status) => return false,
                Some(_) | None => {}
            }
        }
        false
    }

    /// Lets time pass while no request is open, without a tick for each second of it.
    pub fn idle(&mut self, time: Duration) {
        self.serve();
        // A worker takes a time without its probes for an outage of Redis, so the last seconds have
        // them.
        let with_probes = time.min(5 * SECOND);
        self.proxy.memory.pass(time.saturating_sub(with_probes));
        self.proxy.pass(Duration::ZERO);
        self.pass(with_probes);
    }

    /// Plays what `handling` says for a delivery that has reached the handler.
    fn handle(&mut self, id: StreamId, handling: Handling) {
        match handling {
            Handling::Answers(status) => self.respond(id, status, "done"),
            Handling::AnswersLate => {
                self.handle(id, Handling::OutlastsTheSender);
                self.pass(SECOND);
                // An inline request has ended with its sender's connection.
                if !self.proxy.executions.contains(&id) {
                    self.respond(id, 200, "done");
                }
            }
            Handling::OutlastsTheSender => {
                self.pass(self.sender.timeout);
                self.proxy.disconnect(id);
            }
            Handling::DropsTheConnection => {
                self.lose(
                    id,
                    503,
                    "upstream_reset_before_response_started{connection_termination}",
                );
            }
            Handling::OutlastsTheRoute => self.lose(id, 504, "response_timeout"),
            Handling::EnvoyCrashes => self.proxy = self.proxy.another(),
        }
    }
}
