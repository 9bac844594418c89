//! Releases several records after one confirmation. Each is a change of its own.

use std::collections::BTreeSet;

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use idempotency::record::encryption::Encryption;
use idempotency_records::change::{Change, Signature};
use idempotency_records::record::Found;
use idempotency_records::scan::{RECORD_ID_LEN, is_hexadecimal};
use idempotency_records::store::{Records, Store};
use idempotency_records::{Error, seal};

use super::apply::{self, Outcome};
use super::form::Fields;
use super::retry::{self, Retry};
use super::{Notice, Page, kept, render, words};
use crate::console::Console;
use crate::outcome::{BatchEntry, BatchReceipt, EntryState};
use crate::survey::{MAX_MATCHES, Row};
use crate::{fence, receipts};

const PREVIEW: &str = "/release/preview";
const CHANGE: &str = "/release/change";

/// The form of a list, or of the preview.
pub struct Batch {
    /// The ID of each record, and [what the operator has seen](fence::state_tag) of it.
    chosen: Vec<(String, String)>,
    pub fields: Fields,
}

#[derive(Template)]
#[template(path = "batch_preview.html")]
struct Preview<'a> {
    notice: Option<Notice>,
    ready: Vec<BatchEntry>,
    others: Vec<BatchEntry>,
    has_earlier_attempts: bool,
    has_forgotten_keys: bool,
    store: &'a Store,
    fields: &'a Fields,
    csrf_token: &'a str,
}

#[derive(Template)]
#[template(path = "batch_result.html")]
struct Results<'a> {
    notice: &'a Notice,
    released: &'a [BatchEntry],
    others: &'a [BatchEntry],
    /// Those that a failure has left over.
    remaining: Vec<&'a BatchEntry>,
    by: &'a str,
    note: &'a str,
    csrf_token: &'a str,
}

/// A connection, and the keys for labels.
struct Reader<'a> {
    console: &'a Console,
    records: Box<dyn Records>,
    keys: Encryption,
}

pub fn to_preview(console: &Console, batch: &Batch) -> Page {
    Ok(batch.to_step(console, PREVIEW, None))
}

/// Offers a confirmation again that could not reach the store.
pub fn try_again(console: &Console, batch: &Batch, failure: Option<Notice>) -> Page {
    Ok(batch.offer_again(console, CHANGE, failure.ok_or_else(Notice::no_page)?))
}

/// Releases the chosen records one by one, and redirects to the results.
pub fn apply(console: &Console, batch: &Batch) -> Page {
    batch.check_count()?;
    let signature = match batch.fields.signature() {
        Ok(signature) => signature,
        Err(error) => {
            return Ok(batch.to_step(console, PREVIEW, Some(Notice::from_error(error, console))));
        }
    };
    let mut reader = match Reader::open(console) {
        Ok(reader) => reader,
        Err(notice) => return Ok(batch.to_step(console, CHANGE, Some(notice))),
    };

    // The first failure ends the batch. The next release would likely fail too, after another
    // timeout, or would also lack its audit line.
    let mut failure = None;
    let mut entries = Vec::new();
    for (record_id, seen) in &batch.chosen {
        let mut entry = BatchEntry::untried(record_id, seen);
        if failure.is_none() {
            failure = reader.release(&mut entry, signature).err();
        }
        entries.push(entry);
    }

    let (released, others): (Vec<_>, Vec<_>) = entries
        .into_iter()
        .partition(|entry| entry.state == EntryState::Released);

    let receipt_id = batch.form_id(console);
    kept::discard(console, &receipt_id);
    let to_receipt = Redirect::to(&format!("/released/{receipt_id}")).into_response();
    // This very form has released the records before.
    let earlier = console.batches.get(&receipt_id);
    if released.is_empty()
        && failure.is_none()
        && earlier.is_some_and(|earlier| !earlier.released.is_empty())
    {
        return Ok(to_receipt);
    }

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

    let receipt = BatchReceipt {
        notice,
        released,
        others,
        by: batch.fields.by.clone(),
        note: batch.fields.note.clone(),
    };
    console.batches.add(&receipt_id, receipt);
    Ok(to_receipt)
}

/// Renders the results of a release, or leads to the decisions if they are no longer kept.
pub fn show_receipt(console: &Console, receipt_id: &str) -> Page {
    let Some(receipt) = console.batches.get(receipt_id) else {
        return Ok(Redirect::to("/decisions").into_response());
    };

    let remaining = receipt
        .others
        .iter()
        .filter(|entry| !matches!(entry.state, EntryState::Changed | EntryState::Gone))
        .collect();
    let page = Results {
        notice: &receipt.notice,
        released: &receipt.released,
        others: &receipt.others,
        remaining,
        by: &receipt.by,
        note: &receipt.note,
        csrf_token: &console.csrf_token,
    };
    Ok(render(page.notice.status, &page))
}

/// Reads the chosen records again, and renders which of them can still be released.
pub fn preview(console: &Console, batch: &Batch, notice: Option<Notice>) -> Page {
    batch.check_count()?;
    let entries = match read_entries(console, batch) {
        Ok(entries) => entries,
        Err(notice) => return Ok(batch.offer_again(console, PREVIEW, notice)),
    };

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

fn read_entries(console: &Console, batch: &Batch) -> Result<Vec<BatchEntry>, Notice> {
    let mut reader = Reader::open(console)?;
    let mut entries = Vec::new();
    for (record_id, seen) in &batch.chosen {
        let mut entry = BatchEntry::untried(record_id, seen);
        reader.read_into(&mut entry)?;
        entries.push(entry);
    }
    Ok(entries)
}

fn has_forgotten_keys(entries: &[BatchEntry]) -> bool {
    entries
        .iter()
        .flat_map(|entry| &entry.row)
        .any(|row| row.state.is_forgotten())
}

impl Batch {
    /// Each chosen record is a field named after its ID.
    pub fn from_entries(entries: &[(String, String)]) -> Self {
        let mut fields = Fields::default();
        let mut chosen = Vec::new();
        let mut known = BTreeSet::new();
        for (name, value) in entries.iter().cloned() {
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
        Self { chosen, fields }
    }

    fn check_count(&self) -> Result<(), Notice> {
        if !(1..=MAX_MATCHES).contains(&self.chosen.len()) {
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
        Ok(())
    }

    fn form_id(&self, console: &Console) -> String {
        let form = self.entries().into_iter().flat_map(<[&str; 2]>::from);
        receipts::id_of(&console.csrf_token, form)
    }

    fn to_step(&self, console: &Console, path: &str, notice: Option<Notice>) -> Response {
        kept::redirect(
            console,
            path,
            &self.form_id(console),
            &self.entries(),
            notice,
        )
    }

    /// The names and values of the form, without its CSRF token.
    fn entries(&self) -> Vec<(&str, &str)> {
        let mut entries = vec![("by", self.fields.by.as_str()), ("note", &self.fields.note)];
        for (record_id, seen) in &self.chosen {
            entries.push((record_id, seen));
        }
        entries
    }

    /// Keeps the form after a failure that came before the first release.
    fn offer_again(&self, console: &Console, address: &str, notice: Notice) -> Response {
        let count = words::records(&(self.chosen.len() as u64));
        let page = Retry {
            notice: retry::before_any_change(notice),
            address,
            entries: self.entries(),
            typed: vec![
                ("release", &count),
                ("who", &self.fields.by),
                ("why", &self.fields.note),
            ],
            decisions: Vec::new(),
            csrf_token: &console.csrf_token,
        };
        page.respond()
    }
}

impl BatchEntry {
    fn untried(record_id: &str, seen: &str) -> Self {
        Self {
            record_id: record_id.to_owned(),
            seen: seen.to_owned(),
            state: EntryState::Untried,
            row: None,
            decision: None,
        }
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
            .store_for_changes()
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

    /// Reads an entry's record, and notes in the entry what has become of it.
    fn read_into(&mut self, entry: &mut BatchEntry) -> Result<Option<Found>, Notice> {
        let found = self
            .read(&entry.record_id)
            .map_err(|error| Notice::from_error(error, self.console))?;

        entry.state = EntryState::from_record(found.as_ref(), &entry.seen);
        entry.row = found.as_ref().map(Row::from_record);
        if entry.state != EntryState::Ready {
            let decisions = self.console.decisions.about(&entry.record_id);
            entry.decision = decisions
                .into_iter()
                .find(|decision| decision.was.seen == entry.seen);
        }
        Ok(found)
    }

    /// Releases one record if it is still as the operator has seen it, and updates `entry` and the
    /// surveys. An error ends the batch.
    fn release(&mut self, entry: &mut BatchEntry, signature: Signature<'_>) -> Result<(), Notice> {
        let console = self.console;
        let found = self.read_into(entry)?;
        let found = match &found {
            Some(found) if entry.state == EntryState::Ready => found,
            _ => {
                console.surveys.refresh(&entry.record_id, found.as_ref());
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
            console.surveys.refresh(&entry.record_id, None);
        } else if state != EntryState::Denied {
            // It is no longer known what the record is.
            entry.row = None;
            console.surveys.invalidate(&entry.record_id);
        }
        result
    }
}
