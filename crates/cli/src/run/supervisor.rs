//! Accompanies the running Envoy: waits for its start, passes on changes of the configuration, and drains it.

#![allow(clippy::disallowed_methods, reason = "a real process runs in real time")]

use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use idempotency::config::Config;
use idempotency_manifest::File;

use super::access_log::{Contact, Entry};
use super::admin::Admin;
use super::console::{Console, Reserved};
use super::envoy::{Envoy, Line};
use super::folder::Folder;
use super::plugin::Plugin;
use super::report::Report;
use super::signals::Signals;
use super::watch::Watch;
use super::{Setup, change, rights};
use crate::exit::{Exit, Failure};
use crate::network;

/// The time between two looks at the signals, the file or Envoy's statistics.
const TICK: Duration = Duration::from_millis(100);
/// How long Envoy may take to start, or to answer a change.
const PATIENCE: Duration = Duration::from_secs(60);
const REQUIREMENT: &str = "; it needs Envoy 1.36 or newer with V8, which ENVOY_PATH can name";
const FILTER_STATS: &str = "^extension_config_discovery.http_filter.idempotency.";
const ROUTE_STATS: &str = r"\.rds\.(ingress|execution)\.update_attempt$";
/// Requests at either listener, claims, and results that the store has not accepted.
const WORK_STATS: &str =
    r"^http.(ingress|idempotency_execute).downstream_rq_active$|^wasmcustom.idempotency.(in_flight|outbox)$";
/// The filter's warning that two filters may share a table. Here the second always replaces the first.
const SHARED_TABLE: &str = "was opened by a configuration with other rules";

pub struct Supervisor<'a> {
    setup: &'a Setup<'a>,
    folder: &'a Folder,
    report: &'a Report,
    envoy: Envoy,
    admin: Admin,
    console: Option<Console>,
    signals: Signals,
    /// The configuration with which Envoy started.
    first: Config,
    earlier: change::Earlier,
    plugin: Plugin,
    /// How many filters Envoy was given after the first.
    version: usize,
    /// The longest time that a request may take, under any configuration so far.
    longest: Duration,
    /// The latest contact with the service, so that an outage is reported once.
    contact: Contact,
    /// While Envoy loads a configuration, its log is kept here, as the reason of a failure.
    held_log: Option<Vec<String>>,
    /// The filter has logged something, so this Envoy can run it.
    has_filter_run: bool,
}

/// How many filters Envoy has taken, and how many it has not.
#[derive(PartialEq, Eq)]
struct FilterAnswers {
    loaded: u64,
    rejected: u64,
}

/// Why a wait ended without its result.
enum Interruption {
    Signal,
    Deadline,
    EnvoyEnded,
    /// Envoy runs, but has rejected the first filter.
    NoFilter,
}

impl<'a> Supervisor<'a> {
    pub fn new(
        setup: &'a Setup<'a>,
        plugin: Plugin,
        envoy: Envoy,
        folder: &'a Folder,
        signals: Signals,
        report: &'a Report,
    ) -> Self {
        let (admin, first, longest) = (Admin::of(folder), plugin.config.clone(), plugin.patience());
        Self {
            setup,
            folder,
            report,
            envoy,
            admin,
            console: None,
            signals,
            first,
            earlier: change::Earlier::default(),
            plugin,
            version: 0,
            longest,
            contact: Contact::Answered,
            held_log: Some(Vec::new()),
            has_filter_run: false,
        }
    }

    /// Returns when Envoy has ended.
    pub fn run(mut self, console: Option<Reserved>, watch: Option<Watch>) -> Result<Exit, Failure> {
        match self.start(console).and_then(|()| self.serve(watch)) {
            Ok(()) | Err(Interruption::Signal) => self.stop(),
            Err(Interruption::Deadline) => Err(Failure::usage(format!(
                "Envoy did not start within {} s{}",
                PATIENCE.as_secs(),
                self.reason()
            ))),
            Err(Interruption::NoFilter) => Err(Failure::usage(format!(
                "Envoy did not load the filter{}{}",
                self.requirement(),
                self.reason()
            ))),
            Err(Interruption::EnvoyEnded) => Err(self.ended()),
        }
    }

    fn start(&mut self, console: Option<Reserved>) -> Result<(), Interruption> {
        let listen = self.wait(Some(PATIENCE), Admin::listening)?;
        if self.wait(Some(PATIENCE), filter_answers)?.rejected > 0 {
            self.relay(TICK)?;
            return Err(Interruption::NoFilter);
        }
        if self.setup.redis.is_some() {
            // Envoy doesn't wait for the slots of a Redis Cluster.
            self.wait(Some(PATIENCE), |admin| {
                admin
                    .stats("^cluster.redis.membership_total$")
                    .filter(|stats| stats.sum("membership_total") > 0)
            })?;
        }
        let admin = self.admin.address();
        let opened =
            console.map(|console| console.open(&self.plugin, self.admin.clone(), self.report.audit()));
        let url = opened.iter().flatten().map(|console| console.url.as_str()).next();
        self.report.listening(self.setup, &self.plugin.config, listen, admin, url);
        // The service is protected without it, too.
        self.console = opened.transpose().unwrap_or_else(|error| {
            self.report.warning(&format!("the console can't start: {error}"));
            None
        });
        self.report_warnings(&[]);
        self.report.open_ports(self.setup);
        if network::reach(&self.setup.upstream).is_err() {
            self.report_contact(Contact::NoConnection);
        }
        Ok(())
    }

    fn serve(&mut self, mut watch: Option<Watch>) -> Result<(), Interruption> {
        loop {
            let changed = self.wait(None, |_| watch.as_mut()?.look())?;
            let loaded = changed.and_then(|file| Ok((self.prepare(&file)?, file.name)));
            match loaded {
                Ok((plugin, name)) => self.apply(plugin, &name)?,
                Err(failure) => self.report.not_reloaded(&failure),
            }
        }
    }

    /// Loads a changed file, unless the running Envoy can't take it.
    fn prepare(&self, file: &File) -> Result<Plugin, Failure> {
        let plugin = Plugin::load(file, self.setup)?;
        if let Some(why) = change::refusal(&self.first, &self.earlier, &self.plugin.config, &plugin.config) {
            return Err(Failure::refused(format!("{}: {why}", file.name)));
        }
        rights::check_change(self.setup.redis.as_ref(), &self.plugin.config, &plugin.config)?;
        Ok(plugin)
    }

    fn apply(&mut self, plugin: Plugin, name: &str) -> Result<(), Interruption> {
        self.longest = self.longest.max(plugin.patience());
        self.held_log = Some(Vec::new());
        let pushed = match self.push(&plugin) {
            Err(Interruption::Deadline) => Err(Failure::usage("Envoy did not answer")),
            pushed => pushed?,
        };
        if let Err(failure) = pushed {
            let message = format!("{name}: {failure}{}", self.reason());
            self.report.not_reloaded(&Failure { message, ..failure });
            return Ok(());
        }
        let old = std::mem::replace(&mut self.plugin, plugin);
        if let Some(console) = &self.console {
            console.follow(&self.plugin);
        }
        self.report.reloaded(name);
        for consequence in change::consequences(&self.earlier, &old.config, &self.plugin.config) {
            self.report.warning(&consequence);
        }
        self.report_warnings(&old.warnings);
        self.earlier.add(old.config, self.longest);
        Ok(())
    }

    /// Gives Envoy the filter and then its routes, and waits until it uses them.
    fn push(&mut self, plugin: &Plugin) -> Result<Result<(), Failure>, Interruption> {
        let route_updates = |admin: &Admin| Some(admin.stats(ROUTE_STATS)?.sum(""));
        let (before, routes_before) =
            self.wait(Some(PATIENCE), |admin| filter_answers(admin).zip(route_updates(admin)))?;
        self.version += 1;
        if let Err(failure) = self.folder.write_filter(plugin, self.version) {
            return Ok(Err(failure));
        }
        let after = self.wait(Some(PATIENCE), |admin| filter_answers(admin).filter(|now| *now != before))?;
        if after.rejected > before.rejected {
            // The reason is in the log, which arrives by another way.
            self.relay(TICK)?;
            return Ok(Err(Failure::usage("Envoy rejected it")));
        }
        if let Err(failure) = self.folder.write_routes(plugin) {
            self.report.warning(&format!("the time limits stay as they were: {failure}"));
            return Ok(Ok(()));
        }
        self.wait(Some(PATIENCE), |admin| route_updates(admin).filter(|now| *now >= routes_before + 2))?;
        Ok(Ok(()))
    }

    /// Lets the running requests finish and be stored, and ends Envoy.
    fn stop(mut self) -> Result<Exit, Failure> {
        self.held_log = None;
        let mut console = self.console.take();
        console.iter_mut().for_each(Console::close);
        let mut is_closed = self.admin.close_for_clients().is_some();
        // A program that passes a signal on, such as `make` or `timeout`, makes the first one arrive twice.
        let _ = self.relay(TICK);
        self.signals.take();
        self.report.stopping();
        // Two looks in a row, because the workers learn a moment later that they must refuse requests.
        let (mut was_idle, report) = (false, self.report);
        let drained = self.wait(Some(self.longest), |admin| {
            is_closed = is_closed || admin.close_for_clients().is_some();
            let is_idle = is_closed && admin.stats(WORK_STATS).is_some_and(|stats| stats.sum("") == 0);
            let is_audited = console.iter().all(Console::has_ended) && !report.owes_audit_lines();
            (std::mem::replace(&mut was_idle, is_idle) && is_idle && is_audited).then_some(())
        });
        let is_stored = match drained {
            Ok(()) => true,
            Err(Interruption::EnvoyEnded) => return Err(self.ended()),
            // What is left may be requests without a claim, such as downloads.
            Err(_) => self
                .admin
                .stats(WORK_STATS)
                .is_some_and(|stats| stats.sum(".in_flight") + stats.sum(".outbox") == 0),
        };
        self.envoy.terminate();
        let _ = self.wait(Some(Duration::from_secs(5)), |_| None::<()>);
        if !is_stored {
            let message =
                "stopped before all results were stored: those requests may have run, as after a crash";
            return Err(Failure::findings(message.to_owned()));
        }
        drop(console);
        if self.report.owes_audit_lines() {
            return Err(Failure::findings("stopped before all audit lines were printed".to_owned()));
        }
        self.report.stopped();
        Ok(Exit::Ok)
    }

    /// Calls `probe` once a tick until it has a result, and prints Envoy's lines in the meantime.
    fn wait<T>(
        &mut self,
        limit: Option<Duration>,
        mut probe: impl FnMut(&Admin) -> Option<T>,
    ) -> Result<T, Interruption> {
        let start = Instant::now();
        loop {
            if self.signals.take() {
                return Err(Interruption::Signal);
            }
            if let Some(result) = probe(&self.admin) {
                return Ok(result);
            }
            if limit.is_some_and(|limit| start.elapsed() > limit) {
                return Err(Interruption::Deadline);
            }
            self.relay(TICK)?;
        }
    }

    /// Prints Envoy's lines for this long.
    fn relay(&mut self, duration: Duration) -> Result<(), Interruption> {
        let start = Instant::now();
        while let Some(left) = duration.checked_sub(start.elapsed()) {
            match self.envoy.next_line(left) {
                Ok(Line::Access(line)) => self.report_access(&line),
                Ok(Line::Log(line)) => self.report_log(&line),
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => return Err(Interruption::EnvoyEnded),
            }
        }
        Ok(())
    }

    fn report_access(&mut self, line: &str) {
        let Ok(entry) = serde_json::from_str::<Entry>(line) else { return };
        if let Some(request) = entry.request() {
            self.report.request(&request);
        }
        if let Some(contact) = entry.contact() {
            self.report_contact(contact);
        }
    }

    fn report_contact(&mut self, contact: Contact) {
        if std::mem::replace(&mut self.contact, contact) == contact {
            return;
        }
        // Of several addresses of a name, Envoy only reports how the last one failed.
        let upstream = &self.setup.upstream;
        let is_tls = contact == Contact::NoConnection && upstream.is_tls && network::reach(upstream).is_ok();
        self.report.contact(upstream, if is_tls { Contact::NoHandshake } else { contact });
    }

    fn report_log(&mut self, line: &str) {
        // Envoy puts `wasm log NAME ROOT_ID VM_ID: ` before the filter's lines.
        let own = line.strip_prefix("wasm log").and_then(|rest| rest.split_once(": "));
        self.has_filter_run |= own.is_some();
        let message = own.map_or(line, |(_, own)| own);
        let is_known = self.plugin.warnings.iter().chain(&self.plugin.allowed).any(|it| it == message);
        if is_known || message.trim().is_empty() || message.contains(SHARED_TABLE) {
            return;
        }
        match &mut self.held_log {
            Some(held) if held.iter().any(|earlier| earlier == message) => {}
            Some(held) => held.push(message.to_owned()),
            None => self.report.warning(message),
        }
    }

    /// Prints the warnings about the configuration in use, except for those that are `known`.
    fn report_warnings(&mut self, known: &[String]) {
        for warning in self.plugin.warnings.iter().filter(|warning| !known.contains(warning)) {
            self.report.warning(warning);
        }
        for line in self.held_log.take().unwrap_or_default() {
            self.report_log(&line);
        }
    }

    /// What Envoy logged while it loaded a configuration, as the end of a message.
    fn reason(&mut self) -> String {
        self.held_log.take().unwrap_or_default().iter().flat_map(|line| ["\n  ", line]).collect()
    }

    /// Advice for a start that failed, unless Envoy's version can't be the reason.
    const fn requirement(&self) -> &'static str {
        if self.has_filter_run { "" } else { REQUIREMENT }
    }

    fn ended(&mut self) -> Failure {
        let status = self.envoy.kill().map_or_else(|error| error.to_string(), |status| status.to_string());
        if self.held_log.is_some() && self.version == 0 {
            return Failure::usage(format!(
                "Envoy did not start ({status}){}{}",
                self.requirement(),
                self.reason()
            ));
        }
        Failure::findings(format!("Envoy has ended ({status}): start the command again{}", self.reason()))
    }
}

fn filter_answers(admin: &Admin) -> Option<FilterAnswers> {
    let stats = admin.stats(FILTER_STATS)?;
    let rejected = stats.sum(".update_rejected") + stats.sum(".update_failure");
    Some(FilterAnswers { loaded: stats.sum(".config_reload"), rejected })
}
