//! Releases several records after one confirmation. Each is a change of its own.

use std::collections::BTreeSet;

use askama::Template;
use axum::http::StatusCode;
use idempotency::record::encryption::Protection;
use idempotency_records::change::{Change, Signature};
use idempotency_records::record::Found;
use idempotency_records::scan::{DIGITS, is_hexadecimal};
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
    /// The digits of each record, and [what the operator has seen](fence::seen) of it.
    chosen: Vec<(String, String)>,
    fields: Fields,
}

/// What has become of a chosen record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Ready,
    Released,
    Changed,
    Gone,
    Denied,
    Unconfirmed,
    Untried,
}

struct Entry<'a> {
    digits: &'a str,
    fate: Fate,
    /// The record as it was last read.
    row: Option<Row>,
}

#[derive(Template)]
#[template(path = "batch_preview.html")]
struct Preview<'a> {
    notice: Option<Notice>,
    ready: Vec<Entry<'a>>,
    others: Vec<Entry<'a>>,
    has_earlier_attempts: bool,
    store: &'a Store,
    fields: &'a Fields,
    csrf_token: &'a str,
}

#[derive(Template)]
#[template(path = "batch_result.html")]
struct Results<'a> {
    notice: Notice,
    released: Vec<Entry<'a>>,
    others: Vec<Entry<'a>>,
}

/// A connection, and the keys for labels.
struct Reader<'a> {
    console: &'a Console,
    records: Box<dyn Records>,
    keys: Protection,
}

pub fn preview(console: &Console, batch: &Batch) -> Page {
    ask(console, batch, None)
}

pub fn apply(console: &Console, batch: &Batch) -> Page {
    let signature = match batch.fields.signature() {
        Ok(signature) => signature,
        Err(error) => return ask(console, batch, Some(Notice::of(error, console))),
    };
    let mut reader = Reader::open(console)?;
    // What stops one release would stop the next, after another time-out, or leave it without its audit line.
    let mut trouble = None;
    let mut entries = Vec::new();
    for (digits, seen) in &batch.chosen {
        let mut entry = Entry {
            digits,
            fate: Fate::Untried,
            row: None,
        };
        if trouble.is_none() {
            trouble = reader.release(&mut entry, seen, signature).err();
        }
        entries.push(entry);
    }
    let (released, others): (Vec<_>, Vec<_>) = entries
        .into_iter()
        .partition(|entry| entry.fate == Fate::Released);
    let notice = trouble.unwrap_or_else(|| {
        if others.is_empty() {
            return Notice::new(StatusCode::OK, "Done", "The next request with each of these keys runs.");
        }
        let text =
            "Those were left as they are. If you have sent the form twice, the first one may have counted.";
        Notice::new(StatusCode::CONFLICT, "Records have changed meanwhile", text)
    });
    Ok(render(
        notice.status,
        &Results {
            notice,
            released,
            others,
        },
    ))
}

fn ask(console: &Console, batch: &Batch, notice: Option<Notice>) -> Page {
    let mut reader = Reader::open(console)?;
    let mut entries = Vec::new();
    for (digits, seen) in &batch.chosen {
        let found = reader
            .read(digits)
            .map_err(|error| Notice::of(error, console))?;
        entries.push(Entry {
            digits,
            fate: Fate::of(found.as_ref(), seen),
            row: found.as_ref().map(Row::of),
        });
    }
    let (ready, others): (Vec<_>, Vec<_>) = entries
        .into_iter()
        .partition(|entry| entry.fate == Fate::Ready);
    let has_earlier_attempts = ready
        .iter()
        .flat_map(|entry| &entry.row)
        .any(|row| row.attempt > 1);
    let plain = if ready.is_empty() {
        StatusCode::CONFLICT
    } else {
        StatusCode::OK
    };
    let status = notice.as_ref().map_or(plain, |notice| notice.status);
    let (store, fields, csrf_token) = (&console.store, &batch.fields, &console.csrf_token);
    Ok(render(
        status,
        &Preview {
            notice,
            ready,
            others,
            has_earlier_attempts,
            store,
            fields,
            csrf_token,
        },
    ))
}

impl Batch {
    /// A field whose name is a record's digits chooses it.
    pub fn of(console: &Console, form: Vec<(String, String)>) -> Result<Self, Notice> {
        let (mut fields, mut chosen, mut known) = (Fields::default(), Vec::new(), BTreeSet::new());
        for (name, value) in form {
            match name.as_str() {
                "csrf" => fields.csrf = value,
                "by" => fields.by = value,
                "note" => fields.note = value,
                _ if name.len() == DIGITS
                    && is_hexadecimal(&name)
                    && known.insert(name.clone()) =>
                {
                    chosen.push((name, value));
                }
                _ => {}
            }
        }
        fields.check_token(console)?;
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

impl Fate {
    fn of(found: Option<&Found>, seen: &str) -> Self {
        match found {
            None => Self::Gone,
            Some(found) if fence::seen(found) == seen && Change::Release.check(found).is_ok() => {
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
            .map_err(|error| Notice::of(error, console))?;
        let protect = console.config().ok().and_then(|config| config.protect);
        Ok(Self {
            console,
            records,
            keys: seal::label_keys(protect.as_ref()),
        })
    }

    fn read(&mut self, digits: &str) -> Result<Option<Found>, Error> {
        let mut found = self
            .records
            .read(&[&self.console.key_prefix, digits].concat())?;
        found
            .iter_mut()
            .for_each(|found| seal::reveal_labels(found, &self.keys));
        Ok(found)
    }

    /// Notes in `entry` what has become of it. An error ends the batch.
    fn release(
        &mut self,
        entry: &mut Entry<'_>,
        seen: &str,
        signature: Signature<'_>,
    ) -> Result<(), Notice> {
        let (console, digits) = (self.console, entry.digits);
        let found = self
            .read(digits)
            .map_err(|error| Notice::of(error, console))?;
        (entry.fate, entry.row) = (Fate::of(found.as_ref(), seen), found.as_ref().map(Row::of));
        let Some(found) = found.as_ref().filter(|_| entry.fate == Fate::Ready) else {
            console.surveys.refresh(digits, found.as_ref());
            return Ok(());
        };
        let (fate, trouble) = match apply::change(
            console,
            &mut *self.records,
            found,
            &Change::Release,
            signature,
        ) {
            Outcome::Done(_) => (Fate::Released, None),
            Outcome::Unaudited(notice) => (Fate::Released, Some(notice)),
            Outcome::Refused(_) => (Fate::Changed, None),
            Outcome::Denied(notice) => (Fate::Denied, Some(notice)),
            Outcome::Unconfirmed(notice) => (Fate::Unconfirmed, Some(notice)),
        };
        entry.fate = fate;
        if fate == Fate::Released {
            console.surveys.refresh(digits, None);
        } else if fate != Fate::Denied {
            // It is no longer known what the record is.
            entry.row = None;
            console.surveys.invalidate(digits);
        }
        trouble.map_or(Ok(()), Err)
    }
}
