//! The page that keeps a form while the store is down, and offers to send it again.

use askama::Template;
use axum::response::Response;

use super::{Notice, render, words};
use crate::decisions::Decision;

#[derive(Template)]
#[template(path = "retry.html")]
pub struct Retry<'a> {
    pub notice: Notice,
    /// Where the form was sent.
    pub address: &'a str,
    pub entries: Vec<(&'a str, &'a str)>,
    /// What the operator may want to copy, each with its label.
    pub typed: Vec<(&'static str, &'a str)>,
    pub decisions: Vec<Decision>,
    pub csrf_token: &'a str,
}

impl Retry<'_> {
    pub fn respond(&self) -> Response {
        render(self.notice.status, self)
    }
}

/// Completes the notice of a failure that came before anything was written. An earlier try of the
/// same form may have counted.
pub fn before_any_change(notice: Notice) -> Notice {
    Notice {
        text: format!("{}. Nothing was changed this time.", notice.text),
        ..notice
    }
}
