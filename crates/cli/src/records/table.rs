//! Formats a table with one line per record.

use idempotency_records::record::Found;
use serde::{Deserialize, Serialize};

use super::show::{coarse, non_empty, request, state};
use crate::output::STRONG;

/// The texts of a record's line.
#[derive(Serialize, Deserialize)]
pub struct Cells {
    key: String,
    claimed: String,
    expires: String,
    attempt: u64,
    rule: String,
    /// With its colours.
    state: String,
    request: String,
}

/// The layout of a table, which must have measured all its lines before it formats one.
#[derive(Default)]
pub struct Columns {
    key_width: usize,
    rule_width: usize,
    state_width: usize,
    has_requests: bool,
}

/// Formats a whole table.
pub fn table(records: &[Found]) -> String {
    let rows: Vec<Cells> = records.iter().map(Cells::new).collect();
    let mut columns = Columns::default();
    for cells in &rows {
        columns.measure(cells);
    }

    let store = records.first().map_or("", |found| found.store.name());
    let mut out = columns.heading(store);
    out.extend(rows.iter().map(|cells| columns.line(cells)));
    out
}

impl Cells {
    pub fn new(found: &Found) -> Self {
        Self {
            key: found.name.clone(),
            claimed: format!("{} ago", coarse(found.age)),
            expires: found.expires_in.map_or_else(|| "never".to_owned(), coarse),
            attempt: found.attempt,
            rule: non_empty(&found.rule).unwrap_or("-").to_owned(),
            state: state(&found.state),
            request: request(found),
        }
    }

    fn visible_state_len(&self) -> usize {
        anstream::adapter::strip_str(&self.state)
            .map(str::len)
            .sum()
    }
}

impl Columns {
    /// Widens the columns to fit a line, and their headings.
    pub fn measure(&mut self, cells: &Cells) {
        self.key_width = self.key_width.max(cells.key.len());
        self.rule_width = self.rule_width.max(cells.rule.len()).max("RULE".len());
        let state_width = cells.visible_state_len().max("STATE".len());
        self.state_width = self.state_width.max(state_width);
        self.has_requests |= !cells.request.is_empty();
    }

    pub fn heading(&self, store: &str) -> String {
        let Self {
            key_width,
            rule_width,
            state_width,
            has_requests,
        } = *self;
        let key_heading = format!("KEY IN {}", store.to_uppercase());
        let last_headings = if has_requests {
            format!("{:<state_width$}  REQUEST", "STATE")
        } else {
            "STATE".to_owned()
        };

        format!(
            "{STRONG}{key_heading:<key_width$}  {:>11}  {:>8}  {:>7}  {:<rule_width$}  {last_headings}{STRONG:#}\n",
            "CLAIMED", "EXPIRES", "ATTEMPT", "RULE"
        )
    }

    /// The key must come first: `--redis-key -` takes the first word of a line, so that must be
    /// nothing that a client can choose.
    pub fn line(&self, cells: &Cells) -> String {
        let Cells {
            key,
            claimed,
            expires,
            attempt,
            rule,
            state,
            request,
        } = cells;
        let key_width = self.key_width;
        let rule_width = self.rule_width;
        let gap = if request.is_empty() {
            0
        } else {
            (self.state_width + 2).saturating_sub(cells.visible_state_len())
        };

        format!(
            "{key:<key_width$}  {claimed:>11}  {expires:>8}  {attempt:>7}  {rule:<rule_width$}  {state}{:gap$}{request}\n",
            ""
        )
    }
}
