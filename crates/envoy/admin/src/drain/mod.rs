//! Lets an Envoy's requests finish and be stored, before it stops.
//!
//! `envoy` sends each `call` to the admin interface. Before anything changes, `dump`, `plan`,
//! `health` and `old_process` decide what is possible and safe. Then `wait` polls the `work` that
//! still runs, and `outcomes` and `kept_open` tell what has happened meanwhile.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

mod call;
mod dump;
mod envoy;
mod health;
mod kept_open;
mod old_process;
mod outcomes;
mod pause;
mod plan;
mod start;
mod wait;
mod without_drain;
mod work;

use std::fmt;
use std::time::{Duration, Instant};

use envoy_model::envoy::Handovers;
use envoy_yaml::Manifest;
use idempotency::config::StoreConfig;

use self::call::Call;
use self::dump::Dump;
use self::envoy::Envoy;
pub use self::outcomes::Outcomes;
pub use self::plan::Plan;
pub use self::start::Start;
use self::wait::Wait;
pub use self::without_drain::{
    check_filter_is_visible, refuse_payments, wait_for_filter, wait_for_passed_requests,
};
pub use self::work::Work;
use crate::address::Address;
use crate::error::Error;
use crate::stats::Stats;

pub struct Options<'a> {
    pub keep_open: &'a [String],
    /// For connections to close, and then again for running requests. Before a stop by a signal, it
    /// is the limit for both together.
    pub timeout: Duration,
    pub stop: Stop,
}

/// Whether the caller stops Envoy as soon as [`Drain::wait`] has succeeded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    No,
    /// With [`Drain::stop_envoy`].
    ByAdmin,
    BySignal {
        /// If not, other requests get only a few seconds once no payment runs.
        waits_for_all_requests: bool,
    },
}

/// A drain that has passed its checks.
pub struct Drain {
    envoy: Envoy,
    dump: Dump,
    first_stats: Stats,
    timeout: Duration,
    stop: Stop,
    refuses_requests: bool,
    prepared_at: Instant,
    /// How long the old process of a hot restart may live, from `prepared_at`.
    old_process: Option<Duration>,
    pub plan: Plan,
    pub may_fail_health_check: bool,
    /// If not, the [`Outcomes`] may be too low.
    pub sees_all_outcomes: bool,
    pub warnings: Vec<String>,
}

/// What a drain waits for at the moment.
#[derive(Clone, Copy)]
pub enum Awaited {
    Start,
    Work(Work),
    OldProcess,
}

/// What has happened during a drain, whether or not it has finished.
pub struct Report {
    /// What a finished drain has not waited for.
    pub rest: Result<Work, Error>,
    pub outcomes: Outcomes,
    /// The listeners of `--keep-open` that still take requests.
    pub busy_listeners: Vec<String>,
}

impl Drain {
    /// Runs every check, and changes nothing.
    pub fn prepare(address: &Address, options: &Options<'_>) -> Result<Self, Error> {
        let envoy = Envoy::connect(address)?;
        let dump = envoy.dump()?;
        let mut calls = vec![
            Call::Clusters,
            Call::Stats,
            Call::DrainConnections,
            Call::ClosePorts,
        ];
        calls.extend((options.stop == Stop::ByAdmin).then_some(Call::Quit));
        dump.check_allowed(&calls).map_err(|faults| {
            Error::unreachable(format!(
                "nothing was changed, because the admin interface doesn't allow all the requests that the \
                 drain needs to send:\n{faults}"
            ))
        })?;

        let handovers = Handovers {
            manifest: &dump.manifest,
            endpoints: envoy.endpoints()?,
        };
        let plan = Plan::new(&handovers, options.keep_open)?;

        let first_stats = envoy.stats()?;
        Work::read(&first_stats, &plan)
            .map_err(|missing| plan::refusal(&[dump.explain(&missing)]))?;

        let old_process = old_process::time_left(&envoy)?;
        check_old_process(old_process, options)?;

        let mut warnings = warnings(&envoy, &dump.manifest);
        warnings.extend(plan.describe_shared_prefixes());
        let health = health::check_may_fail(&envoy, &dump, &plan);
        warnings.extend(health.as_ref().err().map(|reason| health::warning(reason)));
        let hidden_counter = outcomes::hidden_counter(&dump, &first_stats);
        warnings.extend(hidden_counter.as_ref().map(|name| {
            format!(
                "your stats_matcher hides {name}, so the drain can't report how the running payments \
                 end\n  -> change the stats_matcher so that it keeps all statistics whose names contain \
                 `idempotency`"
            )
        }));

        Ok(Self {
            envoy,
            dump,
            first_stats,
            timeout: options.timeout,
            stop: options.stop,
            refuses_requests: false,
            prepared_at: Instant::now(),
            old_process,
            plan,
            may_fail_health_check: health.is_ok(),
            sees_all_outcomes: hidden_counter.is_none(),
            warnings,
        })
    }

    /// The calls that change something, so that no check can try them. With each comes whether
    /// `allow_paths` is known to let it pass.
    pub fn untried_calls(&self) -> Vec<(String, bool)> {
        let calls = [
            self.may_fail_health_check.then_some(Call::FailHealthCheck),
            Some(Call::DrainConnections),
            (self.stop == Stop::ByAdmin).then_some(Call::Quit),
        ];

        calls
            .into_iter()
            .flatten()
            .map(|call| (call.to_string(), self.dump.allows(call) == Some(true)))
            .collect()
    }

    /// Fails the health check if that is safe, and returns whether it has. The error is only a
    /// warning, because the drain can go on.
    pub fn tell_load_balancer(&self) -> Result<bool, Error> {
        if self.may_fail_health_check {
            self.envoy.fail_health_check().map_err(|failed| {
                Error::unfinished(format!(                    "the request to make Envoy's health check fail didn't succeed ({failed}), so a load \
                     balancer may keep sending traffic"))
            })?;
        }

        Ok(self.may_fail_health_check)
    }

    /// Notes that Envoy refuses new payments, so that the drain needn't wait for idle connections.
    pub const fn note_refusal(&mut self) {
        self.refuses_requests = true;
    }

    pub fn close_listeners(&self) -> Result<(), Error> {
        self.envoy.close_inbound_listeners()
    }

    /// Waits until nothing runs.
    pub fn wait(&self, on_progress: &mut dyn FnMut(Awaited, Duration)) -> Report {
        let mut wait = Wait::new(self, on_progress);
        let rest = wait.finish();

        Report {
            rest,
            outcomes: Outcomes::between(&self.first_stats, &wait.latest),
            busy_listeners: wait.busy_listeners(),
        }
    }

    /// How much longer the old process of a hot restart may live. A stop would end it too.
    pub fn old_process_time_left(&self) -> Option<Duration> {
        self.old_process?.checked_sub(self.prepared_at.elapsed())
    }

    /// The same, if the drain has the time to wait for that.
    fn awaited_old_process(&self) -> Option<Duration> {
        if self.old_process? > self.timeout {
            return None;
        }
        self.old_process_time_left()
    }

    pub fn stop_envoy(&self) -> Result<(), Error> {
        self.envoy.stop()
    }
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => f.write_str("Envoy's start"),
            Self::Work(work) => work.fmt(f),
            Self::OldProcess => f.write_str("the old process of a hot restart"),
        }
    }
}

fn check_old_process(time_left: Option<Duration>, options: &Options<'_>) -> Result<(), Error> {
    match time_left {
        Some(left) if options.stop != Stop::No && left > options.timeout => {
            let seconds = left.as_secs().saturating_add(1);
            Err(Error::refused(format!(
                "nothing was changed, because the old process of a hot restart may run for another \
                 {seconds} s. Stopping Envoy before then would cut off the old process's requests\n  -> \
                 drain after that time, or pass --timeout {seconds}s so that the drain waits. Envoy's \
                 --parent-shutdown-time-s sets how long the old process runs"
            )))
        }
        Some(_) | None => Ok(()),
    }
}

fn warnings(envoy: &Envoy, manifest: &Manifest) -> Vec<String> {
    let mut warnings = Vec::new();

    if !envoy.closes_connections_at_once() {
        warnings.push(
            "this Envoy was started without --drain-strategy immediate, so busy connections may stay open \
             for minutes. The drain succeeds only after all connections have closed",
        );
    }

    let has_embedded_store = manifest
        .filters
        .iter()
        .filter_map(|filter| envoy_yaml::load_deployed(&filter.plugin.json))
        .any(|config| matches!(config.store, StoreConfig::SharedData(_)));
    if has_embedded_store {
        warnings.push("the embedded store loses its records when Envoy stops, so retries of earlier requests will run again");
    }

    warnings.into_iter().map(str::to_owned).collect()
}
