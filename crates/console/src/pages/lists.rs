//! The overview and the search, which fill in while their survey runs.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect};
use idempotency_records::Error;
use idempotency_records::scan::DIGITS;
use idempotency_records::store::Kind;
use serde::Deserialize;

use super::{Notice, Page, render, words};
use crate::clock;
use crate::console::Console;
use crate::survey::{Findings, Progress, Query, Visit};
use crate::traffic::Chart;

/// The states, with those first that need an operator.
const STATES: [&str; 5] = ["failed", "abandoned", "in_flight", "completed", "unreadable"];

/// The query of the address.
#[derive(Deserialize)]
pub struct Asked {
    #[serde(default)]
    q: String,
    poll: Option<String>,
    again: Option<String>,
}

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview {
    survey: Status,
    findings: Findings,
    /// The number of records in each state.
    totals: [(&'static str, u64); STATES.len()],
    groups: Vec<Group>,
    chart: Option<Chart>,
}

struct Group {
    state: &'static str,
    reason: &'static str,
    rule: String,
    count: u64,
}

#[derive(Template)]
#[template(path = "search.html")]
struct Search<'a> {
    text: &'a str,
    kind: Kind,
    survey: Status,
    findings: Findings,
}

/// How far a survey is.
struct Status {
    /// `None` once it has ended.
    percent: Option<u64>,
    failure: Option<Notice>,
}

impl Asked {
    const fn visit(&self) -> Visit {
        match (&self.poll, &self.again) {
            (Some(_), _) => Visit::Poll,
            (None, Some(_)) => Visit::Again,
            (None, None) => Visit::Load,
        }
    }
}

impl Status {
    fn of(findings: &Findings, console: &Console) -> Self {
        match &findings.progress {
            Progress::Running { percent } => Self { percent: Some(*percent), failure: None },
            // The next poll starts it again.
            Progress::Dropped => Self { percent: Some(0), failure: None },
            Progress::Done { .. } => Self { percent: None, failure: None },
            Progress::Failed { why } => {
                Self { percent: None, failure: Some(Notice::of(Error::store(why), console)) }
            }
        }
    }

    fn code(&self) -> StatusCode {
        self.failure.as_ref().map_or(StatusCode::OK, |notice| notice.status)
    }

    const fn is_complete(&self) -> bool {
        self.percent.is_none() && self.failure.is_none()
    }
}

pub fn overview(console: &Console, asked: &Asked) -> Page {
    let findings = console.surveys.findings(None, asked.visit());
    // Otherwise a reload would start over again.
    if asked.visit() == Visit::Again {
        return Ok(Redirect::to("/").into_response());
    }
    let of_state = |wanted: &'static str| {
        let groups = findings.tally.groups.iter().filter(move |((state, ..), _)| *state == wanted);
        groups.map(|((state, reason, rule), count)| Group {
            state,
            reason,
            rule: rule.clone(),
            count: *count,
        })
    };
    let totals = STATES.map(|state| (state, of_state(state).map(|group| group.count).sum()));
    let groups = STATES.into_iter().flat_map(of_state).collect();
    let chart = console.traffic.as_ref().map(|traffic| traffic.chart(clock::now()));
    let survey = Status::of(&findings, console);
    Ok(render(survey.code(), &Overview { survey, findings, totals, groups, chart }))
}

pub fn search(console: &Console, asked: &Asked) -> Page {
    let query = Query::parse(&asked.q, &console.key_prefix)
        .map_err(|advice| Notice::new(StatusCode::UNPROCESSABLE_ENTITY, "Nothing to search for", advice))?;
    if let Query { digits: Some(digits), id: None } = &query
        && digits.len() == DIGITS
    {
        return Ok(Redirect::to(&format!("/records/{digits}")).into_response());
    }
    let sought = query.id.clone().or_else(|| query.digits.clone()).unwrap_or_default();
    let findings = console.surveys.findings(Some(query), asked.visit());
    let survey = Status::of(&findings, console);
    Ok(render(survey.code(), &Search { text: &sought, kind: console.store.kind(), survey, findings }))
}
