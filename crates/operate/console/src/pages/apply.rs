//! Makes one change, and records that it was made.

use axum::http::StatusCode;
use idempotency_records::audit;
use idempotency_records::change::{Change, Signature};
use idempotency_records::clock;
use idempotency_records::record::Found;
use idempotency_records::store::Records;
use idempotency_records::{Error, ErrorKind};

use super::Notice;
use crate::console::Console;
use crate::decisions::Decision;
use crate::fence;
use crate::survey::Row;

pub enum Outcome {
    Done(Notice),
    /// The change is made, and the notice has the audit line that could not be written.
    Unaudited(Notice),
    /// The record doesn't allow the change, or has changed.
    Refused(Error),
    /// The store doesn't allow the change.
    Denied(Notice),
    /// The change may have been made.
    Unconfirmed(Notice),
}

/// Applies a change to the store. Unless it is certain that nothing was changed, it also lists the
/// decision and writes the audit line.
pub fn change_and_audit(
    console: &Console,
    records: &mut dyn Records,
    found: &Found,
    change: &Change<'_>,
    signature: Signature<'_>,
) -> Outcome {
    let applied = records.apply(found, change, signature);
    if let Err(error) = &applied {
        match error.kind {
            ErrorKind::Invalid | ErrorKind::Refused | ErrorKind::Changed => {
                return Outcome::Refused(error.clone());
            }
            // Redis can deny a script's command after its first write, so read the record again.
            ErrorKind::Denied if is_intact(records, found) => {
                return Outcome::Denied(denial_notice(console, error));
            }
            // The change may have been made, so it gets its line.
            ErrorKind::Denied | ErrorKind::Store => {}
        }
    }

    let decision = Decision {
        at_ms: clock::unix_ms(),
        done: change.done(),
        status: if let Change::Resolve { answer, .. } = change {
            Some(answer.status)
        } else {
            None
        },
        is_confirmed: applied.is_ok(),
        by: signature.by.to_owned(),
        note: signature.note.to_owned(),
        was: Row::from_record(found),
    };
    let confirmed = applied.as_ref().ok().copied();
    let line = audit::line(&console.store, change, found, signature, confirmed);
    console.decisions.add(decision);
    let audit_failure = (console.audit)(&line).err().map(|error| {
        format!("The audit line could not be written ({error}), so keep it yourself: {line}")
    });

    let result = match applied {
        Ok(applied) => change.result(found, applied),
        Err(error) => {
            let message = match audit_failure {
                Some(audit_failure) => format!("{error}. {audit_failure}"),
                None => error.to_string(),
            };
            let error = Error::new(error.kind, message);
            return Outcome::Unconfirmed(Notice::from_error(error, console));
        }
    };

    match audit_failure {
        None => Outcome::Done(Notice::new(StatusCode::OK, "Done", result)),
        Some(audit_failure) => Outcome::Unaudited(Notice::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "Done, but without an audit line",
            format!("{result} {audit_failure}"),
        )),
    }
}

/// The notice for a change that the store has denied, and that left the record intact.
fn denial_notice(console: &Console, error: &Error) -> Notice {
    let text = if error.is_unconfirmed {
        format!("{}. Nothing was changed", error.message)
    } else {
        error.to_string()
    };
    let title = format!("{} doesn't allow this change", console.store.kind().name());
    Notice::new(StatusCode::FORBIDDEN, title, text)
}

/// Reads the record again, and returns whether its state, attempt and owner are still the same.
fn is_intact(records: &mut dyn Records, found: &Found) -> bool {
    let now = records.read(&found.name).ok().flatten();
    now.is_some_and(|now| fence::state_tag(&now) == fence::state_tag(found))
}
