//! The service's word on its record: `control` and `not_processed`, on both stores and with each kind of execution.

mod hidden;
mod lifetimes;
mod marks;
mod outcomes;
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
    name: String,
}

impl Setup {
    /// The rule has a control header unless it says otherwise.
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

    fn each(rule: &Value) -> impl Iterator<Item = Self> {
        let stores = [json!({}), json!({"store": redis()})];
        stores
            .into_iter()
            .flat_map(|top| EXECUTIONS.map(|kind| Self::new(top.clone(), kind, rule)))
    }

    fn send(&mut self, request: &Request) -> StreamId {
        let id = self.proxy.send(request);
        self.redis.serve(&mut self.proxy);
        id
    }

    fn post(&mut self) -> StreamId {
        self.send(&Request::post("k", "b"))
    }

    fn respond(&mut self, id: StreamId, status: u16, lines: &[(&str, &str)], body: &str) {
        let lines = [lines, &[("x-envoy-upstream-service-time", "3")]].concat();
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

    fn runs(&mut self) -> usize {
        self.proxy.executions.len() + self.answered + self.proxy.host().callouts.len()
    }

    /// Asserts that a retry `runs`, or that it gets this answer and the service has run only once.
    #[track_caller]
    fn assert_retry(&mut self, expected: &str, case: &str) -> StreamId {
        let id = self.post();
        let outcome = self.proxy.outcome(id);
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

    fn warnings(&mut self) -> Vec<String> {
        let all = self.proxy.host().warnings.iter();
        all.filter(|line| line.contains("control header"))
            .cloned()
            .collect()
    }
}
