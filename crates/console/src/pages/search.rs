//! The page of a search or a filter, which also says where it couldn't look.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect};
use idempotency_records::blind_spot::BlindSpot;
use idempotency_records::scan::DIGITS;
use idempotency_records::store::Kind;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::lists::{Asked, Choices, Status};
use super::{Notice, Page, render, words};
use crate::console::Console;
use crate::survey::filter::Filter;
use crate::survey::{Findings, Query, Reach};

#[derive(Template)]
#[template(path = "search.html")]
struct Search<'a> {
    text: &'a str,
    kind: Kind,
    survey: Status,
    findings: Findings,
    /// What was not searched.
    gaps: Vec<String>,
    /// The address of the same search in all records, if it has left some out.
    thorough: Option<String>,
    is_only_digits: bool,
    choices: Choices<'a>,
    csrf_token: &'a str,
}

pub fn show(console: &Console, asked: &Asked) -> Page {
    let query = read(asked, &console.key_prefix).map_err(|advice| {
        Notice::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "Nothing to search for",
            advice,
        )
    })?;
    if let Some(digits) = query
        .digits
        .as_ref()
        .filter(|digits| query.is_only_digits() && digits.len() == DIGITS)
    {
        return Ok(Redirect::to(&format!("/records/{digits}")).into_response());
    }
    let config = console.config().ok();
    let rules = config
        .iter()
        .flat_map(|config| &config.rules)
        .map(|rule| rule.name.clone())
        .collect();
    let findings = console
        .surveys
        .findings(Some(query.clone()), asked.visit(), || config);
    let survey = Status::of(&findings, console);
    let page = Search {
        text: query.text(),
        kind: console.store.kind(),
        gaps: gaps(&query, &findings),
        thorough: (findings.reach != Reach::All).then(|| thorough(asked)),
        is_only_digits: query.is_only_digits(),
        choices: Choices {
            text: &asked.q,
            filter: query.filter.clone(),
            rules,
        },
        csrf_token: &console.csrf_token,
        survey,
        findings,
    };
    Ok(render(page.survey.code(), &page))
}

fn read(asked: &Asked, key_prefix: &str) -> Result<Query, &'static str> {
    let filter = Filter::parse(&asked.state, &asked.reason, &asked.rule)?;
    let is_only_filter = asked.q.trim().is_empty() && !filter.is_empty();
    let query = if is_only_filter {
        Query::default()
    } else {
        Query::parse(&asked.q, key_prefix)?
    };
    Ok(Query {
        filter,
        is_thorough: asked.all.is_some(),
        ..query
    })
}

fn thorough(
    Asked {
        q,
        state,
        reason,
        rule,
        ..
    }: &Asked,
) -> String {
    let pairs = [
        ("q", q),
        ("state", state),
        ("reason", reason),
        ("rule", rule),
    ];
    let pairs = pairs
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
    format!("/search?{}&all", pairs.join("&"))
}

fn gaps(query: &Query, findings: &Findings) -> Vec<String> {
    let is_only_open = findings.reach == Reach::Open;
    if query.clues.is_empty() {
        return is_only_open
            .then(|| "completed records".to_owned())
            .into_iter()
            .collect();
    }
    let mut spots = findings
        .tally
        .search
        .blind_spots(findings.moved, is_only_open);
    if findings.reach != Reach::Computed {
        for spot in spots
            .iter_mut()
            .filter(|spot| **spot == BlindSpot::OtherRules)
        {
            *spot = BlindSpot::Completed { were_read: true };
        }
    }
    let is_relevant = |spot: &&BlindSpot| {
        !(matches!(spot, BlindSpot::Completed { .. }) && query.filter.admits_only_open())
    };
    spots
        .iter()
        .filter(is_relevant)
        .map(BlindSpot::to_string)
        .collect()
}
