//! `idempotency drain`: lets an Envoy's requests finish and be stored, before it stops.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

mod dry_run;
mod progress;
mod verdict;

use std::time::Duration;

use idempotency_admin::address::Address;
use idempotency_admin::drain::{Drain, Options};

use self::progress::Progress;
use self::verdict::Verdict;
use crate::exit::{Exit, Failure};
use crate::last_output::LastOutput;
use crate::output::Output;

/// Let the requests in your own Envoy finish, before you stop it.
///
/// Closes the listeners with `traffic_direction: INBOUND`, which only a restart opens again. Ends
/// with 0 once no request runs on them and all results are stored. It says how many records have
/// failed meanwhile, which doesn't change the exit code. If closing those listeners would be
/// unsafe, it changes nothing, and ends with 4.
///
/// Right before it closes them, it fails Envoy's health check, so that `/ready` tells a load
/// balancer. It doesn't wait for the balancer's next check. With a link to Redis, it fails the check
/// only under the runtime key `redis.drain_close_enabled: 0`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency drain http://127.0.0.1:9901 --stop\n  \
    idempotency drain unix:/run/envoy/admin.sock --stop --dry-run")]
pub struct Args {
    /// Envoy's admin interface: `http://HOST:PORT` or `unix:PATH`.
    ///
    /// Any `allow_paths` needs a `prefix` for `/server_info`, `/config_dump`, `/clusters`, `/stats`,
    /// `/drain_listeners` and `/quitquitquit`. The health check also needs `/healthcheck/fail` and
    /// `/runtime`.
    ///
    /// Only --dry-run can do without it, in the folder of `protect`, so that nobody closes a port by
    /// accident.
    url: Option<String>,
    /// How long to wait for connections to close, and then again for running requests.
    ///
    /// Keep it above your longest `execute_timeout` and route `timeout`. A WebSocket counts as an
    /// idle connection, which the stop cuts off.
    #[arg(long, value_name = "DURATION", default_value = "130s", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// The name or port of a protected listener for the service's own calls. Repeatable.
    ///
    /// Stop your workers first, because the stop can cut off what they send through it. The drain
    /// warns of them only if it sees one of their requests.
    #[arg(long, value_name = "LISTENER")]
    keep_open: Vec<String>,
    /// Stop Envoy if the drain succeeds.
    ///
    /// After a hot restart, a stop also ends the old process. So the drain waits until Envoy's
    /// `--parent-shutdown-time-s` is over, or ends with 4 if that takes longer than --timeout.
    #[arg(long)]
    stop: bool,
    /// Run every check of a drain with these flags, and change nothing.
    ///
    /// It can't try the calls that change something, so it looks them up in `allow_paths`.
    #[arg(long)]
    dry_run: bool,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let url = match &args.url {
        Some(url) => url.clone(),
        None if args.dry_run => LastOutput::in_this_folder("URL", output)?.admin()?,
        None => {
            return Err(Failure::usage(
                "<URL> is missing: a drain closes Envoy's port, so name its admin interface, such as http://127.0.0.1:9901",
            ));
        }
    };
    let address = Address::parse(&url).map_err(Failure::usage)?;
    let options = Options {
        keep_open: &args.keep_open,
        timeout: args.timeout,
        stops: args.stop,
    };
    let drain = Drain::prepare(&address, &options)?;
    output.warn_of(&drain.warnings);
    if args.dry_run {
        dry_run::report(&drain, args.stop, output);
        return Ok(Exit::Ok);
    }

    let fails_health_check = tell_load_balancer(&drain, output);
    close_listeners(&drain, output)?;

    let mut progress = Progress::new(output);
    let report = drain.wait(&mut |awaited, left| progress.report(awaited, left));
    output.warn_of(verdict::warnings(&report));

    let rest = report.rest?;
    if args.stop {
        drain.stop_envoy()?;
    }

    let verdict = Verdict {
        drain: &drain,
        rest,
        outcomes: report.outcomes,
        busy_listeners: report.busy_listeners,
        fails_health_check,
        is_stopped: args.stop,
    };
    verdict.print(output);
    Ok(Exit::Ok)
}

/// Returns whether the health check is known to fail.
fn tell_load_balancer(drain: &Drain, output: &Output) -> bool {
    match drain.tell_load_balancer() {
        Ok(true) => {
            output.print_error("the health check fails from now on");
            true
        }
        Ok(false) => false,
        Err(warning) => {
            output.warn(&warning);
            false
        }
    }
}

fn close_listeners(drain: &Drain, output: &Output) -> Result<(), Failure> {
    drain.close_listeners()?;

    let plan = &drain.plan;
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
    Ok(())
}
