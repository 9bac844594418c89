//! The overview, and what it shares with the search: both fill in while their survey runs.

use std::collections::BTreeSet;

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect};
use idempotency::record::Reason;
use idempotency_records::Error;
use idempotency_records::clock;
use serde::Deserialize;

use super::{Notice, Page, render, words};
use crate::console::Console;
use crate::survey::filter::{Filter, STATES, UNKNOWN};
use crate::survey::{Findings, Progress, Visit};
use crate::traffic::Chart;

/// The query of the address.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Params {
    pub q: String,
    /// The form of the filter always sends it, and the search field never does.
    pub state: Option<String>,
    pub reason: String,
    pub rule: String,
    /// These two are for [`crate::survey::Paging`].
    pub order: String,
    pub after: String,
    /// See [`crate::survey::Query::is_thorough`].
    pub all: Option<String>,
    poll: Option<String>,
    again: Option<String>,
}

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview<'a> {
    survey: Status,
    findings: Findings,
    /// The number of records in each state.
    totals: [(&'static str, u64); STATES.len()],
    groups: Vec<Group>,
    chart: Option<Chart>,
    choices: Choices<'a>,
    csrf_token: &'a str,
}

struct Group {
    state: &'static str,
    reason: &'static str,
    rule: String,
    count: u64,
}

/// The form of the filter.
pub struct Choices<'a> {
    /// The text of the search that it narrows.
    pub text: &'a str,
    pub filter: Filter,
    pub is_oldest_first: bool,
    /// The rules to suggest.
    pub rules: BTreeSet<String>,
}

/// How far a survey is.
pub struct Status {
    /// `None` once the survey has ended.
    pub percent: Option<u64>,
    pub failure: Option<Notice>,
}

impl Params {
    pub const fn visit(&self) -> Visit {
        if self.poll.is_some() {
            Visit::Poll
        } else if self.again.is_some() {
            Visit::Again
        } else {
            Visit::Load
        }
    }
}

impl Choices<'_> {
    /// Each state's value and name, and whether it is chosen.
    pub fn states(&self) -> Vec<(&'static str, &'static str, bool)> {
        let states = [("", "any"), (UNKNOWN, "failed or abandoned")].into_iter();
        let states = states.chain(STATES.map(|state| (state, words::state(state))));
        states
            .map(|(value, name)| (value, name, value == self.filter.state))
            .collect()
    }

    pub fn reasons(&self) -> [(&'static str, bool); Reason::ALL.len()] {
        Reason::ALL.map(|reason| (reason.as_str(), reason.as_str() == self.filter.reason))
    }
}

impl Status {
    pub fn from_findings(findings: &Findings, console: &Console) -> Self {
        match &findings.progress {
            Progress::Running { percent } => Self {
                percent: Some(*percent),
                failure: None,
            },
            // The next poll starts it again.
            Progress::Dropped => Self {
                percent: Some(0),
                failure: None,
            },
            Progress::Done { .. } => Self {
                percent: None,
                failure: None,
            },
            Progress::Failed { why, .. } => Self {
                percent: None,
                failure: Some(Notice::from_error(Error::store(why), console)),
            },
        }
    }

    pub fn code(&self) -> StatusCode {
        self.failure
            .as_ref()
            .map_or(StatusCode::OK, |notice| notice.status)
    }

    pub const fn is_complete(&self) -> bool {
        self.percent.is_none() && self.failure.is_none()
    }
}

/// Renders the overview from what its survey has found so far.
pub fn overview(console: &Console, params: &Params) -> Page {
    let findings = console
        .surveys
        .start_or_poll(None, params.visit(), || console.load_config().ok());

    // Drop `again` from the address, or each reload would start another survey.
    if params.visit() == Visit::Again {
        return Ok(Redirect::to("/").into_response());
    }

    let totals = STATES.map(|state| {
        let total = groups_in_state(&findings, state)
            .map(|group| group.count)
            .sum();
        (state, total)
    });
    let groups = STATES
        .into_iter()
        .flat_map(|state| groups_in_state(&findings, state))
        .collect();
    let chart = console
        .traffic
        .as_ref()
        .map(|traffic| traffic.chart(clock::now()));
    let mut survey = Status::from_findings(&findings, console);
    if let Err(error) = console.surveys.check_store(&findings) {
        survey.failure = Some(Notice::from_error(Error::store(error.message), console));
    }

    let rules = findings
        .tally
        .groups
        .keys()
        .map(|(.., rule)| rule.clone())
        .collect();
    let choices = Choices {
        text: "",
        filter: Filter {
            state: UNKNOWN,
            ..Filter::default()
        },
        is_oldest_first: false,
        rules,
    };

    let page = Overview {
        survey,
        findings,
        totals,
        groups,
        chart,
        choices,
        csrf_token: &console.csrf_token,
    };
    Ok(render(page.survey.code(), &page))
}

fn groups_in_state(findings: &Findings, wanted: &'static str) -> impl Iterator<Item = Group> {
    findings
        .tally
        .groups
        .iter()
        .filter(move |((state, ..), _)| *state == wanted)
        .map(|((state, reason, rule), count)| Group {
            state,
            reason,
            rule: rule.clone(),
            count: *count,
        })
}
