//! The page of one record.

use std::rc::Rc;

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use idempotency::config::{Config, EncryptionConfig, Rule};
use idempotency::http::grpc::Code;
use idempotency_records::change::Change;
use idempotency_records::record::{Found, State};
use idempotency_records::scan::{RECORD_ID_LEN, is_hexadecimal};
use idempotency_records::seal;
use idempotency_records::store::{Records, Store};
use serde::Deserialize;

use super::form::{self, Fields};
use super::response::Stored;
use super::time_line::{self, Event};
use super::{Notice, Page, next_retry, render, words};
use crate::console::Console;
use crate::decisions::Decision;
use crate::fence;

/// The record that a page is about, as just read, with the open connection and the configuration.
pub struct Subject<'a> {
    pub console: &'a Console,
    pub record_id: &'a str,
    pub records: Box<dyn Records>,
    pub found: Option<Found>,
    /// The configuration, or why there is none.
    pub config: Result<Config, String>,
}

/// The query of the address.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Params {
    /// The ID of a change's receipt.
    done: String,
}

#[derive(Template)]
#[template(path = "record.html")]
struct RecordPage<'a> {
    record_id: &'a str,
    store: &'a Store,
    notice: Option<Notice>,
    record: Option<Record<'a>>,
    decisions: Vec<Decision>,
    fields: &'a Fields,
    csrf_token: &'a str,
}

struct Record<'a> {
    found: &'a Found,
    seen: String,
    /// The status of a failed record, or why it has none.
    status: Option<String>,
    time_line: Vec<Event>,
    next_retry: String,
    response: Option<Stored>,
    trace_link: Option<String>,
    /// Whether the configuration has its rule.
    has_rule: bool,
    /// The rules that may stand in for its own.
    other_rules: Vec<&'a str>,
    /// Empty unless it may be the record of a gRPC call.
    grpc_statuses: Vec<&'static str>,
    without_config: Option<&'a str>,
    can_release: bool,
    /// The form that corrects its resolution, if it has one.
    correction: Option<Fields>,
    can_forget: bool,
}

/// Renders the record, below the result of the change that has led here.
pub fn show(console: &Console, record_id: &str, params: &Params) -> Page {
    let subject = Subject::read(console, record_id);
    let receipt = console.changes.get(&params.done);
    let Some(receipt) = receipt.filter(|receipt| receipt.record_id == record_id) else {
        return Ok(subject?.render_page(None, &Fields::default()));
    };

    // If the record can't be read, show the result of the change and not that error.
    let mut notice = receipt.notice.clone();
    let Ok(subject) = subject else {
        return Err(notice);
    };
    if subject.found.as_ref().map(fence::state_tag) != receipt.tag_after {
        // The first sentence says what was done. The others say what a retry got then.
        if notice.status.is_success()
            && let Some(end) = notice.text.find(". ")
        {
            notice.text.truncate(end + 1);
        }
        notice.text += " The record may have changed since. This page shows it as it is now.";
    }
    Ok(subject.render_page(Some(notice), &Fields::default()))
}

pub fn check_id(record_id: &str) -> Result<(), Notice> {
    if record_id.len() == RECORD_ID_LEN && is_hexadecimal(record_id) {
        Ok(())
    } else {
        Err(Notice::no_page())
    }
}

impl<'a> Subject<'a> {
    /// Reads the record with this ID and the configuration, and decrypts the labels that it can.
    pub fn read(console: &'a Console, record_id: &'a str) -> Result<Self, Notice> {
        check_id(record_id)?;

        let failed = |error| Notice::from_error(error, console);
        let mut records = console.store_for_changes().open().map_err(failed)?;
        let mut found = records
            .read(&[&console.key_prefix, record_id].concat())
            .map_err(failed)?;

        let config = console.load_config();
        let keys = seal::label_keys(encryption_settings(&config));
        if let Some(found) = &mut found {
            seal::reveal_labels(found, &keys);
        }

        Ok(Self {
            console,
            record_id,
            records,
            found,
            config,
        })
    }

    pub fn rules(&self) -> &[Rc<Rule>] {
        self.config.as_ref().map_or(&[], |config| &config.rules)
    }

    pub fn own_rule(&self) -> Option<&Rc<Rule>> {
        let name = &self.found.as_ref()?.rule;
        self.rules().iter().find(|rule| rule.name == *name)
    }

    /// Renders the record's page, with the form filled in from `fields`.
    pub fn render_page(&self, notice: Option<Notice>, fields: &Fields) -> Response {
        let status = match &notice {
            Some(notice) => notice.status,
            None if self.found.is_some() => StatusCode::OK,
            None => StatusCode::NOT_FOUND,
        };

        let page = RecordPage {
            store: &self.console.store,
            record_id: self.record_id,
            notice,
            record: self
                .found
                .as_ref()
                .map(|found| self.describe(found, fields)),
            decisions: self.console.decisions.about(self.record_id),
            fields,
            csrf_token: &self.console.csrf_token,
        };
        render(status, &page)
    }

    /// Collects what the page shows of a record, and which changes it offers.
    fn describe<'b>(&'b self, found: &'b Found, fields: &Fields) -> Record<'b> {
        let rule = self.own_rule();
        let encoded = self.response(found);
        let response = encoded.as_deref().map(Stored::decode);
        let can_replace = found.state == State::Completed && found.resolved.is_some();
        let can_release = Change::Release.check(found).is_ok();

        let other_rules = match rule {
            Some(_) => Vec::new(),
            None => self.rules().iter().map(|rule| rule.name.as_str()).collect(),
        };
        let candidates = rule.map_or(self.rules(), std::slice::from_ref);
        let grpc_statuses = if candidates.iter().any(|rule| rule.grpc_calls.is_some()) {
            Code::ALL.map(Code::name).to_vec()
        } else {
            Vec::new()
        };

        Record {
            found,
            seen: fence::state_tag(found),
            status: status(&found.state),
            time_line: time_line::events(found),
            next_retry: next_retry::describe(found, response.as_ref(), rule.map(Rc::as_ref)),
            response,
            trace_link: self.console.link_to_trace(&found.trace),
            has_rule: rule.is_some(),
            other_rules,
            grpc_statuses,
            without_config: self.config.as_ref().err().map(String::as_str),
            can_release,
            correction: can_replace.then(|| correction(fields, encoded.as_deref())),
            can_forget: !can_release && Change::Forget { force: false }.check(found).is_ok(),
        }
    }

    /// Returns the stored response. An encrypted one is decrypted only if the console's environment
    /// has its key.
    fn response(&self, found: &Found) -> Option<Vec<u8>> {
        let mut opened = found.clone();
        if let Ok(keys) = seal::keys(encryption_settings(&self.config)) {
            let _ = seal::reveal(&mut opened, &keys);
        }
        opened.response
    }
}

/// What the operator has typed as a correction, or else the stored response.
fn correction(typed: &Fields, stored: Option<&[u8]>) -> Fields {
    if typed.action == "replace" {
        return typed.clone();
    }
    Fields::signed_by(&typed.by).with_response(stored.unwrap_or_default())
}

fn status(state: &State) -> Option<String> {
    let State::Failed { reason } = state else {
        return None;
    };
    Some(match state.status() {
        Some(status) => status.to_string(),
        None => format!("Not known. {}", words::cause(*reason)),
    })
}

fn encryption_settings(config: &Result<Config, String>) -> Option<&EncryptionConfig> {
    config.as_ref().ok()?.protect.as_ref()
}
