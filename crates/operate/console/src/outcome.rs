//! How a confirmation has ended, for one record or for several.

use axum::http::StatusCode;

use crate::decisions::Decision;
use crate::survey::Row;

/// A message at the top of a page, or a page of its own.
#[derive(Clone)]
pub struct Notice {
    pub status: StatusCode,
    pub title: String,
    pub text: String,
}

/// A form that has yet to make its change.
pub struct KeptForm {
    /// Its names and values, without the CSRF token.
    pub entries: Vec<(String, String)>,
    /// Why its confirmation has failed.
    pub notice: Option<Notice>,
}

/// A change of one record that is known to be made.
pub struct ChangeReceipt {
    pub record_id: String,
    pub notice: Notice,
    /// The record's [tag](crate::fence::state_tag) after the change, unless it was gone or couldn't
    /// be read.
    pub tag_after: Option<String>,
}

/// A release of several records.
pub struct BatchReceipt {
    pub notice: Notice,
    pub released: Vec<BatchEntry>,
    pub others: Vec<BatchEntry>,
    pub by: String,
    pub note: String,
}

pub struct BatchEntry {
    pub record_id: String,
    /// The record's tag when the operator chose it.
    pub seen: String,
    pub state: EntryState,
    /// The record as it was last read.
    pub row: Option<Row>,
    /// The decision that has changed the record since the operator chose it.
    pub decision: Option<Decision>,
}

/// What has become of a chosen record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum EntryState {
    Ready,
    Released,
    Changed,
    Gone,
    Denied,
    Unconfirmed,
    Untried,
}
