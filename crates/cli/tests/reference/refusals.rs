//! Generates docs/reference/errors.md from the replies that the filter builds, and checks each list
//! of the kinds of refusal against `REFUSAL_KINDS`.

use std::collections::BTreeSet;
use std::time::Duration;

use idempotency::config::{self, REFUSAL_KINDS, RefusalClass};
use idempotency::http::headers::HeaderBlock;
use idempotency::record::Reason;
use idempotency::response::outcome::ClaimEnd;
use idempotency::response::refusal::{Problem, retry_after_seconds};
use idempotency::response::refusal_reply::RefusalContext;
use idempotency::response::reply::LocalReply;
use serde_json::{Value, json};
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
    assert_eq!(kinds_where(|_| true), kinds);
}

/// These refusals release the key. A kind that is wrongly among them lets a payment run twice.
#[test]
fn nothing_ran_for_exactly_these_kinds() {
    let expected = BTreeSet::from([
        "missing-key",
        "invalid-key",
        "invalid-scope",
        "invalid-request",
        "grpc-not-protected",
        "upgrade-not-protected",
        "body-timeout",
        "payload-too-large",
        "in-flight",
        "mismatch",
        "store-unavailable",
        "store-full",
        "over-share",
        "execution-unavailable",
        "misconfigured",
    ]);

    assert_eq!(kinds_where(RefusalClass::nothing_ran), expected);
}

#[test]
fn each_problem_agrees_with_its_row_of_the_table() {
    let problems = problems();
    assert_eq!(problems.len(), REFUSAL_KINDS.len());

    for (problem, &(kind, field, class)) in problems.iter().zip(REFUSAL_KINDS) {
        assert_eq!(problem.kind(), kind);
        assert_eq!(field, kind.replace('-', "_"));
        assert_eq!(problem.code_details(), format!("idempotency_{field}"));

        let refusal = reply(problem, &RefusalContext::default());
        let should_retry = header(&refusal, "x-should-retry").unwrap();
        assert_eq!(should_retry == "true", is_retried(class), "{kind}");
    }
}

#[test]
fn each_kind_but_misconfigured_has_a_status_setting() {
    for (problem, &(kind, field, class)) in problems().iter().zip(REFUSAL_KINDS) {
        let settings = json!({
            "store": {"shared_data": {}},
            "rules": [{"name": "a", "scope": "shared"}],
            "statuses": {field: 418},
        });
        let status = config::load(settings.to_string().as_bytes())
            .ok()
            .map(|config| {
                RefusalContext::default()
                    .reply(problem, &config, None)
                    .status
            });

        let expected = (class != RefusalClass::Misconfigured).then_some(418);
        assert_eq!(status, expected, "{kind}");
    }
}

#[test]
fn the_page_lists_each_kind_under_its_error_type() {
    let page = read("docs/reference/errors.md");
    for problem in problems() {
        let refusal = reply(&problem, &RefusalContext::default());
        let body: Value = serde_json::from_slice(refusal.body()).unwrap();
        let start = format!("| `{}` |", body["error"]["type"].as_str().unwrap());
        let row = page.lines().find(|line| line.starts_with(&start)).unwrap();

        let kind = problem.kind();
        assert!(row.contains(kind) || row.contains("all others"), "{kind}");
    }
}

#[test]
fn the_example_clients_list_the_kinds_of_the_table() {
    let retried = kinds_where(is_retried);
    let rejected = kinds_where(|class| class.nothing_ran() && !is_retried(class));
    for client in [
        "Intent.java",
        "intent.go",
        "intent.mjs",
        "intent.py",
        "intent.sh",
        "send.rs",
    ] {
        let source = read(format!("examples/clients/{client}"));
        assert_eq!(
            lists_of_kinds(&source),
            [retried.clone(), rejected.clone()],
            "{client}"
        );
    }

    let may_have_run = [kinds_where(|class| {
        !class.nothing_ran() || class == RefusalClass::InFlight
    })];
    for client in ["with_openai.py", "with_stripe.py"] {
        let source = read(format!("examples/clients/{client}"));
        assert_eq!(lists_of_kinds(&source), may_have_run, "{client}");
    }
}

fn is_retried(class: RefusalClass) -> bool {
    matches!(
        class,
        RefusalClass::SlowClient | RefusalClass::InFlight | RefusalClass::Unavailable
    )
}

fn kinds_where(is_wanted: impl Fn(RefusalClass) -> bool) -> BTreeSet<&'static str> {
    REFUSAL_KINDS
        .iter()
        .filter(|&&(_, _, class)| is_wanted(class))
        .map(|&(kind, _, _)| kind)
        .collect()
}

/// Each run of two or more kinds that have only punctuation between them.
fn lists_of_kinds(source: &str) -> Vec<BTreeSet<&str>> {
    let words: Vec<&str> = source
        .split(|letter: char| !letter.is_alphanumeric() && letter != '-')
        .filter(|word| !word.is_empty())
        .collect();

    words
        .split(|word| RefusalClass::from_kind(word.as_bytes()).is_none())
        .filter(|run| run.len() > 1)
        .map(|run| run.iter().copied().collect())
        .collect()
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
        .chain([Problem::Abandoned, Problem::OtherCredential { status: 201 }]);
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
