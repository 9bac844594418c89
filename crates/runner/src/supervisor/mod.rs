//! Supervises the running Envoy: waits for its start, passes on changes of the configuration, and
//! drains it.

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

mod conditions;
mod drain;
mod earlier;
mod log;
mod pace;
mod patience;
mod refused_responses;
mod reload;
mod start;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use idempotency::config::Config;
use idempotency_admin::Admin;

use self::earlier::Told;
use self::pace::LogThrottle;
use self::patience::{Hang, Patience, Verdict};
use self::refused_responses::RefusedResponses;
pub use self::reload::Watches;
use crate::Setup;
use crate::access_log::Contact;
use crate::advice::Advice;
use crate::change::History;
use crate::console::{Console, ReservedConsole};
use crate::envoy::Envoy;
use crate::envoy_files::EnvoyFiles;
use crate::error::Error;
use crate::event::{Event, Reporter};
use crate::journal::Journal;
use crate::plugin::Plugin;
use crate::settle::{PreparedSettle, Settle};
use crate::signals::Signals;

/// The time between two polls of the signals, the file or Envoy's statistics.
const TICK: Duration = Duration::from_millis(100);
/// The time between two looks at whether Envoy is at work. Each reads all of `/proc`.
const ACTIVITY_PAUSE: Duration = Duration::from_secs(1);
const REQUIREMENT: &str = "; it needs Envoy 1.36 or newer with V8, which ENVOY_PATH can name";
const FILTER_STATS: &str = "^extension_config_discovery.http_filter.idempotency.";

pub struct Supervisor<'a> {
    setup: &'a Setup<'a>,
    files: &'a EnvoyFiles,
    reporter: &'a dyn Reporter,
    envoy: Envoy,
    admin: Admin,
    console: Option<Console>,
    /// The settler of `--settle`, which asks the service what became of failed requests.
    settle: Option<Settle>,
    signals: Signals,
    /// The configuration with which Envoy started.
    first: Config,
    history: History,
    journal: Journal,
    told: Told,
    plugin: Plugin,
    /// How many filters Envoy was given after the first.
    version: usize,
    /// The longest time that a request may take, under any configuration so far.
    max_request_time: Duration,
    /// The latest contact with the service, so that an outage is reported once.
    contact: Contact,
    /// Why the database doesn't work, as last reported.
    outage: Option<String>,
    /// While Envoy loads a configuration, its log is kept here, as the reason of a failure.
    held_log: Option<Vec<String>>,
    /// The filter has logged something, so this Envoy can run it.
    has_filter_run: bool,
    /// Throttles the note on a POST that no rule covers.
    uncovered: LogThrottle,
    /// Throttles the note on an event stream that a detached rule has buffered.
    buffered: LogThrottle,
    given_advice: BTreeSet<Advice>,
    refused: RefusedResponses,
    /// Whether Envoy has yet to fetch the issuer's key set (JWKS), with which it verifies tokens.
    lacks_jwks: bool,
    /// How many connections Envoy has refused at its limit.
    refused_connections: u64,
    /// Throttles the warning that connections are refused.
    at_limit: LogThrottle,
    /// The event streams and WebSockets that are open during a stop.
    streams: BTreeSet<String>,
}

/// How many filters Envoy has taken, and how many it has not.
#[derive(PartialEq, Eq)]
struct FilterLoads {
    loaded: u64,
    rejected: u64,
}

/// Why a wait ended without its result.
enum Interruption {
    Signal,
    EnvoyHangs(Hang),
    EnvoyEnded,
    /// Envoy runs, but has rejected the first filter.
    NoFilter,
}

impl<'a> Supervisor<'a> {
    pub fn new(
        setup: &'a Setup<'a>,
        plugin: Plugin,
        envoy: Envoy,
        files: &'a EnvoyFiles,
        signals: Signals,
        admin: Admin,
        reporter: &'a dyn Reporter,
    ) -> Self {
        let first = plugin.config.clone();
        let max_request_time = plugin.stop_limit();
        let tokens = setup.options.proxy.tokens.as_ref();
        let lacks_jwks = tokens.is_some_and(|tokens| tokens.keys.server().is_some());

        Self {
            setup,
            files,
            reporter,
            envoy,
            admin,
            console: None,
            settle: None,
            signals,
            first,
            history: History::default(),
            journal: Journal::for_run(setup.options, setup.redis.as_ref()),
            told: Told::default(),
            plugin,
            version: 0,
            max_request_time,
            contact: Contact::Answered,
            outage: None,
            held_log: Some(Vec::new()),
            has_filter_run: false,
            uncovered: LogThrottle::default(),
            buffered: LogThrottle::default(),
            given_advice: BTreeSet::new(),
            refused: RefusedResponses::default(),
            lacks_jwks,
            refused_connections: 0,
            at_limit: LogThrottle::default(),
            streams: BTreeSet::new(),
        }
    }

    /// Waits for Envoy's start, applies changes until a signal arrives, and then stops Envoy.
    pub fn run(
        mut self,
        console: Option<ReservedConsole>,
        settle: Option<PreparedSettle>,
        watches: Watches,
    ) -> Result<(), Error> {
        let served = self
            .start(console, settle)
            .and_then(|()| self.reload_until_signal(watches));
        match served {
            Ok(()) | Err(Interruption::Signal) => self.stop(),
            Err(Interruption::EnvoyHangs(hang)) => Err(Error::usage(format!(
                "Envoy did not start: {hang}{}",
                self.take_held_log()
            ))),
            Err(Interruption::NoFilter) => Err(Error::usage(format!(
                "Envoy did not load the filter{}{}",
                self.version_advice(),
                self.take_held_log()
            ))),
            Err(Interruption::EnvoyEnded) => Err(self.reap_envoy()),
        }
    }

    /// Asks Envoy's admin interface until `probe` has a result, or Envoy hangs.
    fn wait_for_envoy<T>(
        &mut self,
        mut probe: impl FnMut(&Admin) -> Option<T>,
    ) -> Result<T, Interruption> {
        let start = Instant::now();
        let mut patience = Patience::default();

        loop {
            let polled = self.wait(ACTIVITY_PAUSE, |supervisor| probe(&supervisor.admin))?;
            if let Some(result) = polled {
                return Ok(result);
            }

            // Our own poll has just woken Envoy, and that is no work.
            self.relay_output(TICK)?;
            let waited = start.elapsed();
            match patience.observe(waited, self.envoy.activity()) {
                Verdict::Wait => {}
                Verdict::Report => self.reporter.event(Event::WaitingForEnvoy { waited }),
                Verdict::GiveUp(hang) => return Err(Interruption::EnvoyHangs(hang)),
            }
        }
    }

    /// Calls `probe` once a tick until it has a result, and reports Envoy's lines in the meantime.
    /// Returns `None` after `limit`.
    fn wait<T>(
        &mut self,
        limit: Duration,
        mut probe: impl FnMut(&Self) -> Option<T>,
    ) -> Result<Option<T>, Interruption> {
        let start = Instant::now();
        loop {
            if self.signals.take() {
                return Err(Interruption::Signal);
            }
            if let Some(result) = probe(self) {
                return Ok(Some(result));
            }

            self.report_database();
            self.report_settler_warnings();
            if start.elapsed() > limit {
                return Ok(None);
            }
            self.relay_output(TICK)?;
        }
    }

    /// Reports the database's new risks, and the start or the end of an outage.
    fn report_database(&mut self) {
        let Some(database) = &self.setup.database else {
            return;
        };
        for risk in database.take_new_risks() {
            self.warn(&format!("the store: {risk}"));
        }

        let outage = database.outage();
        if outage == self.outage {
            return;
        }
        match &outage {
            Some(why) => self.warn(&format!(
                "{why}; under an enforced rule, requests with a new key get 503"
            )),
            None => self.reporter.event(Event::StoreRecovered),
        }
        self.outage = outage;
    }

    fn report_settler_warnings(&self) {
        let Some(settle) = &self.settle else {
            return;
        };
        for warning in settle.warnings.try_iter() {
            self.warn(&warning);
        }
    }

    fn warn(&self, message: &str) {
        self.reporter.event(Event::Warning(message));
    }

    /// The end of a failed start's message, which names the Envoy that is needed. It is empty once
    /// the filter has run, because the version can't be the reason then.
    const fn version_advice(&self) -> &'static str {
        if self.has_filter_run { "" } else { REQUIREMENT }
    }

    /// Collects the exit status of an Envoy that has ended unexpectedly, and builds the error for
    /// it.
    fn reap_envoy(&mut self) -> Error {
        let status = self
            .envoy
            .kill()
            .map_or_else(|error| error.to_string(), |status| status.to_string());

        // The log is held back only while a configuration loads, and version 0 is the first.
        if self.held_log.is_some() && self.version == 0 {
            return Error::usage(format!(
                "Envoy did not start ({status}){}{}",
                self.version_advice(),
                self.take_held_log()
            ));
        }
        Error::interrupted(format!(
            "Envoy has ended ({status}): start the command again{}",
            self.take_held_log()
        ))
    }
}

fn read_filter_loads(admin: &Admin) -> Option<FilterLoads> {
    let stats = admin.stats(FILTER_STATS)?;
    let rejected = stats.sum(".update_rejected") + stats.sum(".update_failure");
    Some(FilterLoads {
        loaded: stats.sum(".config_reload"),
        rejected,
    })
}
