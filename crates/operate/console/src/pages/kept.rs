//! Keeps a form that was sent, so that the page which shows it comes from a GET. A browser can't go
//! back to the response of a POST without sending the form again.

use axum::response::{IntoResponse as _, Redirect, Response};

use super::Notice;
use crate::console::Console;
use crate::outcome::KeptForm;

/// Keeps the form, and redirects to its page at `path`. Of the form, the address has only its
/// [ID](crate::receipts::id_of).
pub fn redirect(
    console: &Console,
    path: &str,
    form_id: &str,
    entries: &[(&str, &str)],
    notice: Option<Notice>,
) -> Response {
    let address = format!("{path}?form={form_id}");
    let entries = entries
        .iter()
        .map(|&(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    console.forms.add(&address, KeptForm { entries, notice });
    Redirect::to(&address).into_response()
}

/// Drops the pages of a form that has made its change, so that going back doesn't offer it again.
pub fn discard(console: &Console, form_id: &str) {
    console.forms.remove(|address| address.ends_with(form_id));
}
