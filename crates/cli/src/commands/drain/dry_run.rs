//! Says what a drain would do, and what no check could try.

use envoy_admin::drain::Drain;
use serde_json::json;

use super::verdict::old_process_seconds;
use crate::output::{GOOD, Output};

pub fn report(drain: &Drain, stops: bool, output: &Output) {
    let plan = &drain.plan;
    let mut untried = Vec::new();
    for (call, is_allowed) in drain.untried_calls() {
        if !is_allowed {
            output.warn(&format!(
                "can't tell whether the admin interface's allow_paths allows {call}"
            ));
        }
        untried.push(call);
    }

    let old_process = old_process_seconds(drain);
    if let Some(seconds) = old_process {
        output.warn(&format!(
            "the old process of a hot restart may run for another {seconds} s. Don't stop Envoy before \
             then, because that would cut off the old process's requests"
        ));
    }

    if output.json {
        return output.print_json(&json!({
            "dry_run": true,
            "would_fail_health_check": drain.may_fail_health_check,
            "would_close": plan.closed,
            "would_leave_open": plan.left_open,
            "would_stop": stops,
            "old_process_seconds": old_process,
            "not_tried": untried,
        }));
    }

    let mut steps = Vec::new();
    if drain.may_fail_health_check {
        steps.push("make the health check fail".to_owned());
    }
    steps.push(format!("close {}", plan.closed.join(" and ")));
    if !plan.left_open.is_empty() {
        steps.push(format!("leave {} open", plan.left_open.join(" and ")));
    }
    if stops {
        steps.push("stop Envoy".to_owned());
    }

    output.print_error(&format!(
        "not tried: {}. A dry run doesn't send these requests, so a proxy in front of the admin interface \
         could still refuse them",
        untried.join(", ")
    ));
    output.print(&format!(
        "{GOOD}ready:{GOOD:#} nothing was changed. A drain would {}\n",
        steps.join(", ")
    ));
}
