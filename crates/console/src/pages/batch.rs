//! Releases several records after one confirmation. Each is a change of its own.

use std::collections::BTreeSet;

use askama::Template;
use axum::http::StatusCode;
use idempotency::record::encryption::Protection;
use idempotency_records::change::{Change, Signature};
use idempotency_records::record::Found;
use idempotency_records::scan::{RECORD_ID_LEN, is_hexadecimal};
use idempotency_records::store::{Records, Store};
use idempotency_records::{Error, seal};

use super::apply::{self, Outcome};
use super::form::Fields;
use super::{Notice, Page, render, words};
use crate::console::Console;
use crate::fence;
use crate::survey::{MAX_MATCHES, Row};

/// The form of a list, or of the preview.
pub struct Batch {
    /// The ID of each record, and [what the operator has seen](fence::state_tag) of it.
    chosen: Vec<(String, String)>,
    fields: Fields,
}

/// What has become of a chosen record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EntryState {
    Ready,
    Released,
    Changed,
    Gone,
    Denied,
    Unconfirmed,
    Untried,
}

struct BatchEntry<'a> {
    record_id: &'a str,
    state: EntryState,
    /// The record as it was last read.
    row: Option<Row>,
}

#[derive(Template)]
#[template(path = "batch_preview.html")]
struct Preview<'a> {
    notice: Option<Notice>,
    ready: Vec<BatchEntry<'a>>,
    others: Vec<BatchEntry<'a>>,
    has_earlier_attempts: bool,
    has_forgotten_keys: bool,
    store: &'a Store,
    fields: &'a Fields,
    csrf_token: &'a str,
}

#[derive(Template)]
#[template(path = "batch_result.html")]
struct Results<'a> {
    notice: Notice,
    released: Vec<BatchEntry<'a>>,
    others: Vec<BatchEntry<'a>>,
}

/// A connection, and the keys for labels.
struct Reader<'a> {
    console: &'a Console,
    records: Box<dyn Records>,
    keys: Protection,
}

pub fn preview(console: &Console, batch: &Batch) -> Page {
    render_preview(console, batch, None)
}

/// Releases the chosen records one by one, and renders the results.
pub fn apply(console: &Console, batch: &Batch) -> Page {
    let signature = match batch.fields.signature() {
        Ok(signature) => signature,
        Err(error) => {
            return render_preview(console, batch, Some(Notice::from_error(error, console)));
        }
    };
    let mut reader = Reader::open(console)?;

    // The first failure ends the batch. The next release would likely fail too, after another
    // timeout, or would also lack its audit line.
    let mut failure = None;
    let mut entries = Vec::new();
    for (record_id, seen) in &batch.chosen {
        let mut entry = BatchEntry {
            record_id,
            state: EntryState::Untried,
            row: None,
        };
        if failure.is_none() {
            failure = reader.release(&mut entry, seen, signature).err();
        }
        entries.push(entry);
    }

    let (released, others): (Vec<_>, Vec<_>) = entries
        .into_iter()
        .partition(|entry| entry.state == EntryState::Released);
    let notice = match failure {
        Some(notice) => notice,
        None if others.is_empty() && has_forgotten_keys(&released) => Notice::new(
            StatusCode::OK,
            "Done",
            "Where the reason was forgotten, the client needs a new key. The next request with each other key runs.",
        ),
        None if others.is_empty() => Notice::new(
            StatusCode::OK,
            "Done",
            "The next request with each of these keys runs.",
        ),
        None => {
            let text = "Those were left as they are. If you have sent the form twice, the first one may have counted.";
            Notice::new(StatusCode::CONFLICT, "Records have changed meanwhile", text)
        }
    };

    let page = Results {
        notice,
        released,
        others,
    };
    Ok(render(page.notice.status, &page))
}

/// Reads the chosen records again, and renders which of them can still be released.
fn render_preview(console: &Console, batch: &Batch, notice: Option<Notice>) -> Page {
    let mut reader = Reader::open(console)?;
    let mut entries = Vec::new();
    for (record_id, seen) in &batch.chosen {
        let found = reader
            .read(record_id)
            .map_err(|error| Notice::from_error(error, console))?;
        entries.push(BatchEntry {
            record_id,
            state: EntryState::from_record(found.as_ref(), seen),
            row: found.as_ref().map(Row::from_record),
        });
    }

    let (ready, others): (Vec<_>, Vec<_>) = entries
        .into_iter()
        .partition(|entry| entry.state == EntryState::Ready);
    let has_earlier_attempts = ready
        .iter()
        .flat_map(|entry| &entry.row)
        .any(|row| row.attempt > 1);

    let status = match &notice {
        Some(notice) => notice.status,
        None if ready.is_empty() => StatusCode::CONFLICT,
        None => StatusCode::OK,
    };
    let page = Preview {
        notice,
        has_forgotten_keys: has_forgotten_keys(&ready),
        ready,
        others,
        has_earlier_attempts,
        store: &console.store,
        fields: &batch.fields,
        csrf_token: &console.csrf_token,
    };
    Ok(render(status, &page))
}

fn has_forgotten_keys(entries: &[BatchEntry<'_>]) -> bool {
    entries
        .iter()
        .flat_map(|entry| &entry.row)
        .any(|row| row.state.is_forgotten())
}

impl Batch {
    /// Parses the form, and checks its CSRF token and the number of records. Each chosen record is
    /// a field named after its ID.
    pub fn parse(console: &Console, form: Vec<(String, String)>) -> Result<Self, Notice> {
        let mut fields = Fields::default();
        let mut chosen = Vec::new();
        let mut known = BTreeSet::new();
        for (name, value) in form {
            match name.as_str() {
                "csrf" => fields.csrf = value,
                "by" => fields.by = value,
                "note" => fields.note = value,
                _ if name.len() == RECORD_ID_LEN
                    && is_hexadecimal(&name)
                    && known.insert(name.clone()) =>
                {
                    chosen.push((name, value));
                }
                _ => {}
            }
        }

        fields.check_csrf_token(console)?;
        if !(1..=MAX_MATCHES).contains(&chosen.len()) {
            let advice = format!(
                "Go back, and select from 1 to {}.",
                words::records(&(MAX_MATCHES as u64))
            );
            return Err(Notice::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "Select the records to release",
                advice,
            ));
        }
        Ok(Self { chosen, fields })
    }
}

impl EntryState {
    /// Says whether a record can still be released. `seen` is its state tag from when the operator
    /// chose it.
    fn from_record(found: Option<&Found>, seen: &str) -> Self {
        match found {
            None => Self::Gone,
            Some(found)
                if fence::state_tag(found) == seen && Change::Release.check(found).is_ok() =>
            {
                Self::Ready
            }
            Some(_) => Self::Changed,
        }
    }

    const fn words(self) -> &'static str {
        match self {
            Self::Ready | Self::Released => "",
            Self::Changed => "Changed meanwhile",
            Self::Gone => "Gone meanwhile",
            Self::Denied => "Denied",
            Self::Unconfirmed => "May have been released",
            Self::Untried => "Not tried",
        }
    }
}

impl<'a> Reader<'a> {
    fn open(console: &'a Console) -> Result<Self, Notice> {
        let records = console
            .store
            .open()
            .map_err(|error| Notice::from_error(error, console))?;
        let protect = console.load_config().ok().and_then(|config| config.protect);
        Ok(Self {
            console,
            records,
            keys: seal::label_keys(protect.as_ref()),
        })
    }

    fn read(&mut self, record_id: &str) -> Result<Option<Found>, Error> {
        let mut found = self
            .records
            .read(&[&self.console.key_prefix, record_id].concat())?;
        if let Some(found) = &mut found {
            seal::reveal_labels(found, &self.keys);
        }
        Ok(found)
    }

    /// Releases one record if it is still as the operator has `seen` it, and updates `entry` and
    /// the surveys. An error ends the batch.
    fn release(
        &mut self,
        entry: &mut BatchEntry<'_>,
        seen: &str,
        signature: Signature<'_>,
    ) -> Result<(), Notice> {
        let console = self.console;
        let record_id = entry.record_id;
        let found = self
            .read(record_id)
            .map_err(|error| Notice::from_error(error, console))?;

        entry.state = EntryState::from_record(found.as_ref(), seen);
        entry.row = found.as_ref().map(Row::from_record);
        let found = match &found {
            Some(found) if entry.state == EntryState::Ready => found,
            _ => {
                console.surveys.refresh(record_id, found.as_ref());
                return Ok(());
            }
        };

        let outcome = apply::change_and_audit(
            console,
            &mut *self.records,
            found,
            &Change::Release,
            signature,
        );
        let (state, result) = match outcome {
            Outcome::Done(_) => (EntryState::Released, Ok(())),
            Outcome::Unaudited(notice) => (EntryState::Released, Err(notice)),
            Outcome::Refused(_) => (EntryState::Changed, Ok(())),
            Outcome::Denied(notice) => (EntryState::Denied, Err(notice)),
            Outcome::Unconfirmed(notice) => (EntryState::Unconfirmed, Err(notice)),
        };
        entry.state = state;

        if state == EntryState::Released {
            console.surveys.refresh(record_id, None);
        } else if state != EntryState::Denied {
            // It is no longer known what the record is.
            entry.row = None;
            console.surveys.invalidate(record_id);
        }
        result
    }
}
