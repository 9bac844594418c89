//! Turns the log and the statistics of the built-in bootstrap into events, such as the line for each
//! payment. The user's own Envoy prints its log itself.

mod advice;
mod conditions;
mod log;
mod pace;
mod refused_responses;
mod start;
mod stop;

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read};
use std::process::ExitStatus;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::{Duration, Instant};

use envoy_admin::Admin;
use idempotency_protect::built_in::Rules;
use idempotency_protect::store::Redis;
use idempotency_settings::Proxy;

use self::advice::Advice;
use self::pace::LogThrottle;
use self::refused_responses::RefusedResponses;
use crate::Error;
use crate::access_log::Contact;
use crate::event::{Event, Reporter, Work};
use crate::probes::Probes;
use crate::process::Child;

/// How many lines may wait to be printed.
const BACKLOG: usize = 4096;
/// How long the last lines of an Envoy that has ended may take.
const LAST_LINES: Duration = Duration::from_secs(5);
const REQUIREMENT: &str = "; it needs Envoy 1.36 or newer with V8, which ENVOY_PATH can name";

/// What an Envoy was started with.
pub struct Subject<'a> {
    pub proxy: &'a Proxy,
    pub redis: Option<&'a Redis>,
    pub rules: Rules,
    pub max_connections: u64,
}

pub struct Narrator<'a> {
    subject: Subject<'a>,
    reporter: &'a dyn Reporter,
    /// Disconnects once Envoy has ended.
    lines: Receiver<Line>,
    /// `None` until Envoy serves clients.
    admin: Option<Admin>,
    probes: Option<Probes>,
    /// The latest contact with the service, so that an outage is reported once.
    contact: Contact,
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
    checked_at: Option<Instant>,
}

enum Line {
    /// An entry of the access log.
    Access(String),
    /// A warning or an error of Envoy or the filter.
    Log(String),
}

impl<'a> Narrator<'a> {
    /// Reads the output of `envoy`, which must be piped.
    pub fn new(
        subject: Subject<'a>,
        envoy: &mut Child,
        probes: Option<Probes>,
        reporter: &'a dyn Reporter,
    ) -> Self {
        let (sender, lines) = mpsc::sync_channel(BACKLOG);
        if let Some((stdout, stderr)) = envoy.process.stdout.take().zip(envoy.process.stderr.take())
        {
            spawn_line_reader(stdout, Line::Access, sender.clone());
            spawn_line_reader(stderr, Line::Log, sender);
        }
        let tokens = subject.proxy.tokens.as_ref();

        Self {
            lacks_jwks: tokens.is_some_and(|tokens| tokens.keys.server().is_some()),
            subject,
            reporter,
            lines,
            admin: None,
            probes,
            contact: Contact::Answered,
            held_log: Some(Vec::new()),
            has_filter_run: false,
            uncovered: LogThrottle::default(),
            buffered: LogThrottle::default(),
            given_advice: BTreeSet::new(),
            refused: RefusedResponses::default(),
            refused_connections: 0,
            at_limit: LogThrottle::default(),
            streams: BTreeSet::new(),
            reported_work: None,
            checked_at: None,
        }
    }

    /// Builds the error for an Envoy that has ended by itself.
    pub fn describe_end(&mut self, status: ExitStatus) -> Error {
        self.relay_last_lines();

        if self.held_log.is_some() && self.admin.is_none() {
            return self.describe_failed_start(&format!("Envoy did not start ({status})"));
        }
        Error::interrupted(format!(
            "Envoy has ended ({status}): start the command again{}",
            self.take_held_log()
        ))
    }

    /// Adds Envoy's log to `what`. It also names the Envoy that is needed, unless the filter has run.
    pub fn describe_failed_start(&mut self, what: &str) -> Error {
        let requirement = if self.has_filter_run { "" } else { REQUIREMENT };
        Error::usage(format!("{what}{requirement}{}", self.take_held_log()))
    }

    pub fn relay_last_lines(&mut self) {
        self.relay_output(LAST_LINES);
    }

    fn warn(&self, message: &str) {
        self.reporter.event(Event::Warning(message));
    }
}

/// Starts a thread that sends each line of `output` to `sender`, wrapped by `kind`.
fn spawn_line_reader(
    output: impl Read + Send + 'static,
    kind: fn(String) -> Line,
    sender: SyncSender<Line>,
) {
    std::thread::spawn(move || {
        for bytes in BufReader::new(output).split(b'\n').map_while(Result::ok) {
            let line = kind(String::from_utf8_lossy(&bytes).into_owned());
            if sender.send(line).is_err() {
                break;
            }
        }
    });
}
