//! `idempotency resolve`: sets the result of an execution with an unknown outcome.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;

use idempotency::config::{Mode, Rule, StatusMeaning};
use idempotency::http::headers::HeaderBlock;
use idempotency::record::codec::ResponseEncoder;
use idempotency::response::replay::kept_headers;
use idempotency::response::reply::fit_a_reply;
use serde::de::IgnoredAny;
use serde_json::json;

use super::batch::Keys;
use super::change::{self, Change, Job};
use super::record::{self, Found, State};
use super::session::Session;
use super::{seal, session, show, target};
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Record how an execution of unknown outcome ended.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    The request took effect: retries get this response, and nothing runs.\n    \
        idempotency resolve --redis redis://127.0.0.1 --config filter.json \\\n        \
            urn:envoy-idempotency:records/eb19260d --status 201 --data '{\"id\":\"pay-7\"}'\n  \
    It had no effect: the next retry runs.\n    \
        idempotency resolve --redis-key eb19260d --release --note 'not in the ledger'\n  \
    Release several records after one confirmation:\n    \
        idempotency list --reason reset --json | idempotency resolve --redis-key - --release")]
pub struct Args {
    /// The request took effect: answer retries with this status. Needs --config, because the rule defines what is stored.
    #[arg(long, value_name = "STATUS", requires = "config", required_unless_present = "release")]
    status: Option<u16>,
    /// A header of the response; those that the rule doesn't store are left out. A JSON body gets its content-type
    /// without one.
    #[arg(long, short = 'H', value_name = "NAME: VALUE", requires = "status")]
    header: Vec<String>,
    /// The body of the response; - is standard input.
    #[arg(long, value_name = "FILE", requires = "status")]
    body: Option<PathBuf>,
    /// The body of the response as text.
    #[arg(long, value_name = "TEXT", requires = "status", conflicts_with = "body")]
    data: Option<String>,
    /// The request had no effect: the next retry runs.
    #[arg(long, conflicts_with_all = ["status", "header", "body", "data"])]
    release: bool,
    #[command(flatten)]
    change: change::Args,
    #[command(flatten)]
    target: target::Args,
    #[command(flatten)]
    session: session::Args,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let is_stdin = |file: &PathBuf| matches!(file.to_str(), Some("-" | "/dev/stdin" | "/dev/fd/0"));
    if args.target.reads_stdin() && args.body.as_ref().is_some_and(is_stdin) {
        return Err(Failure::usage(
            "--body: standard input is used for the records, so name a file or use --data",
        ));
    }
    let settings = args.target.settings()?;
    let chosen = settings.as_ref().and_then(|settings| settings.rule.as_ref());
    // With a known rule, mistakes in the response are named before Redis is asked.
    let mut answer = chosen.filter(|_| !args.release).map(|rule| Answer::of(args, rule)).transpose()?;
    let protection = seal::keys(settings.as_ref().filter(|_| !args.release))?;
    let keys = args.target.keys(&args.session)?;
    let mut session = Session::open(&args.session)?;
    if let (None, Some(settings), false) = (&answer, &settings, args.release) {
        answer = Some(Answer::of(args, rule_of_records(settings, &keys, &mut session)?)?);
    }
    let rule = answer.as_ref().map(|answer| &answer.rule).or(chosen);
    let refuses = |found: &Found| match found.state {
        State::Failed { .. } | State::Abandoned { .. } => {
            // Any rule may stand in for one that the configuration no longer has.
            let (own, rule) = (settings.as_ref()?.rule_named(&found.rule)?, rule?);
            (own.name != rule.name)
                .then(|| format!("--rule: the record belongs to the rule {}, not to {}", own.name, rule.name))
        }
        State::InFlight { remaining } => Some(format!(
            "its lease holds for {} more: the request may still be running",
            show::span(remaining)
        )),
        State::Completed | State::Unreadable { .. } => {
            Some("it is completed: there is nothing to resolve. `forget` removes it".to_owned())
        }
    };
    let question;
    let job = if let Some(answer) = &answer {
        for name in &answer.left_out {
            eprintln!("warning: {name}: not kept by the rule, left out");
        }
        question = format!(
            "Answer retries with status {}, {} header lines and a body of {} bytes?",
            answer.status, answer.lines, answer.body_bytes
        );
        Job {
            change: Change::Complete {
                record_ttl: answer.rule.record_ttl,
                response: &answer.encoded,
                protection: &protection,
            },
            refuses: &refuses,
            questions: [&question; 2],
            done: ["resolved", "Resolved. Retries with this key get this answer."],
            more: json!({ "status": answer.status, "body_bytes": answer.body_bytes, "left_out": answer.left_out }),
        }
    } else {
        Job {
            change: Change::Forget { force: false },
            refuses: &refuses,
            questions: [
                "Release this record, so that a retry runs the request again?",
                "release them, so that retries run the requests again?",
            ],
            done: ["released", "Released. The next request with this key runs."],
            more: serde_json::Value::Null,
        }
    };
    change::run(&args.change, &job, &keys, &mut session, output)
}

/// The one rule that the records name.
fn rule_of_records<'a>(
    settings: &'a target::Settings,
    keys: &Keys,
    session: &mut Session<'_>,
) -> Result<&'a Rc<Rule>, Failure> {
    let mut names = BTreeSet::new();
    for key in &keys.keys {
        names.extend(record::read_one(session.node_of(key)?, key)?.map(|found| found.rule));
    }
    let why = match (names.pop_first(), names.is_empty()) {
        (None, _) => return Err(Failure::findings(format!("{}: no record", keys.keys.join(", ")))),
        (Some(name), true) => match settings.rule_named(&name) {
            Some(rule) => return Ok(rule),
            None => "the record names no rule of this configuration",
        },
        (Some(_), false) => "the records belong to several rules",
    };
    Err(Failure::usage(format!("--rule is needed, which says what is kept and how long: {why}")))
}

/// The response that retries will get.
struct Answer {
    rule: Rc<Rule>,
    status: u16,
    lines: usize,
    body_bytes: usize,
    encoded: Vec<u8>,
    left_out: Vec<String>,
}

impl Answer {
    /// Builds the response as the filter would have stored it.
    fn of(args: &Args, rule: &Rc<Rule>) -> Result<Self, Failure> {
        if rule.mode == Mode::Shadow {
            return Err(Failure::refused("the rule is in shadow mode: its responses are never replayed"));
        }
        let status = args.status.unwrap_or_default();
        if !(200..=599).contains(&status) || rule.statuses.meaning(status) != StatusMeaning::Replay {
            return Err(Failure::usage(format!(
                "--status: {status} is not one that rule {:?} replays: see its replay_statuses and release_statuses",
                rule.name
            )));
        }
        let body = args.read_body()?;
        let option = if args.data.is_some() { "--data" } else { "--body" };
        if matches!(status, 204 | 205 | 304) && !body.is_empty() {
            return Err(Failure::usage(format!("{option}: a response with status {status} has none")));
        }
        if body.len() as u64 > rule.max_response_body_bytes {
            return Err(Failure::usage(format!(
                "{option}: {} bytes, and the rule stores at most max_response_body_bytes, {}",
                body.len(),
                rule.max_response_body_bytes
            )));
        }
        let mut given = args.header.iter().map(|line| parse_line(line)).collect::<Result<Vec<_>, _>>()?;
        if is_json(&body) && given.iter().all(|(name, _)| name != "content-type") {
            given.push(("content-type".to_owned(), "application/json".to_owned()));
        }
        let block = HeaderBlock::from_pairs(given.iter().map(|(name, value)| (name, value)));
        // CORS headers are stored with the request's Origin, which is unknown here.
        let kept: Vec<(&[u8], &[u8])> =
            kept_headers(&block, rule).filter(|(name, _)| !name.starts_with(b"access-control-")).collect();
        let left_out = given.iter().map(|(name, _)| name);
        let left_out =
            left_out.filter(|name| !kept.iter().any(|(kept, _)| *kept == name.as_bytes())).cloned().collect();
        let too_large = || Failure::usage("--header: the headers are too large for a replay");
        if !fit_a_reply(kept.iter().copied()) {
            return Err(too_large());
        }
        let mut encoder = ResponseEncoder::begin(status, kept.iter().copied(), None).ok_or_else(too_large)?;
        encoder.push(&body);
        let (lines, body_bytes) = (kept.len(), body.len());
        Ok(Self { rule: Rc::clone(rule), status, lines, body_bytes, encoded: encoder.finish(), left_out })
    }
}

impl Args {
    fn read_body(&self) -> Result<Vec<u8>, Failure> {
        let Some(file) = &self.body else { return Ok(self.data.clone().unwrap_or_default().into_bytes()) };
        if file.as_os_str() == "-" && !self.change.yes {
            return Err(Failure::usage("--body -: standard input is used for the body, so add --yes"));
        }
        crate::manifest::limits::read(file).map_err(|failure| Failure::usage(format!("--body: {failure}")))
    }
}

/// Only an object or a list counts, because `42` may as well be plain text.
fn is_json(body: &[u8]) -> bool {
    matches!(body.trim_ascii_start(), [b'{' | b'[', ..]) && serde_json::from_slice::<IgnoredAny>(body).is_ok()
}

/// Parses a header (RFC 9110 sections 5.1 and 5.5) and lowercases its name, as Envoy does.
fn parse_line(line: &str) -> Result<(String, String), Failure> {
    let refused = || Failure::usage("--header: expected 'name: value', without control characters");
    let (name, value) = line.split_once(':').ok_or_else(refused)?;
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    let value = value.trim_matches([' ', '\t']);
    if name.is_empty() || !name.bytes().all(is_token) || value.chars().any(|c| c.is_control() && c != '\t') {
        return Err(refused());
    }
    Ok((name.to_ascii_lowercase(), value.to_owned()))
}
