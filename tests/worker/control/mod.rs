//! The fixture for the tests in which the service says what becomes of its record. It does so in
//! the response header that `control` names, or in the one that `not_processed` names.
//!
//! Every request is the same payment, with the key `k`.

mod hidden;
mod lifetimes;
mod marks;
mod outcomes;
mod passed_on;
mod undelivered;

use std::time::Duration;

use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};

use crate::configuration;
use crate::redis::Redis;

const CONTROL: &str = "x-idempotency-control";
const EXECUTIONS: [&str; 3] = ["inline", "detached", "detached_direct"];

fn redis() -> Value {
    json!({"redis": {"cluster": "redis-link"}})
}

/// A worker with its store, and a service that counts how often it ran.
struct Setup {
    proxy: Proxy,
    /// Unused with the embedded store.
    redis: Redis,
    /// How many detached executions the service has answered.
    answered: usize,
    /// Describes the configuration in the message of a failed assertion.
    name: String,
}

impl Setup {
    /// `top` and `rule` add settings to the whole configuration and to its one rule. The rule has
    /// the control header [`CONTROL`] unless it says otherwise.
    fn new(mut top: Value, execution: &str, rule: &Value) -> Self {
        let name = format!("{top} {execution} {rule}");
        top["execute_cluster"] = json!("execute");
        top["defaults"] = json!({"control": {"header": CONTROL}});
        let mut whole = configuration(&top, rule);
        if execution != "inline" {
            whole["rules"][0]["execution"] = json!(execution);
            whole["rules"][0]["execute_timeout"] = json!("10s");
        }
        Self {
            proxy: Proxy::new(&Memory::default(), &whole),
            redis: Redis::default(),
            answered: 0,
            name,
        }
    }

    fn inline(rule: &Value) -> Self {
        Self::new(json!({}), "inline", rule)
    }

    /// Returns six setups: the embedded store and Redis, each with every kind of execution.
    fn each(rule: &Value) -> impl Iterator<Item = Self> {
        let stores = [json!({}), json!({"store": redis()})];
        stores
            .into_iter()
            .flat_map(|top| EXECUTIONS.map(|kind| Self::new(top.clone(), kind, rule)))
    }

    /// Sends a request, and lets Redis answer its claim.
    fn send(&mut self, request: &Request) -> StreamId {
        let id = self.proxy.send(request);
        self.redis.serve(&mut self.proxy);
        id
    }

    fn post(&mut self) -> StreamId {
        self.send(&Request::post("k", "b"))
    }

    fn service_got_header(&mut self, id: StreamId, name: &str) -> bool {
        // A detached request reaches the service as a callout.
        match self.proxy.host().callouts.first() {
            Some(callout) => callout.lines.first(name).is_some(),
            None => self.proxy.forwarded[&id].line(name).is_some(),
        }
    }

    /// The service answers the running request, and Redis then stores the outcome.
    fn respond(&mut self, id: StreamId, status: u16, lines: &[(&str, &str)], body: &str) {
        // Envoy's router adds this header to what the service has sent.
        let lines = [lines, &[("x-envoy-upstream-service-time", "3")]].concat();
        // A callout is the request that the filter sends itself in a detached execution.
        if self.proxy.host().callouts.is_empty() {
            self.proxy.respond_with(id, status, &lines, body);
        } else {
            self.answer_callout(("via_upstream", "1"), status, &lines, body);
        }
        self.redis.serve(&mut self.proxy);
    }

    /// Ends a detached execution with the details and the attempts that its listener reports.
    fn answer_callout(
        &mut self,
        report: (&str, &str),
        status: u16,
        lines: &[(&str, &str)],
        body: &str,
    ) {
        let status = status.to_string();
        let head = [
            (":status", status.as_str()),
            ("x-idempotency-execution-details", report.0),
            ("x-idempotency-execution-attempts", report.1),
        ];
        self.proxy.answer_callout(&[&head, lines].concat(), body);
        self.answered += 1;
    }

    /// Runs the first request, whose response has this control header and the body `it`.
    fn execute(&mut self, status: u16, control: &str) -> StreamId {
        let id = self.post();
        self.respond(id, status, &[(CONTROL, control)], "it");
        assert_eq!(
            self.proxy.outcome(id),
            format!("{status} it"),
            "{}",
            self.name
        );
        id
    }

    /// Counts the requests that reached the service: inline, detached and answered, or detached and
    /// still open.
    fn runs(&mut self) -> usize {
        self.proxy.executions.len() + self.answered + self.proxy.host().callouts.len()
    }

    /// Asserts that a retry `runs`, or that it gets this answer and the service has run only once.
    #[track_caller]
    fn assert_retry(&mut self, expected: &str, case: &str) -> StreamId {
        let id = self.post();
        let outcome = self.proxy.outcome(id);
        // A retry that runs detached stays `held` in the filter, and an inline one is `forwarded`.
        let found = if matches!(outcome.as_str(), "held" | "forwarded") {
            "runs"
        } else {
            &outcome
        };
        let runs = if expected == "runs" { 2 } else { 1 };
        assert_eq!(
            (found, self.runs()),
            (expected, runs),
            "{case}: {}",
            self.name
        );
        id
    }

    /// Moves the clock without the ticks in between.
    fn skip(&mut self, seconds: u64) {
        self.proxy.memory.pass(Duration::from_secs(seconds));
    }

    /// Returns the logged warnings that are about the control header.
    fn warnings(&mut self) -> Vec<String> {
        let all = self.proxy.host().warnings.iter();
        all.filter(|line| line.contains("control header"))
            .cloned()
            .collect()
    }
}
