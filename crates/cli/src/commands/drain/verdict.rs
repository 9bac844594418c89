//! Says what became of the requests during a drain.

use envoy_admin::drain::{Drain, Outcomes, Work};
use serde_json::{Value, json};

use crate::drain_report::count;
use crate::output::{GOOD, Output};

/// The end of a drain that has finished.
pub struct Verdict<'a> {
    pub drain: &'a Drain,
    pub rest: Work,
    pub outcomes: Outcomes,
    pub busy_listeners: Vec<String>,
    pub fails_health_check: bool,
    pub is_stopped: bool,
}

/// How much longer the old process of a hot restart may live, rounded up.
pub fn old_process_seconds(drain: &Drain) -> Option<u64> {
    let left = drain.old_process_time_left()?;
    Some(left.as_secs().saturating_add(1))
}

impl Verdict<'_> {
    pub fn print(&self, output: &Output) {
        let old_process = old_process_seconds(self.drain);
        output.warn_of(self.stop_warnings(old_process));

        if output.json {
            output.print_json(&self.to_json(old_process));
        } else {
            let sentence = self.sentence(old_process);
            output.print(&format!("{GOOD}drained:{GOOD:#} {sentence}\n"));
        }
    }

    fn stop_warnings(&self, old_process: Option<u64>) -> Vec<String> {
        let mut warnings = Vec::new();

        if self.rest.upgraded > 0 {
            let verb = if self.is_stopped { "has" } else { "will" };
            warnings.push(format!(
                "stopping Envoy {verb} cut off {}, such as a WebSocket",
                count(self.rest.upgraded, "upgraded connection")
            ));
        }

        if let Some(seconds) = old_process {
            warnings.push(format!(
                "don't stop Envoy for another {seconds} s. The old process of a hot restart may still be \
                 running requests, and stopping Envoy would cut them off"
            ));
        } else if self.rest.connections > 0 && !self.is_stopped {
            warnings.push(format!(
                "stop Envoy now, or use --stop, because a new request can still arrive on an idle \
                 connection ({} still open)",
                self.rest.connections
            ));
        }

        warnings
    }

    fn sentence(&self, old_process: Option<u64>) -> String {
        let is_all_idle = self.busy_listeners.is_empty() && old_process.is_none();
        let requests = if is_all_idle {
            "no request is running"
        } else {
            "the closed listeners are idle"
        };

        let mut sentences = vec![match (self.is_stopped, is_all_idle) {
            (true, _) => format!("{requests}, and Envoy has stopped"),
            (false, true) => format!("{requests}, and you can stop Envoy"),
            (false, false) => requests.to_owned(),
        }];
        if !self.busy_listeners.is_empty() {
            let listeners = self.busy_listeners.join(" and ");
            sentences.push(format!("Requests may still be arriving on {listeners}"));
        }
        if old_process.is_some() {
            sentences.push("The old process of a hot restart may still be running".to_owned());
        }
        if self.outcomes.failed_records > 0 {
            let records = count(self.outcomes.failed_records, "record");
            sentences.push(format!("{records} failed during the drain"));
        }

        sentences.join(". ")
    }

    fn to_json(&self, old_process: Option<u64>) -> Value {
        let if_known = |number: u64| self.drain.sees_all_outcomes.then_some(number);

        json!({
            "closed": self.drain.plan.closed,
            "left_open": self.drain.plan.left_open,
            "idle_connections": self.rest.connections,
            "stopped": self.is_stopped,
            "health_check_failed": self.fails_health_check,
            "upgraded_connections": self.rest.upgraded,
            "busy_listeners": self.busy_listeners,
            "old_process_seconds": old_process,
            "failed_records": if_known(self.outcomes.failed_records),
            "released_claims": if_known(self.outcomes.released_claims),
            "dropped_writes": if_known(self.outcomes.dropped_writes),
        })
    }
}
