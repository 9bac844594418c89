//! The pages, and their addresses. Each page is a plain function that may wait for the store.

mod apply;
mod batch;
mod change;
mod decisions;
mod form;
mod kept;
mod lists;
mod next_retry;
mod record;
mod response;
mod retry;
mod search;
mod time_line;
mod words;

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, Path, Query, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, get, post};
use idempotency_records::{Error, ErrorKind};

use crate::console::Console;
use crate::outcome::Notice;

type Shared = State<Arc<Console>>;

/// A page, or the page that says why there is none.
type Page = Result<Response, Notice>;

pub fn routes(console: Arc<Console>) -> Router {
    Router::new()
        .route(
            "/",
            get(|State(console): Shared, Query(params)| {
                blocking(move || lists::overview(&console, &params))
            }),
        )
        .route(
            "/search",
            get(|State(console): Shared, Query(params)| {
                blocking(move || search::show(&console, &params))
            }),
        )
        .route(
            "/records/{record_id}",
            get(
                |State(console): Shared, Path(record_id): Path<String>, Query(params)| {
                    blocking(move || record::show(&console, &record_id, &params))
                },
            ),
        )
        .route(
            "/records/{record_id}/preview",
            form_route(change::to_preview, change::preview),
        )
        .route(
            "/records/{record_id}/edit",
            form_route(change::to_edit, change::edit),
        )
        .route(
            "/records/{record_id}/change",
            form_route(change::apply, change::try_again),
        )
        .route(
            "/release/preview",
            batch_route(batch::to_preview, batch::preview),
        )
        .route(
            "/release/change",
            batch_route(batch::apply, batch::try_again),
        )
        .route(
            "/released/{receipt_id}",
            get(|State(console): Shared, Path(receipt_id): Path<String>| {
                blocking(move || batch::show_receipt(&console, &receipt_id))
            }),
        )
        .route(
            "/decisions",
            get(|State(console): Shared| blocking(move || decisions::show(&console))),
        )
        .route(
            "/console.css",
            asset(
                "text/css; charset=utf-8",
                include_str!("../../assets/console.css"),
            ),
        )
        .route(
            "/console.js",
            asset(
                "text/javascript; charset=utf-8",
                include_str!("../../assets/console.js"),
            ),
        )
        .route(
            "/icon.svg",
            asset("image/svg+xml", include_str!("../../assets/icon.svg")),
        )
        .fallback(async || Notice::no_page())
        .with_state(console)
}

fn asset(content_type: &'static str, content: &'static str) -> MethodRouter<Arc<Console>> {
    get(move || async move { ([(header::CONTENT_TYPE, content_type)], content) })
}

/// The route of a step for one record. `take` gets the form after a check of its CSRF token, and
/// redirects. `show` renders a [kept] form. Without one, the address leads to the record.
fn form_route(
    take: fn(&Console, &str, &form::Fields) -> Response,
    show: fn(&Console, &str, &form::Fields, Option<Notice>) -> Response,
) -> MethodRouter<Arc<Console>> {
    post(
        move |State(console): Shared,
              Path(record_id): Path<String>,
              Form(fields): Form<form::Fields>| {
            blocking(move || {
                fields.check_csrf_token(&console)?;
                record::check_id(&record_id)?;
                Ok(take(&console, &record_id, &fields))
            })
        },
    )
    .get(
        move |State(console): Shared, Path(record_id): Path<String>, address: Uri| {
            blocking(move || {
                record::check_id(&record_id)?;
                let Some(kept) = console.forms.get(&address.to_string()) else {
                    return Ok(Redirect::to(&format!("/records/{record_id}")).into_response());
                };
                let fields = form::Fields::from_entries(&kept.entries);
                Ok(show(&console, &record_id, &fields, kept.notice.clone()))
            })
        },
    )
}

/// Like [`form_route`], for several records. Without a kept form, the address leads to the overview.
fn batch_route(
    take: fn(&Console, &batch::Batch) -> Page,
    show: fn(&Console, &batch::Batch, Option<Notice>) -> Page,
) -> MethodRouter<Arc<Console>> {
    post(
        move |State(console): Shared, Form(entries): Form<Vec<(String, String)>>| {
            blocking(move || {
                let batch = batch::Batch::from_entries(&entries);
                batch.fields.check_csrf_token(&console)?;
                take(&console, &batch)
            })
        },
    )
    .get(move |State(console): Shared, address: Uri| {
        blocking(move || {
            let Some(kept) = console.forms.get(&address.to_string()) else {
                return Ok(Redirect::to("/").into_response());
            };
            let batch = batch::Batch::from_entries(&kept.entries);
            show(&console, &batch, kept.notice.clone())
        })
    })
}

/// Runs a page on a thread that may block, and turns a panic into an error page.
async fn blocking(page: impl FnOnce() -> Page + Send + 'static) -> Page {
    match tokio::task::spawn_blocking(page).await {
        Ok(page) => page,
        Err(_) => Err(Notice::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "The console has failed",
            "If you were changing a record, look at it again.",
        )),
    }
}

fn render(status: StatusCode, page: &impl Template) -> Response {
    match page.render() {
        Ok(html) => (status, Html(html)).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

#[derive(Template)]
#[template(path = "notice.html")]
struct NoticePage<'a> {
    title: &'a str,
    text: &'a str,
}

impl Notice {
    fn new(status: StatusCode, title: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            status,
            title: title.into(),
            text: text.into(),
        }
    }

    fn no_page() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "There is no such page",
            "Search for a record, or go to the overview.",
        )
    }

    fn from_error(error: Error, console: &Console) -> Self {
        let message = error.to_string();
        match error.kind {
            ErrorKind::Invalid => {
                Self::new(StatusCode::UNPROCESSABLE_ENTITY, "Check the form", message)
            }
            ErrorKind::Store | ErrorKind::Denied => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("{} is not available", console.store.kind().name()),
                message,
            ),
            ErrorKind::Refused => {
                Self::new(StatusCode::CONFLICT, "This change is not possible", message)
            }
            ErrorKind::Changed => {
                let text = "Nothing was changed this time. If you have sent the form twice, the first one may have counted. This is the record as it is now.";
                Self::new(
                    StatusCode::CONFLICT,
                    "The record has changed meanwhile",
                    text,
                )
            }
        }
    }
}

impl IntoResponse for Notice {
    fn into_response(self) -> Response {
        let page = NoticePage {
            title: &self.title,
            text: &self.text,
        };
        render(self.status, &page)
    }
}
