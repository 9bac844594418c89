//! `idempotency drain`: lets an Envoy's requests finish and be stored, before it stops.
//!
//! `envoy` talks to the admin interface, `plan` decides whether the drain is safe, `work` reads what
//! still runs, and `progress` says so.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

mod envoy;
mod plan;
mod progress;
mod work;

use std::thread::sleep;
use std::time::{Duration, Instant};

use idempotency::config::{self, StoreConfig};
use idempotency_manifest::Manifest;
use idempotency_model::envoy::Handovers;
use serde_json::json;

use self::envoy::Envoy;
use self::plan::Plan;
use self::progress::Progress;
use self::work::Work;
use crate::exit::{Exit, Failure};
use crate::output::{GOOD, Output};

const POLL_PAUSE: Duration = Duration::from_millis(200);
/// How long nothing must run. The workers close their ports a moment after Envoy has answered, and
/// a request can be between two gauges.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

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
    let envoy = Envoy::connect(&args.url)?;
    let manifest = envoy.configuration()?;
    let handovers = Handovers {
        manifest: &manifest,
        endpoints: envoy.endpoints()?,
    };
    let plan = Plan::new(&handovers, &args.keep_open)?;
    Work::read(&envoy.stats()?, &plan).map_err(|missing| plan::refusal(&[missing]))?;

    warn_of_set_up(&envoy, &manifest, output);

    envoy.close_inbound_listeners()?;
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

    let drain = Drain {
        envoy: &envoy,
        plan: &plan,
        timeout: args.timeout,
        output,
    };
    let idle_connections = drain.finish()?;
    if args.stop {
        envoy.stop()?;
    }

    report(&plan, idle_connections, args.stop, output);
    Ok(Exit::Ok)
}

fn warn_of_set_up(envoy: &Envoy, manifest: &Manifest, output: &Output) {
    if !envoy.closes_connections_at_once {
        output.warn(
            "this Envoy runs without --drain-strategy immediate, so busy connections may stay open for minutes. The \
             drain succeeds only once all have closed",
        );
    }

    let has_embedded_store = manifest
        .filters
        .iter()
        .filter_map(|filter| config::load(&filter.plugin.json).ok())
        .any(|config| matches!(config.store, StoreConfig::SharedData(_)));
    if has_embedded_store {
        output.warn("the embedded store loses its records when Envoy stops, so retries of earlier requests will run again");
    }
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

struct Drain<'a> {
    envoy: &'a Envoy,
    plan: &'a Plan,
    timeout: Duration,
    output: &'a Output,
}

enum Waited {
    Done(Work),
    TimedOut(Work),
}

impl Drain<'_> {
    /// Waits until nothing runs, and returns the number of idle connections that remain.
    fn finish(&self) -> Result<u64, Failure> {
        let mut waited = self.wait_until(|work| work.connections == 0 && !work.is_running())?;

        // Envoy closes a connection only after a response, so an idle one can outlast any limit.
        // And its last request may have begun just now.
        if matches!(waited, Waited::TimedOut(_)) && self.envoy.closes_connections_at_once {
            waited = self.wait_until(|work| !work.is_running())?;
        }

        match waited {
            Waited::Done(work) => Ok(work.connections),
            Waited::TimedOut(work) => Err(Failure::findings(format!(
                "the time is over, and Envoy still has {work}. It runs on, closed to new connections\n  -> {}",
                work.advice()
            ))),
        }
    }

    /// Polls until `is_done` has held for the quiet period, in which no request may have begun.
    fn wait_until(&self, is_done: fn(&Work) -> bool) -> Result<Waited, Failure> {
        let start = Instant::now();
        let mut quiet_since = start;
        let mut previous = self.read_work()?;
        let mut progress = Progress::new(self.output);

        loop {
            sleep(POLL_PAUSE);
            let work = self.read_work()?;
            let is_quiet = is_done(&work) && work.arrivals <= previous.arrivals;
            previous = work;

            if is_quiet {
                if quiet_since.elapsed() >= QUIET_PERIOD {
                    return Ok(Waited::Done(work));
                }
                continue;
            }

            quiet_since = Instant::now();
            let Some(left) = self.timeout.checked_sub(start.elapsed()) else {
                return Ok(Waited::TimedOut(work));
            };
            progress.report(&work, left);
        }
    }

    fn read_work(&self) -> Result<Work, Failure> {
        Work::read(&self.envoy.stats()?, self.plan).map_err(Failure::findings)
    }
}
