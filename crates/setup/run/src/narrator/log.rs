//! Turns the lines that Envoy prints into events.

use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use envoy_templates::run::PLUGIN;
use idempotency::config::StoreConfig;
use idempotency::store::embedded::{default_namespace, other_rules_warning};
use idempotency_protect::built_in::Rules;

use super::advice::Advice;
use super::{Line, Narrator};
use crate::access_log::{AccessLogEntry, Contact};
use crate::event::Event;
use crate::process::network;

const END_PAUSE: Duration = Duration::from_millis(10);

impl Narrator<'_> {
    /// Blocks for `duration`, and reports the lines that Envoy prints meanwhile. Returns early
    /// after the last line of an Envoy that has ended.
    pub fn relay_output(&mut self, duration: Duration) {
        let start = Instant::now();
        while let Some(left) = duration.checked_sub(start.elapsed()) {
            match self.lines.recv_timeout(left) {
                Ok(Line::Access(line)) => self.report_access(&line),
                Ok(Line::Log(line)) => self.report_log(&line),
                Err(RecvTimeoutError::Timeout) => return,
                // The pause keeps a caller that waits for the process from spinning.
                Err(RecvTimeoutError::Disconnected) => {
                    return std::thread::sleep(left.min(END_PAUSE));
                }
            }
        }
    }

    /// Reports the events and the advice that one line of the access log calls for, and tracks the
    /// open streams.
    fn report_access(&mut self, line: &str) {
        let Ok(entry) = serde_json::from_str::<AccessLogEntry>(line) else {
            return;
        };

        if let Some(request) = entry.request() {
            self.reporter.event(Event::Request(request));
        }
        if let Some(path) = entry.uncovered_post()
            && let Some(more) = self.uncovered.admit(Instant::now())
        {
            self.reporter.event(Event::Uncovered { path, more });
        }
        if let Some(path) = entry.buffered_stream()
            && let Some(more) = self.buffered.admit(Instant::now())
        {
            self.reporter.event(Event::BufferedStream { path, more });
        }

        let trust = &self.subject.proxy.trust;
        for advice in Advice::for_entry(&entry, &self.subject.rules.settings.config, trust) {
            if self.given_advice.insert(advice) {
                self.warn(advice.text());
            }
        }
        if let Some(path) = entry.refused_response() {
            self.report_refused_response(path);
        }
        if let Some(path) = entry.cut_response() {
            self.report_cut_response(path);
        }

        match entry.stream() {
            Some((name, true)) => drop(self.streams.insert(name.to_owned())),
            Some((name, false)) => drop(self.streams.remove(name)),
            None => {}
        }
        if let Some(contact) = entry.contact() {
            self.report_contact(contact);
        }
    }

    /// Reports how the service was reached, if that differs from the last time.
    pub(super) fn report_contact(&mut self, contact: Contact) {
        if std::mem::replace(&mut self.contact, contact) == contact {
            return;
        }

        // Of several addresses of a name, Envoy only reports how the last one failed.
        let upstream = &self.subject.proxy.upstream;
        let is_tls_failure = contact == Contact::NoConnection
            && upstream.is_tls
            && network::try_connect(upstream).is_ok();
        let contact = if is_tls_failure {
            Contact::NoHandshake
        } else {
            contact
        };
        self.reporter.event(Event::Contact { upstream, contact });
    }

    /// Reports a line of Envoy's log as a warning, unless it is expected. While Envoy loads a
    /// configuration, the line is held back.
    fn report_log(&mut self, line: &str) {
        if self.handle_http_client_line(line) {
            return;
        }

        // Envoy puts `wasm log NAME ROOT_ID VM_ID: ` before the filter's lines.
        let filter_message = line
            .strip_prefix("wasm log")
            .and_then(|rest| rest.split_once(": "))
            .map(|(_, message)| message);
        self.has_filter_run |= filter_message.is_some();
        let message = filter_message.unwrap_or(line);
        if message.trim().is_empty() || self.is_expected(message) {
            return;
        }

        match &mut self.held_log {
            Some(held) if held.iter().any(|earlier| earlier == message) => {}
            Some(held) => held.push(message.to_owned()),
            None => self.warn(message),
        }
    }

    /// Whether the filter logs this message although nothing is wrong. That is so for the warnings
    /// that the runner reports itself, and for the one about two filters that share a table: after
    /// a reload, the second filter replaces the first.
    fn is_expected(&self, message: &str) -> bool {
        let config = &self.subject.rules.settings.config;
        let namespace = match &config.store {
            StoreConfig::SharedData(table) => Some(
                table
                    .namespace
                    .clone()
                    .unwrap_or_else(|| default_namespace(PLUGIN.as_bytes(), PLUGIN.as_bytes())),
            ),
            StoreConfig::Redis(_) => None,
        };

        config.warnings.iter().any(|warning| warning == message)
            || namespace.is_some_and(|namespace| other_rules_warning(&namespace) == message)
    }

    /// Holds the log back while Envoy loads a configuration.
    pub fn hold_log(&mut self) {
        self.held_log = Some(Vec::new());
    }

    /// Takes the rules that Envoy has loaded, and reports what is new about them.
    pub fn follow(&mut self, rules: Rules) {
        let old = std::mem::replace(&mut self.subject.rules, rules);
        self.report_warnings_and_held_log(&old.warnings);
    }

    /// Reports the warnings about the configuration in use, except for those that are `known`, and
    /// then the log lines that were held back.
    pub(super) fn report_warnings_and_held_log(&mut self, known: &[String]) {
        for warning in &self.subject.rules.warnings {
            if !known.contains(warning) {
                self.warn(warning);
            }
        }

        for line in self.held_log.take().unwrap_or_default() {
            self.report_log(&line);
        }
    }

    /// Takes the lines that Envoy logged while it loaded a configuration, formatted as the end of
    /// an error message.
    pub fn take_held_log(&mut self) -> String {
        self.held_log
            .take()
            .unwrap_or_default()
            .iter()
            .flat_map(|line| ["\n  ", line])
            .collect()
    }
}
