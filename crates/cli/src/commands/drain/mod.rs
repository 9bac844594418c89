//! `idempotency drain`: lets an Envoy's requests finish and be stored, before it stops.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

mod progress;

use std::time::Duration;

use idempotency_admin::drain::{Drain, Plan};
use serde_json::json;

use self::progress::Progress;
use crate::exit::{Exit, Failure};
use crate::output::{GOOD, Output};

/// Let the requests in your own Envoy finish, before you stop it.
///
/// Closes the listeners with `traffic_direction: INBOUND`, which only a restart opens again. Ends
/// with 0 once no request runs and all results are stored. If closing those listeners would be
/// unsafe, it changes nothing, and ends with 4.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: idempotency drain http://127.0.0.1:9901 --stop")]
pub struct Args {
    /// Envoy's admin interface.
    ///
    /// Any `allow_paths` must include `/server_info`, `/config_dump`, `/clusters`, `/stats`,
    /// `/drain_listeners` and `/quitquitquit`.
    url: String,
    /// How long to wait for connections to close, and then again for running requests.
    ///
    /// Keep it above your longest `execute_timeout` and route `timeout`.
    #[arg(long, value_name = "DURATION", default_value = "130s", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// The name or port of a protected listener for the service's own calls. Repeatable.
    #[arg(long, value_name = "LISTENER")]
    keep_open: Vec<String>,
    /// Stop Envoy if the drain succeeds.
    #[arg(long)]
    stop: bool,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let drain = Drain::prepare(&args.url, &args.keep_open)?;
    output.warn_of(&drain.warnings);

    let plan = &drain.plan;
    drain.close_listeners()?;
    output.print_error(&format!(
        "closed to new connections: {}",
        plan.closed.join(", ")
    ));
    if !plan.left_open.is_empty() {
        output.print_error(&format!(
            "open until Envoy stops: {}",
            plan.left_open.join(", ")
        ));
    }

    let mut progress = Progress::new(output);
    let idle_connections =
        drain.wait(args.timeout, &mut |work, left| progress.report(work, left))?;
    if args.stop {
        drain.stop_envoy()?;
    }

    report(plan, idle_connections, args.stop, output);
    Ok(Exit::Ok)
}

fn report(plan: &Plan, idle_connections: u64, is_stopped: bool, output: &Output) {
    if idle_connections > 0 && !is_stopped {
        output.warn(&format!(
            "stop Envoy now, or use --stop: a request can still arrive on an idle connection ({idle_connections} open)"
        ));
    }

    if output.json {
        output.print_json(&json!({
            "closed": plan.closed,
            "left_open": plan.left_open,
            "idle_connections": idle_connections,
            "stopped": is_stopped,
        }));
    } else {
        let envoy = if is_stopped {
            "Envoy has stopped"
        } else {
            "you can stop Envoy"
        };
        output.print(&format!(
            "{GOOD}drained:{GOOD:#} no request runs, and {envoy}\n"
        ));
    }
}
