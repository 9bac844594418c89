//! Gives a detached request one line in each of the user's access logs, where that loses nothing.
//!
//! The execution listener has a copy of each log, since only it knows the upstream host, and how an
//! execution ends after its client has left. The listener for clients then skips a request only if
//! it has answered with the execution's own response, which proves that the other line exists.

use envoy_model::meaning::Hop;
use envoy_templates::snippet::{Entries, has_direct_rule};
use envoy_yaml::edit::{EditError, Part};

use crate::diagnostic::Diagnostic;

pub const LOGS: &str = "access_log";

/// Lets each log of the manager skip the requests whose line the execution listener writes in full.
pub fn skip_executed(
    hop: &Hop<'_>,
    filter: Entries<'_>,
    manager: &mut Part,
    changes: &mut Vec<Diagnostic>,
) -> Result<(), EditError> {
    for (log, part) in hop
        .execution
        .access_logs()
        .iter()
        .zip(manager.list_mut(LOGS))
    {
        let reason_for_both = if filter.is_native {
            Some(
                "the native module doesn't mark which responses come from detached requests"
                    .to_owned(),
            )
        } else if has_direct_rule(filter.config) {
            Some("a request with `execution: detached_direct` has only the first line".to_owned())
        } else {
            hop.log_needs(log)
                .map(|needed| format!("this log needs {needed}, which the second line may lack"))
        };

        let message = if let Some(reason) = reason_for_both {
            format!(
                "a detached request has two lines in this log: one for the client's request, and one for the call to \
                 your service, which continues if the client disconnects. The two lines can't be merged, because \
                 {reason}"
            )
        } else {
            add_filter(part)?;
            "a detached request is written to this log by the internal listener that calls your service. Your own \
             listener adds a second line only if the client has disconnected, or has received a different response"
                .to_owned()
        };
        changes.push(Diagnostic::at(log.line, message).about("access-log"));
    }

    Ok(())
}

fn add_filter(log: &mut Part) -> Result<(), EditError> {
    let not_executed = Part::parse(include_str!("../parts/not-executed.yaml"))?;
    let Some(users_filter) = log.get("filter").map(Part::copy) else {
        log.set("filter", not_executed);
        return Ok(());
    };

    let mut both = Part::parse("{}")?.copy();
    both.push("filters", users_filter);
    both.push("filters", not_executed.copy());

    let mut filter = Part::parse("{}")?.copy();
    filter.set("and_filter", both);
    log.set("filter", filter);
    Ok(())
}
