//! The page of the changes that were made in this console.

use askama::Template;
use axum::http::StatusCode;

use super::{Page, render, words};
use crate::console::Console;
use crate::decisions::Latest;

#[derive(Template)]
#[template(path = "decisions.html")]
struct DecisionsPage {
    latest: Latest,
}

pub fn show(console: &Console) -> Page {
    let page = DecisionsPage {
        latest: console.decisions.latest(),
    };
    Ok(render(StatusCode::OK, &page))
}
