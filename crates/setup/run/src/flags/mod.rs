//! What only `run` without the section `envoy` does while its Envoy runs: it turns Envoy's lines
//! into events, passes on changes of the configuration, and has the console and the settler.

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

mod conditions;
mod earlier;
mod log;
mod pace;
mod refused_responses;
mod reload;
mod start;
mod stop;

use std::collections::BTreeSet;
use std::process::ExitStatus;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use envoy_admin::Admin;
use envoy_admin::address::Address;
use idempotency::config::Config;
use idempotency_console::reachable;

use self::earlier::Told;
use self::pace::LogThrottle;
use self::refused_responses::RefusedResponses;
pub use self::reload::Watches;
use crate::Setup;
use crate::access_log::Contact;
use crate::advice::Advice;
use crate::change::History;
use crate::console::{Console, ReservedConsole};
use crate::envoy::Line;
use crate::envoy_files::{ADMIN_SOCKET, EnvoyFiles};
use crate::error::Error;
use crate::event::{Event, Reporter, Work};
use crate::journal::Journal;
use crate::plugin::Plugin;
use crate::reload::Versions;
use crate::settle::{PreparedSettle, Settle};
use crate::supervisor::{DrainOptions, Interruption, Kind, Phase, Step, Supervisor};

/// How long the last lines of an Envoy that has ended may take.
const LAST_LINES: Duration = Duration::from_secs(5);
const REQUIREMENT: &str = "; it needs Envoy 1.36 or newer with V8, which ENVOY_PATH can name";

/// The parts of `run` that begin their work once Envoy serves clients.
pub struct Prepared {
    pub console: Option<ReservedConsole>,
    pub settle: Option<PreparedSettle>,
    pub watches: Watches,
}

pub struct Flags<'a> {
    setup: &'a Setup<'a>,
    files: &'a EnvoyFiles,
    reporter: &'a dyn Reporter,
    lines: Receiver<Line>,
    admin: Admin,
    prepared: Prepared,
    console: Option<Console>,
    /// The settler of `--settle`, which asks the service what became of failed requests.
    settle: Option<Settle>,
    /// The configuration with which Envoy started.
    first: Config,
    history: History,
    journal: Journal,
    told: Told,
    plugin: Plugin,
    versions: Versions,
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
    /// The work that a stop has reported last, and when.
    reported_work: Option<(Work, Instant)>,
    /// When the conditions of Envoy were last looked at.
    checked_at: Instant,
}

impl<'a> Flags<'a> {
    pub fn new(
        setup: &'a Setup<'a>,
        plugin: Plugin,
        lines: Receiver<Line>,
        files: &'a EnvoyFiles,
        prepared: Prepared,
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
            lines,
            admin,
            prepared,
            console: None,
            settle: None,
            first,
            history: History::default(),
            journal: Journal::for_run(setup.options, setup.redis.as_ref()),
            told: Told::default(),
            plugin,
            versions: Versions::default(),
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
            reported_work: None,
            checked_at: Instant::now(),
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
}

impl Kind for Flags<'_> {
    const REFUSAL_KEY: Option<&'static str> = Some("stopping");

    fn drain_options(&self) -> Option<DrainOptions> {
        let admin = if self.setup.options.proxy.admin.is_some() {
            // Only Envoy knows which port 0 stands for.
            Address::parse(&reachable(self.files.admin_address()?).to_string()).ok()?
        } else {
            Address::Socket(self.files.path(ADMIN_SOCKET))
        };

        Some(DrainOptions {
            admin,
            keep_open: Vec::new(),
            timeout: self.max_request_time,
            waits_for_all_requests: false,
        })
    }

    fn start(&mut self, supervisor: &mut Supervisor) -> Result<(), Interruption> {
        self.start_serving(supervisor)
    }

    fn apply_changes(&mut self, supervisor: &mut Supervisor) -> Result<(), Interruption> {
        self.follow_files(supervisor)
    }

    fn tick(&mut self, _: Phase) -> Result<(), Error> {
        self.report_database();
        self.report_settler_warnings();
        Ok(())
    }

    fn pause(&mut self, duration: Duration) {
        self.relay_output(duration);
    }

    fn observe(&mut self, step: Step<'_>) {
        match step {
            Step::SlowEnvoy(waited) => self.reporter.event(Event::WaitingForEnvoy { waited }),
            Step::Warning(text) => self.warn(text),
            Step::Stopping => self.begin_stop(),
            Step::Waiting(awaited, left) => self.report_wait(awaited, left),
            Step::Drained(report) => self.reporter.event(Event::Drained(report)),
            Step::EndingEnvoy => self.record_stop_in_history(),
        }
    }

    /// Whether the console and the settler have ended, and all their audit lines are written.
    fn has_finished(&self) -> bool {
        self.console.as_ref().is_none_or(Console::has_ended)
            && self
                .settle
                .as_ref()
                .is_none_or(|settle| settle.settler.has_ended())
            && !self.reporter.owes_audit_lines()
    }

    fn describe_end(&mut self, status: ExitStatus) -> Error {
        self.relay_output(LAST_LINES);

        // The log is held back only while a configuration loads.
        if self.held_log.is_some() && self.versions.is_first() {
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
