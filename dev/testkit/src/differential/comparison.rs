//! Compares what a request did before and after `--into`.

use std::collections::BTreeSet;

use super::case::{Execution, Probe};
use super::client::Exchange;
use super::facts::{LOG_PREFIX, Records, may_differ_if_detached};
use super::scenario::Scenario;

/// One request of a scenario, each time that an Envoy has answered it.
pub struct Trial<'s> {
    pub scenario: &'s Scenario,
    pub probe: &'s Probe,
    pub before: Vec<Exchange>,
    pub after: Vec<Exchange>,
    /// The forged headers that may reach the service.
    pub unused_names: Vec<String>,
}

impl Trial<'_> {
    /// Describes all that is wrong, if anything is.
    pub fn failure(&self, records: &Records) -> Option<String> {
        let mut errors = self.unmet_expectations(records);

        let mut seen = BTreeSet::new();
        for exchange in &self.after {
            for error in self.differences(records, exchange) {
                if seen.insert(error.clone()) {
                    errors.push(format!("with {} forged: {error}", exchange.forgery));
                }
            }
        }

        if errors.is_empty() {
            return None;
        }
        Some(format!(
            "{}: {} {} {:?}\n    {}",
            self.scenario.title(),
            self.probe.method,
            self.probe.path,
            self.probe.headers,
            errors.join("\n    ")
        ))
    }

    /// Checks that the request exercises its case. In a combination, another case may interfere.
    fn unmet_expectations(&self, records: &Records) -> Vec<String> {
        let mut errors = Vec::new();
        if self.scenario.cases.len() > 1 {
            return errors;
        }

        let mut facts = BTreeSet::new();
        for exchange in &self.before {
            facts.extend(records.facts(self.scenario, exchange));

            let runs = records.runs_of(exchange).len();
            if runs != self.probe.runs {
                errors.push(format!("before --into, the service ran {runs} times"));
            }
        }

        let has = |text: &String| facts.iter().any(|fact| fact.contains(text));
        for text in self.probe.shows.iter().filter(|text| !has(text)) {
            errors.push(format!("before --into, no fact has `{text}`"));
        }
        for text in self.probe.lacks.iter().filter(|text| has(text)) {
            errors.push(format!("before --into, a fact has `{text}`"));
        }

        if !errors.is_empty() {
            errors.push(format!("the facts: {facts:?}"));
        }
        errors
    }

    fn differences(&self, records: &Records, after: &Exchange) -> Vec<String> {
        let mut errors = Vec::new();

        // This includes the retry.
        let runs = records.runs_of(after).len();
        if runs > 1 {
            errors.push(format!("the service ran {runs} times"));
        }

        let execution = records.execution_of(after);
        let expected = self.probe.execution.unwrap_or(self.scenario.execution());
        if runs > 0 && execution != expected {
            errors.push(format!("it ran {execution:?}, and not {expected:?}"));
        }

        // Where Envoy draws the host, the log and the response must be those of the drawn one.
        let host = records.host_of(after);
        let mut befores = self.before.iter();
        let before = befores
            .find(|before| records.host_of(before) == host)
            .unwrap_or(&self.before[0]);

        let old_facts = records.facts(self.scenario, before);
        let new_facts = records.facts(self.scenario, after);
        let mut lost = without(&old_facts, &new_facts);
        let mut gained = without(&new_facts, &old_facts);
        gained.retain(|fact| !self.is_unused_header(fact));
        if execution == Execution::Detached {
            lost.retain(|fact| !may_differ_if_detached(self.scenario, fact));
            gained.retain(|fact| !may_differ_if_detached(self.scenario, fact));
            errors.extend(self.take_second_log_lines(&mut gained));
        }

        errors.extend(lost.iter().map(|fact| format!("only before: {fact}")));
        errors.extend(gained.iter().map(|fact| format!("only after:  {fact}")));
        errors
    }

    fn is_unused_header(&self, fact: &str) -> bool {
        let fact = fact.to_ascii_lowercase();
        let mut names = self.unused_names.iter();
        names.any(|name| fact.starts_with(&format!("service: {name}:")))
    }

    /// Removes the lines that the cases expect from the second listener.
    fn take_second_log_lines(&self, gained: &mut Vec<String>) -> Option<String> {
        let cases = self.scenario.cases.iter();

        for _ in 0..cases.map(|case| case.doubled_logs).sum() {
            let Some(index) = gained.iter().position(|fact| fact.starts_with(LOG_PREFIX)) else {
                return Some("a log lacks its second line".to_owned());
            };
            gained.remove(index);
        }

        None
    }
}

/// Subtracts one list from another. A fact that occurs twice counts twice.
fn without(facts: &[String], others: &[String]) -> Vec<String> {
    let mut rest = facts.to_vec();

    for other in others {
        if let Some(index) = rest.iter().position(|fact| fact == other) {
            rest.remove(index);
        }
    }

    rest
}
