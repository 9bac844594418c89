//! The page of a search or a filter, which also says where it couldn't look.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect};
use idempotency_records::blind_spot::BlindSpot;
use idempotency_records::scan::RECORD_ID_LEN;
use idempotency_records::store::StoreKind;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::lists::{Choices, Params, Status};
use super::{Notice, Page, render, words};
use crate::console::Console;
use crate::decisions::Decision;
use crate::survey::filter::Filter;
use crate::survey::{Findings, Paging, Query, SearchArea, Shortlist, Visit};

#[derive(Template)]
#[template(path = "search.html")]
struct Search<'a> {
    text: &'a str,
    kind: StoreKind,
    survey: Status,
    findings: Findings,
    decisions: Vec<Decision>,
    /// What was not searched.
    gaps: Vec<String>,
    /// The address of the same search in all records, if it has left some out.
    thorough: Option<String>,
    range: String,
    /// The addresses of other pages of the list.
    first_page: Option<String>,
    next_page: Option<String>,
    is_only_record_id: bool,
    choices: Choices<'a>,
    csrf_token: &'a str,
}

/// Renders what the search has found so far. A whole store key leads straight to its record.
pub fn show(console: &Console, params: &Params) -> Page {
    let query = parse_query(params, &console.key_prefix).map_err(|advice| {
        Notice::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "Nothing to search for",
            advice,
        )
    })?;
    if let Some(record_id) = &query.record_id
        && record_id.len() == RECORD_ID_LEN
        && (query.is_only_record_id()
            || !console.decisions.about(record_id).is_empty()
            || (params.visit() != Visit::Poll && exists(console, record_id)))
    {
        return Ok(Redirect::to(&format!("/records/{record_id}")).into_response());
    }

    let config = console.load_config().ok();
    let rules = config
        .iter()
        .flat_map(|config| &config.rules)
        .map(|rule| rule.name.clone())
        .collect();
    let findings = console
        .surveys
        .start_or_poll(Some(query.clone()), params.visit(), || config);

    let survey = Status::from_findings(&findings, console);
    let is_thorough = query.is_thorough;
    let listed = &findings.tally.listed;
    // Until the search ends, this page may get other rows.
    let has_next_page = listed.left_out > 0 && survey.is_complete();
    let last_row = listed.rows().last().filter(|_| has_next_page);
    let next_page = last_row.map(|row| address(params, &Paging::cursor(row), is_thorough));

    let decisions = decisions(console, &query, &findings);
    let gaps = if !decisions.is_empty() && has_read_what_it_names(&query, &findings) {
        Vec::new()
    } else {
        gaps(&query, &findings)
    };

    let page = Search {
        text: query.text(),
        kind: console.store.kind(),
        decisions,
        gaps,
        thorough: (findings.search_area != SearchArea::All).then(|| address(params, "", true)),
        first_page: (!query.paging.is_first_page()).then(|| address(params, "", is_thorough)),
        next_page,
        range: range(listed),
        is_only_record_id: query.is_only_record_id(),
        choices: Choices {
            text: &params.q,
            filter: query.filter.clone(),
            is_oldest_first: query.paging.is_oldest_first,
            rules,
        },
        csrf_token: &console.csrf_token,
        survey,
        findings,
    };
    Ok(render(page.survey.code(), &page))
}

/// The decisions about the records that the search names, by a short ID or by a key and its caller.
/// The store has nothing left of a released record.
fn decisions(console: &Console, query: &Query, findings: &Findings) -> Vec<Decision> {
    let keys = findings.tally.search.store_keys();
    console.decisions.about_any(|record_id| {
        (has_short_id(query) && query.matches_record_id(record_id))
            || keys.contains(&[&console.key_prefix, record_id].concat())
    })
}

/// Whether the search names a record and has looked where it would be. A retry may have made a
/// released record anew.
fn has_read_what_it_names(query: &Query, findings: &Findings) -> bool {
    findings.moved == 0 && (findings.search_area == SearchArea::Computed || has_short_id(query))
}

/// Fewer digits, such as those of an order number, often begin an ID by chance.
fn has_short_id(query: &Query) -> bool {
    let record_id = query.record_id.as_ref();
    record_id.is_some_and(|record_id| record_id.len() >= words::SHORT_ID_LEN)
}

/// Says which rows the page has, unless it has all.
fn range(list: &Shortlist) -> String {
    let shown = list.rows().count() as u64;
    if shown == list.count() {
        return String::new();
    }
    if shown == 0 {
        return "None is on this page.".to_owned();
    }

    let first = words::number(&(list.on_earlier_pages + 1));
    let last = words::number(&(list.on_earlier_pages + shown));
    format!("This page has {first} to {last}.")
}

/// Whether a record has this ID. If none has, the text may be the value of a label, and the search
/// also reports a store that is down.
fn exists(console: &Console, record_id: &str) -> bool {
    let key = [&console.key_prefix, record_id].concat();
    let found = console
        .store
        .open()
        .and_then(|mut records| records.read(&key));
    matches!(found, Ok(Some(_)))
}

fn parse_query(params: &Params, key_prefix: &str) -> Result<Query, &'static str> {
    let state = params.state.as_deref().unwrap_or_default();
    let filter = Filter::parse(state, &params.reason, &params.rule)?;
    let has_filter = params.state.is_some() || !filter.is_empty();
    let is_only_filter = params.q.trim().is_empty() && has_filter;
    let query = if is_only_filter {
        Query::default()
    } else {
        Query::parse(&params.q, key_prefix)?
    };

    Ok(Query {
        filter,
        paging: Paging::parse(&params.order, &params.after)?,
        is_thorough: params.all.is_some(),
        ..query
    })
}

/// The address of the same search, from the cursor `after` on.
fn address(params: &Params, after: &str, is_thorough: bool) -> String {
    let pairs = [
        ("q", params.q.as_str()),
        ("state", params.state.as_deref().unwrap_or_default()),
        ("reason", &params.reason),
        ("rule", &params.rule),
        ("order", &params.order),
        ("after", after),
    ];
    let pairs = pairs
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
    let all = if is_thorough { "&all" } else { "" };
    format!("/search?{}{all}", pairs.join("&"))
}

/// Lists what the search could not look at, in words for the operator.
fn gaps(query: &Query, findings: &Findings) -> Vec<String> {
    let is_only_open = findings.search_area == SearchArea::Open;
    if query.clues.is_empty() {
        return if is_only_open {
            vec!["completed records".to_owned()]
        } else {
            Vec::new()
        };
    }

    if has_short_id(query) && findings.tally.alike.count() > 0 {
        return Vec::new();
    }

    let spots = findings
        .tally
        .search
        .blind_spots(findings.moved, is_only_open);
    let mut gaps = Vec::new();
    for mut spot in spots {
        if spot == BlindSpot::OtherRules && findings.search_area != SearchArea::Computed {
            spot = BlindSpot::Completed { were_read: true };
        }
        if matches!(spot, BlindSpot::Completed { .. }) && query.filter.admits_only_open() {
            continue;
        }
        gaps.push(spot.to_string());
    }
    gaps
}
