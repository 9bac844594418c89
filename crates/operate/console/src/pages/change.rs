//! The steps of a change: the form, its preview, and the change itself.

use std::time::Duration;

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use idempotency::config::Mode;
use idempotency::record::encryption::Encryption;
use idempotency_records::answer::Answer;
use idempotency_records::change::{Change, Signature, resolved_life};
use idempotency_records::record::Found;
use idempotency_records::store::Store;
use idempotency_records::{Error, seal};

use super::apply::{self, Outcome};
use super::form::Fields;
use super::record::Subject;
use super::response::Stored;
use super::retry::{self, Retry};
use super::{Notice, kept, render, words};
use crate::console::Console;
use crate::outcome::ChangeReceipt;
use crate::survey::Row;
use crate::{fence, receipts};

/// A change that the record allows.
struct Plan<'a> {
    found: Found,
    action: Action,
    signature: Signature<'a>,
}

enum Action {
    Resolve(Box<Resolution>),
    Release,
    Forget,
}

struct Resolution {
    answer: Answer,
    protection: Encryption,
    /// Whether an earlier resolution is replaced.
    replaces: bool,
}

#[derive(Template)]
#[template(path = "preview.html")]
struct Preview<'a> {
    record_id: &'a str,
    plan: &'a Plan<'a>,
    row: Row,
    verb: &'static str,
    store: &'a Store,
    /// For a resolution.
    answer: Option<(&'a Answer, Stored)>,
    /// How long retries get that answer. `None` if the record never expires.
    life: Option<Duration>,
    fields: &'a Fields,
    csrf_token: &'a str,
}

pub fn to_preview(console: &Console, record_id: &str, fields: &Fields) -> Response {
    to_step(console, record_id, "preview", fields, None)
}

pub fn to_edit(console: &Console, record_id: &str, fields: &Fields) -> Response {
    to_step(console, record_id, "edit", fields, None)
}

fn to_step(
    console: &Console,
    record_id: &str,
    step: &str,
    fields: &Fields,
    notice: Option<Notice>,
) -> Response {
    let path = format!("/records/{record_id}/{step}");
    let form_id = form_id(console, record_id, fields);
    kept::redirect(console, &path, &form_id, &fields.entries(), notice)
}

fn form_id(console: &Console, record_id: &str, fields: &Fields) -> String {
    let values = fields.entries().map(|(_, value)| value);
    receipts::id_of(&console.csrf_token, values.into_iter().chain([record_id]))
}

/// Renders the change for confirmation, or the form again with what is wrong.
pub fn preview(console: &Console, record_id: &str, fields: &Fields, _: Option<Notice>) -> Response {
    let subject = match Subject::read(console, record_id) {
        Ok(subject) => subject,
        Err(notice) => return offer_unchanged(console, record_id, "preview", fields, notice),
    };
    let plan = match Plan::from_form(&subject, fields) {
        Ok(plan) => plan,
        Err(error) => {
            return subject.render_page(Some(Notice::from_error(error, console)), fields);
        }
    };

    let (verb, answer) = match plan.change() {
        Change::Resolve {
            answer, replaces, ..
        } => (
            if replaces { "Replace" } else { "Resolve" },
            Some((answer, Stored::decode(&answer.encoded))),
        ),
        Change::Release => ("Release", None),
        Change::Forget { .. } => ("Forget", None),
    };

    let life = answer
        .as_ref()
        .and_then(|(answer, _)| resolved_life(&plan.found, answer));

    let page = Preview {
        record_id,
        plan: &plan,
        row: Row::from_record(&plan.found),
        verb,
        store: &console.store,
        answer,
        life,
        fields,
        csrf_token: &console.csrf_token,
    };
    render(StatusCode::OK, &page)
}

/// Renders the form again, after the preview or with the `failure` of its confirmation.
pub fn edit(
    console: &Console,
    record_id: &str,
    fields: &Fields,
    failure: Option<Notice>,
) -> Response {
    match (Subject::read(console, record_id), failure) {
        (Ok(subject), failure) => {
            let changed = check_unchanged(&subject, fields).err();
            let notice = failure.or(changed.map(|error| Notice::from_error(error, console)));
            subject.render_page(notice, fields)
        }
        (Err(_), Some(failure)) => offer_again(console, record_id, "change", fields, failure),
        (Err(notice), None) => offer_unchanged(console, record_id, "edit", fields, notice),
    }
}

/// Offers a confirmation again whose record could not be read. It doesn't wait for the store anew.
pub fn try_again(
    console: &Console,
    record_id: &str,
    fields: &Fields,
    failure: Option<Notice>,
) -> Response {
    match failure {
        Some(failure) => offer_again(console, record_id, "change", fields, failure),
        None => Notice::no_page().into_response(),
    }
}

/// Makes the change, updates the surveys, and redirects to the record. Unless the change is known
/// to be made, it redirects to the form.
pub fn apply(console: &Console, record_id: &str, fields: &Fields) -> Response {
    let fail = |step, notice| to_step(console, record_id, step, fields, Some(notice));
    let mut subject = match Subject::read(console, record_id) {
        Ok(subject) => subject,
        Err(notice) => return fail("change", retry::before_any_change(notice)),
    };

    let receipt_id = form_id(console, record_id, fields);
    let to_receipt = Redirect::to(&format!("/records/{record_id}?done={receipt_id}"));
    // This very form has made the change before.
    if check_unchanged(&subject, fields).is_err() && console.changes.get(&receipt_id).is_some() {
        return to_receipt.into_response();
    }

    let applied = Plan::from_form(&subject, fields)
        .map_err(|error| Notice::from_error(error, console))
        .and_then(|plan| plan.apply(&mut subject));
    let notice = match applied {
        Ok(notice) => notice,
        Err(notice) => return fail("edit", notice),
    };

    let after = Subject::read(console, record_id);
    match &after {
        Ok(after) => console.surveys.refresh(record_id, after.found.as_ref()),
        Err(_) => console.surveys.invalidate(record_id),
    }
    let found_after = after.ok().and_then(|after| after.found);
    let receipt = ChangeReceipt {
        record_id: record_id.to_owned(),
        notice,
        tag_after: found_after.as_ref().map(fence::state_tag),
    };
    console.changes.add(&receipt_id, receipt);
    kept::discard(console, &receipt_id);
    to_receipt.into_response()
}

/// Like [`offer_again`], and says that nothing has changed.
fn offer_unchanged(
    console: &Console,
    record_id: &str,
    step: &str,
    fields: &Fields,
    notice: Notice,
) -> Response {
    let notice = retry::before_any_change(notice);
    offer_again(console, record_id, step, fields, notice)
}

/// Keeps the form of a record that can't be read, so that it can be sent to `step` again.
fn offer_again(
    console: &Console,
    record_id: &str,
    step: &str,
    fields: &Fields,
    notice: Notice,
) -> Response {
    let page = Retry {
        notice,
        address: &format!("/records/{record_id}/{step}"),
        entries: fields.entries().to_vec(),
        typed: vec![
            ("record", words::short(record_id)),
            ("decision", &fields.action),
            ("who", &fields.by),
            ("why", &fields.note),
            ("status", &fields.status),
            ("headers", &fields.headers),
            ("body", &fields.body),
        ],
        decisions: console.decisions.about(record_id),
        csrf_token: &console.csrf_token,
    };
    page.respond()
}

/// The record, if it is the one that the operator has seen.
fn check_unchanged<'a>(subject: &'a Subject<'_>, fields: &Fields) -> Result<&'a Found, Error> {
    let found = subject
        .found
        .as_ref()
        .filter(|found| fence::state_tag(found) == fields.seen);
    found.ok_or_else(|| Error::changed("the record is no longer the one that was shown"))
}

impl Resolution {
    /// Builds the response that the form describes, under the record's rule or else the chosen one.
    fn from_form(subject: &Subject<'_>, fields: &Fields) -> Result<Self, Error> {
        let config = subject.config.as_ref().map_err(Error::refused)?;
        let chosen_rule = || subject.rules().iter().find(|rule| rule.name == fields.rule);
        let Some(rule) = subject.own_rule().or_else(chosen_rule) else {
            return Err(Error::invalid(
                "Rule: choose the one that says what is kept, and how long",
            ));
        };

        let protection =
            seal::keys(config.protect.as_ref()).map_err(|error| Error::refused(error.message))?;
        let answer = fields.answer(rule)?;
        if answer.rule.mode == Mode::Off {
            return Err(Error::refused(
                "the rule is off: its responses are not replayed",
            ));
        }

        Ok(Self {
            answer,
            protection,
            replaces: fields.action == "replace",
        })
    }
}

impl<'a> Plan<'a> {
    /// Reads the change from the form, and checks that the record is unchanged and allows it.
    fn from_form(subject: &Subject<'_>, fields: &'a Fields) -> Result<Self, Error> {
        let found = check_unchanged(subject, fields)?.clone();
        let action = match fields.action.as_str() {
            "resolve" | "replace" => {
                Action::Resolve(Box::new(Resolution::from_form(subject, fields)?))
            }
            "release" => Action::Release,
            "forget" => Action::Forget,
            _ => {
                return Err(Error::invalid(
                    "Choose to resolve, release or forget the record",
                ));
            }
        };

        let plan = Self {
            found,
            action,
            signature: fields.signature()?,
        };
        plan.change().check(&plan.found)?;
        Ok(plan)
    }

    fn change(&self) -> Change<'_> {
        match &self.action {
            Action::Resolve(resolution) => Change::Resolve {
                answer: &resolution.answer,
                protection: &resolution.protection,
                replaces: resolution.replaces,
            },
            Action::Release => Change::Release,
            Action::Forget => Change::Forget { force: false },
        }
    }

    /// Makes the change, and writes its audit line. Both variants hold the notice for the operator:
    /// `Ok` means that the change is known to be made.
    fn apply(&self, subject: &mut Subject<'_>) -> Result<Notice, Notice> {
        let records = &mut *subject.records;
        let outcome = apply::change_and_audit(
            subject.console,
            records,
            &self.found,
            &self.change(),
            self.signature,
        );
        match outcome {
            Outcome::Done(notice) | Outcome::Unaudited(notice) => Ok(notice),
            Outcome::Refused(error) => Err(Notice::from_error(error, subject.console)),
            Outcome::Denied(notice) | Outcome::Unconfirmed(notice) => Err(notice),
        }
    }
}
