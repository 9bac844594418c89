//! What a survey keeps of the records that it passes. Its size doesn't depend on their number.

use std::collections::BTreeMap;
use std::time::Duration;

use idempotency_records::record::{Found, State};
use idempotency_records::scan::DIGITS;

use super::query::Query;

/// The most rows of a list in the overview, and of a search.
const MAX_LISTED: usize = 100;
const MAX_MATCHES: usize = 1_000;
/// The most combinations of state and rule that are counted apart.
const MAX_GROUPS: usize = 200;
/// Another program may have written a field of any length.
const MAX_TEXT_CHARACTERS: usize = 256;

/// A record in a list.
#[derive(Debug, Clone)]
pub struct Row {
    /// The store key.
    pub digits: String,
    pub state: State,
    pub rule: String,
    pub attempt: u64,
    pub created_ms: u64,
    /// Its age when it was read.
    pub age: Duration,
    pub request: String,
    pub trace: String,
}

/// The first rows in some order, and the number of the others.
#[derive(Debug, Clone, Default)]
pub struct Shortlist {
    rows: BTreeMap<(u64, String), Row>,
    pub left_out: u64,
}

/// A state, the reason of a failure, and a rule.
pub type Group = (&'static str, &'static str, String);

#[derive(Debug, Clone, Default)]
pub struct Tally {
    pub records: u64,
    pub groups: BTreeMap<Group, u64>,
    /// Newest first: the matches of a search, or else the records whose outcome is unknown.
    pub listed: Shortlist,
    /// Oldest first.
    pub running: Shortlist,
}

impl Row {
    pub fn of(found: &Found) -> Self {
        Self {
            digits: digits_of(found).to_owned(),
            state: found.state.clone(),
            rule: shortened(&found.rule),
            attempt: found.attempt,
            created_ms: found.created_ms,
            age: found.age,
            request: shortened(&found.request),
            trace: shortened(&found.trace),
        }
    }
}

impl Shortlist {
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.values()
    }

    pub fn count(&self) -> u64 {
        self.rows.len() as u64 + self.left_out
    }

    fn add(&mut self, rank: u64, row: Row, limit: usize) {
        self.remove(&row.digits);
        self.rows.insert((rank, row.digits.clone()), row);
        if self.rows.len() > limit {
            self.rows.pop_last();
            self.left_out += 1;
        }
    }

    fn add_by_newest(&mut self, row: Row, limit: usize) {
        self.add(u64::MAX - row.created_ms, row, limit);
    }

    fn remove(&mut self, digits: &str) {
        self.rows.retain(|(_, listed), _| listed != digits);
    }
}

impl Tally {
    /// Counts a record for the overview.
    pub fn count(&mut self, found: &Found) {
        self.records += 1;
        let reason = if let State::Failed { reason } = found.state { reason.as_str() } else { "" };
        let mut group = (found.state.word(), reason, shortened(&found.rule));
        if self.groups.len() >= MAX_GROUPS && !self.groups.contains_key(&group) {
            "(others)".clone_into(&mut group.2);
        }
        *self.groups.entry(group).or_default() += 1;
        match found.state {
            State::Failed { .. } | State::Abandoned { .. } => {
                self.listed.add_by_newest(Row::of(found), MAX_LISTED)
            }
            State::InFlight { .. } => self.running.add(found.created_ms, Row::of(found), MAX_LISTED),
            State::Completed | State::Unreadable { .. } => {}
        }
    }

    pub fn add_if_match(&mut self, found: &Found, query: &Query) {
        if query.matches(digits_of(found), [&found.request, &found.trace]) {
            self.listed.add_by_newest(Row::of(found), MAX_MATCHES);
        }
    }

    /// The matches among the rows, with which a search can begin.
    pub fn matches(&self, query: &Query) -> Self {
        let mut matches = Self::default();
        for row in self.listed.rows().filter(|row| query.matches(&row.digits, [&row.request, &row.trace])) {
            matches.listed.add_by_newest(row.clone(), MAX_MATCHES);
        }
        matches
    }

    /// Takes a record off the lists. The groups keep it until the next survey.
    pub fn remove(&mut self, digits: &str) {
        self.listed.remove(digits);
        self.running.remove(digits);
    }
}

pub fn digits_of(found: &Found) -> &str {
    found.redis_key.get(found.redis_key.len().saturating_sub(DIGITS)..).unwrap_or_default()
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARACTERS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tally_keeps_the_newest_and_counts_the_rest() {
        let mut tally = Tally::default();
        for number in (0..5_000_u64).map(|number| number * 7 % 5_000) {
            let nothing = Found::unreadable(&format!("idem:{number:064x}"), "", None);
            let (state, rule) = (State::Abandoned { since: Duration::ZERO }, number.to_string().repeat(500));
            tally.count(&Found { state, rule, created_ms: number, ..nothing });
        }
        let newest: Vec<u64> = tally.listed.rows().map(|row| row.created_ms).collect();
        assert_eq!(newest, (4_900..5_000).rev().collect::<Vec<_>>());
        assert_eq!((tally.listed.count(), tally.groups.values().sum::<u64>()), (5_000, 5_000));
        assert_eq!(tally.groups.len(), MAX_GROUPS + 1);
        assert!(tally.groups.keys().all(|(.., rule)| rule.len() <= MAX_TEXT_CHARACTERS));
    }
}
