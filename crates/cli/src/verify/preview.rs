//! What a run will send: the statement before the confirmation, and `--dry-run`.

use serde_json::{Value, json};

use super::exchange::Step;
use super::plan::{Plan, Task};
use super::redact;
use super::report::request_lines;
use crate::output::{STRONG, WARNING};

/// The method and the URL.
pub fn headline(step: &Step) -> String {
    let shown = redact::request(&step.request);
    format!("{} {}", shown.method, shown.url)
}

pub fn statement(plan: &Plan) -> String {
    let mut lines = vec![
        format!("{WARNING}This sends real requests:{WARNING:#} {}", headline(&plan.first)),
        format!(
            "They cause {STRONG}at most {} executions{STRONG:#}, and more only if a proxy repeats requests by itself. It stops at the \
             first double execution.",
            plan.most_executions()
        ),
        plan.key_places.clone(),
    ];
    for (_, task) in &plan.later {
        if let Task::SecondProxy(steps) = task {
            let origins = steps.iter().map(|step| step.request.url.origin().ascii_serialization());
            lines.extend(
                origins.map(|origin| format!("{origin} gets the request too, with its credentials.")),
            );
        } else if let Task::ServerError(step) = task {
            lines.push(format!("The failing request is {}", headline(step)));
            lines.push(plan.failing_key_places.clone());
        }
    }
    lines.join("\n")
}

pub fn to_text(plan: &Plan) -> String {
    let mut lines = Vec::new();
    for (check, steps, reason) in plan.checks() {
        let reason = reason.map(|reason| format!(": nothing; {reason}")).unwrap_or_default();
        lines.push(format!("{STRONG}{}{STRONG:#}{reason}", check.name()));
        for step in steps {
            let times = if step.times > 1 { format!(", up to {} times", step.times) } else { String::new() };
            lines.push(format!("  {}{times}", step.label));
            lines.extend(
                request_lines(&redact::request(&step.request)).iter().map(|line| format!("    {line}")),
            );
        }
    }
    format!("{}\n\nA retry that is refused as in flight is repeated. Nothing was sent.\n", lines.join("\n"))
}

pub fn to_json(plan: &Plan) -> Value {
    let request = |step: &&Step| json!({"label": step.label, "times": step.times, "request": redact::request(&step.request)});
    let checks = plan.checks().into_iter().map(|(check, steps, reason)| {
        json!({
            "name": check.name(),
            "most_executions": steps.iter().map(|step| step.times).sum::<usize>(),
            "skipped": reason,
            "requests": steps.iter().map(request).collect::<Vec<_>>(),
        })
    });
    json!({"dry_run": true, "most_executions": plan.most_executions(), "checks": checks.collect::<Vec<_>>()})
}
