//! Generates docs/reference/errors.md from the replies that the filter builds. A `Problem` is a
//! refusal.
//!
//! `page::check` puts each named entry into its block of the page, and fails if the page differs.
//! `make reference` writes the page instead.

use std::collections::BTreeSet;
use std::time::Duration;

use idempotency::config;
use idempotency::http::headers::HeaderBlock;
use idempotency::record::Reason;
use idempotency::response::outcome::ClaimEnd;
use idempotency::response::refusal::{Problem, retry_after_seconds};
use idempotency::response::refusal_reply::RefusalContext;
use idempotency::response::reply::LocalReply;
use serde_json::Value;
use testkit::files::read;

use crate::page::{self, ReferenceEntry, item, paragraph};

#[test]
fn the_page_is_current() {
    let mut entries: Vec<ReferenceEntry> = problems().iter().map(section).collect();
    entries.extend([
        ("index".to_owned(), index()),
        ("reasons".to_owned(), reasons()),
    ]);
    page::check("docs/reference/errors.md", entries);
}

/// Fails if the filter has a kind of refusal that [`problems`] doesn't list.
#[test]
fn there_is_a_problem_of_each_kind() {
    let source = read("src/response/refusal.rs");
    let kinds = kinds_in(&source);

    assert_eq!(
        problems()
            .iter()
            .map(Problem::kind)
            .collect::<BTreeSet<_>>(),
        kinds
    );
}

/// The quoted texts in the body of `Problem::kind`.
fn kinds_in(source: &str) -> BTreeSet<&str> {
    let from_function_on = source.split("fn kind(").nth(1).unwrap();
    let body = from_function_on.split("\n    }\n").next().unwrap();

    // Every second piece lies between two quotes.
    body.split('"').skip(1).step_by(2).collect()
}

/// One refusal of each kind, in the page's order.
fn problems() -> Vec<Problem> {
    vec![
        Problem::MissingKey {
            place: String::new(),
        },
        Problem::InvalidKey { why: String::new() },
        Problem::InvalidScope { why: String::new() },
        Problem::InvalidRequest { why: String::new() },
        Problem::GrpcNotProtected,
        Problem::UpgradeNotProtected,
        Problem::BodyTimeout,
        Problem::PayloadTooLarge { limit: 1 },
        // This is the longest wait that the filter advises. The page gives it as the upper limit.
        Problem::InFlight {
            retry_after: retry_after_seconds(Duration::MAX, Duration::ZERO, Duration::MAX),
        },
        Problem::Mismatch,
        Problem::Failed {
            reason: Reason::Status(500),
        },
        Problem::Abandoned,
        Problem::ResponseNotKept {
            status: 200,
            headers: vec![],
            end: ClaimEnd::Complete,
        },
        Problem::StoreUnavailable,
        Problem::StoreFull,
        Problem::OverShare,
        Problem::ExecutionUnavailable,
        Problem::Misconfigured,
    ]
}

/// The filter's reply under the default settings.
fn reply(problem: &Problem, context: &RefusalContext) -> LocalReply {
    let minimal = br#"{"store": {"shared_data": {}}, "rules": [{"name": "a", "scope": "shared"}]}"#;
    context.reply(problem, &config::load(minimal).unwrap(), None)
}

fn header(reply: &LocalReply, name: &str) -> Option<String> {
    let headers = HeaderBlock::parse(reply.headers.clone()).unwrap();
    headers
        .first(&name.to_lowercase())
        .map(|value| String::from_utf8_lossy(value).into_owned())
}

fn index() -> String {
    let mut table =
        "| refusal | status | gRPC status | `x-should-retry` |\n|---|---|---|---|\n".to_owned();
    for problem in problems() {
        let (kind, http) = (problem.kind(), reply(&problem, &RefusalContext::default()));
        let retry = header(&http, "x-should-retry").unwrap();
        table += &format!(
            "| [`{kind}`](#{kind}) | {} | `{}` | `{retry}` |\n",
            http.status,
            problem.grpc_code()
        );
    }
    table
}

/// A refusal's title, and its status and advice to wait, over HTTP and over gRPC.
fn section(problem: &Problem) -> ReferenceEntry {
    let http = reply(problem, &RefusalContext::default());
    let grpc = reply(
        problem,
        &RefusalContext::default().with_content_type(b"application/grpc"),
    );

    // Describes the header with the wait. `one_second` is the shortest wait, in the header's unit.
    let wait = |reply: &LocalReply, name: &str, one_second: u32| match header(reply, name) {
        Some(most) if matches!(problem, Problem::InFlight { .. }) => {
            format!("with `{name}` from {one_second} to {most}")
        }
        Some(value) => format!("with `{name}: {value}`"),
        None => format!("without `{name}`"),
    };

    #[rustfmt::skip]
    let parts = [
        format!("## `{}`\n\n", problem.kind()),
        paragraph(&format!("{}.", problem.title())),
        item(&format!("HTTP: {}, {}", http.status, wait(&http, "Retry-After", 1))),
        item(&format!("gRPC: `{}`, {}", problem.grpc_code(), wait(&grpc, "grpc-retry-pushback-ms", 1000))),
    ];
    (problem.kind().to_owned(), parts.concat())
}

/// Each reason, with the first sentence of its refusal's `detail`.
fn reasons() -> String {
    let problems = Reason::ALL
        .into_iter()
        .map(|reason| Problem::Failed { reason })
        .chain([Problem::Abandoned]);
    let describe = |problem| {
        let body: Value =
            serde_json::from_slice(reply(&problem, &RefusalContext::default()).body()).unwrap();
        let [reason, detail] = ["reason", "detail"].map(|name| body[name].as_str().unwrap());
        item(&format!(
            "**`{reason}`**. {}.",
            detail.split_once(". ").unwrap().0
        ))
    };
    problems.map(describe).collect()
}
