//! What a run will send, as it may be shown: for the statement before the confirmation, and for
//! `--dry-run`.

use serde::Serialize;
use serde_json::{Value, json};

use crate::check::Check;
use crate::exchange::Step;
use crate::plan::{Plan, Task};
use crate::redact::{self, ShownRequest};

pub struct Preview {
    /// The method and the URL.
    pub request: String,
    pub most_executions: usize,
    /// Sentences about where the keys go, and about other addresses that get a request.
    pub notes: Vec<String>,
    pub checks: Vec<PlannedCheck>,
}

pub struct PlannedCheck {
    pub check: Check,
    /// Why the check sends nothing.
    pub skipped: Option<String>,
    pub requests: Vec<PlannedRequest>,
}

#[derive(Serialize)]
pub struct PlannedRequest {
    pub label: &'static str,
    /// How often the request is sent at most.
    pub times: usize,
    pub request: ShownRequest,
}

impl Preview {
    pub(crate) fn new(plan: &Plan) -> Self {
        let checks = plan
            .checks()
            .into_iter()
            .map(|(check, steps, reason)| PlannedCheck {
                check,
                skipped: reason.map(|reason| reason.to_string()),
                requests: steps.into_iter().map(PlannedRequest::new).collect(),
            });

        Self {
            request: headline(&plan.first),
            most_executions: plan.most_executions(),
            notes: notes(plan),
            checks: checks.collect(),
        }
    }

    pub fn to_json(&self) -> Value {
        let checks = self.checks.iter().map(PlannedCheck::to_json);
        json!({"dry_run": true, "most_executions": self.most_executions, "checks": checks.collect::<Vec<_>>()})
    }
}

impl PlannedCheck {
    fn to_json(&self) -> Value {
        json!({
            "name": self.check.name(),
            "most_executions": self.requests.iter().map(|request| request.times).sum::<usize>(),
            "skipped": self.skipped,
            "requests": self.requests,
        })
    }
}

impl PlannedRequest {
    fn new(step: &Step) -> Self {
        Self {
            label: step.label,
            times: step.times,
            request: redact::request(&step.request),
        }
    }
}

/// The method and the URL.
pub(crate) fn headline(step: &Step) -> String {
    let shown = redact::request(&step.request);
    format!("{} {}", shown.method, shown.url)
}

fn notes(plan: &Plan) -> Vec<String> {
    let mut lines = vec![plan.key_places.clone()];

    for (_, task) in &plan.later {
        if let Task::SecondProxy(steps) = task {
            for step in steps {
                let origin = step.request.url.origin().ascii_serialization();
                lines.push(format!(
                    "{origin} gets the request too, with its credentials."
                ));
            }
        } else if let Task::ServerError(step) = task {
            lines.push(format!("The failing request is {}", headline(step)));
            lines.push(plan.failing_key_places.clone());
        }
    }

    lines
}
