//! `idempotency drain`: lets an Envoy's requests finish and be stored, before it stops.

mod dry_run;
mod verdict;

use std::time::Duration;

use envoy_admin::address::Address;
use envoy_admin::drain::{Drain, Options, Stop};

use self::verdict::Verdict;
use crate::config_file;
use crate::drain_report::{self, Progress};
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Let the requests in your own Envoy finish, before you stop it.
///
/// The command closes the listeners that have `traffic_direction: INBOUND`. They stay closed until
/// you restart Envoy. It then waits until no request is running on those listeners and all results
/// are stored, and exits with 0. It also reports how many records failed during the drain, but
/// failed records don't change the exit code. If closing the listeners would be unsafe, the command
/// changes nothing, and exits with 4.
///
/// Just before it closes the listeners, the command makes Envoy's health check fail, so that a load
/// balancer that polls `/ready` stops sending traffic. It doesn't wait for the load balancer's next
/// poll.
///
/// If the filter reaches Redis through a `redis_proxy` listener, a failing health check would also
/// close the filter's connections to Redis. In that case, the command makes the health check fail
/// only if you have set the runtime key `redis.drain_close_enabled: 0`, which keeps those
/// connections open.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency drain http://127.0.0.1:9901 --stop\n  \
    idempotency drain unix:/run/envoy/admin.sock --stop --dry-run")]
pub struct Args {
    /// The address of Envoy's admin interface, as `http://HOST:PORT` or `unix:PATH`.
    ///
    /// If the admin interface has `allow_paths`, that list needs a `prefix` entry for each of
    /// `/server_info`, `/config_dump`, `/clusters`, `/stats`, `/drain_listeners` and
    /// `/quitquitquit`. To make the health check fail, the command also needs `/healthcheck/fail`,
    /// and an `exact` entry for `/runtime`.
    ///
    /// The address is required, so that nobody closes a port by accident. You can leave it out only
    /// with --dry-run, in the folder in which you ran `protect`.
    url: Option<String>,
    /// How long to wait for connections to close. If that time runs out, the command waits up to
    /// the same time again for running requests. With --stop, idle connections get only a few
    /// seconds.
    ///
    /// Keep this value above your longest `execute_timeout` and your longest route `timeout`. A
    /// WebSocket counts as an idle connection, and is cut off when Envoy stops.
    #[arg(long, value_name = "DURATION", default_value = "130s", value_parser = idempotency_settings::parse_duration_or_zero)]
    timeout: Duration,
    /// The name or port of a protected listener that must stay open, because your service sends its
    /// own calls through it. Can be repeated.
    ///
    /// Stop your background workers before you drain. Otherwise, stopping Envoy can cut off a
    /// request that a worker has sent through this listener. The command warns you about such
    /// workers only if it happens to see one of their requests.
    #[arg(long, value_name = "LISTENER")]
    keep_open: Vec<String>,
    /// Stop Envoy if the drain succeeds.
    ///
    /// After a hot restart, stopping Envoy also ends the old Envoy process, which may still be
    /// running requests. The command therefore waits until Envoy's `--parent-shutdown-time-s` has
    /// passed. If that would take longer than --timeout, the command changes nothing, and exits
    /// with 4.
    #[arg(long)]
    stop: bool,
    /// Run all the checks that a real drain with these flags would run, but change nothing.
    ///
    /// A dry run can't send the admin requests that change something, so it only checks that
    /// `allow_paths` allows them.
    #[arg(long)]
    dry_run: bool,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let url = match &args.url {
        Some(url) => url.clone(),
        None if args.dry_run => config_file::last_output("URL", output)?.admin()?,
        None => {
            return Err(Failure::usage(
                "<URL> is missing. Specify the address of Envoy's admin interface, such as \
                 unix:admin.sock or http://127.0.0.1:9901. There is no default, because a drain closes Envoy's port",
            ));
        }
    };
    let address = Address::parse(&url).map_err(Failure::usage)?;
    let options = Options {
        keep_open: &args.keep_open,
        timeout: args.timeout,
        stop: if args.stop { Stop::ByAdmin } else { Stop::No },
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
    let report = drain.wait(&mut |awaited, left| progress.report(&awaited.to_string(), left));

    // A payment may begin on an idle connection at any moment, so the stop comes first.
    let stopped = (args.stop && report.rest.is_ok()).then(|| drain.stop_envoy());
    output.warn_of(drain_report::warnings(&report));
    let rest = report.rest?;
    stopped.transpose()?;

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
            output.print_error(
                "the health check fails from now on, which tells a load balancer to stop \
                sending traffic",
            );
            true
        }
        Ok(false) => false,
        Err(warning) => {
            output.warn(&warning.message);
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
