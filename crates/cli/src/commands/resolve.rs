//! `idempotency resolve`: sets the result of an execution with an unknown outcome.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;

use idempotency::config::Rule;
use idempotency_records::change::Change;
use idempotency_records::record::Found;
use idempotency_records::seal;
use idempotency_records::store::Records;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::records::batch::Keys;
use crate::records::change::{self, Job};
use crate::records::source;
use crate::records::{answer, target};

/// Record how an execution of unknown outcome ended.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    The request took effect: retries get this response, and nothing runs.\n    \
        idempotency resolve urn:envoy-idempotency:records/eb19260d --status 201 --data '{\"id\":\"pay-7\"}'\n  \
    The same for a gRPC call, with its response in binary protobuf:\n    \
        idempotency resolve --config filter.json eb19260d --grpc-status OK --body payment.bin\n  \
    It had no effect: the next retry runs.\n    \
        idempotency resolve --redis-key eb19260d --release --note 'not in the ledger'\n  \
    Release several records after one confirmation:\n    \
        idempotency list --reason reset --json | idempotency resolve --redis-key - --release")]
pub struct Args {
    #[command(flatten)]
    answer: answer::Args,
    /// The request had no effect: the next retry runs.
    #[arg(long, conflicts_with_all = ["status", "grpc_status", "grpc_message", "plain_http", "header", "trailer", "body", "data"])]
    release: bool,
    /// Correct an earlier resolution: later retries get this response, and nothing runs.
    #[arg(long, conflicts_with = "release")]
    replace: bool,
    #[command(flatten)]
    change: change::Args,
    #[command(flatten)]
    target: target::Args,
    #[command(flatten)]
    source: source::Args,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let is_stdin = |file: &PathBuf| matches!(file.to_str(), Some("-" | "/dev/stdin" | "/dev/fd/0"));
    if args.target.reads_stdin() && args.answer.body.as_ref().is_some_and(is_stdin) {
        return Err(Failure::usage(
            "--body: standard input is used for the records, so name a file or use --data",
        ));
    }
    if args
        .answer
        .body
        .as_ref()
        .is_some_and(|file| file.as_os_str() == "-")
        && !args.change.yes
    {
        return Err(Failure::usage(
            "--body -: standard input is used for the body, so add --yes",
        ));
    }
    let source = args
        .source
        .source(args.target.wanted(!args.release), output)?;
    let settings = args.target.settings(&source)?;
    let chosen = settings
        .as_ref()
        .and_then(|settings| settings.rule.as_ref());
    // With a known rule, mistakes in the response are named before the store is asked.
    let mut answer = chosen
        .filter(|_| !args.release)
        .map(|rule| args.answer.answer(rule))
        .transpose()?;
    let protection = seal::keys(
        settings
            .as_ref()
            .filter(|_| !args.release)
            .and_then(|settings| settings.protect.as_ref()),
    )?;
    let keys = args.target.keys(&source, args.change.is_unseen(), output)?;
    let mut records = source.open()?;
    if let (None, Some(settings), false) = (&answer, &settings, args.release) {
        answer = Some(
            args.answer
                .answer(rule_of_records(settings, &keys, &mut *records)?)?,
        );
    }
    let rule = answer.as_ref().map(|answer| &answer.rule).or(chosen);
    let refuses = |found: &Found| {
        // Any rule may stand in for one that the configuration no longer has.
        let (own, rule) = (settings.as_ref()?.rule_named(&found.rule)?, rule?);
        (own.name != rule.name).then(|| {
            format!(
                "--rule: the record belongs to the rule {}, not to {}",
                own.name, rule.name
            )
        })
    };
    let question;
    let job = if let Some(answer) = &answer {
        for name in &answer.left_out {
            output.warn(&format!("{name}: not kept by the rule, left out"));
        }
        answer.doubt.iter().for_each(|doubt| output.warn(doubt));
        let mut more = json!({ "status": answer.status, "body_bytes": answer.body_bytes, "left_out": answer.left_out });
        let mut status = format!("status {}", answer.status);
        if let (Some(code), Some(more)) = (answer.grpc_status, more.as_object_mut()) {
            more.insert(
                "grpc".to_owned(),
                json!({ "status": code.number(), "name": code.name() }),
            );
            status = format!("the gRPC status {code}");
        }
        question = format!(
            "Answer retries with {status}, {} header lines and a body of {} bytes?",
            answer.lines, answer.body_bytes
        );
        Job {
            change: Change::Resolve {
                answer,
                protection: &protection,
                replaces: args.replace,
            },
            refuses: &refuses,
            questions: [&question; 2],
            more,
            label_keys: source.label_keys(),
            rules: source.rules.as_ref(),
        }
    } else {
        Job {
            change: Change::Release,
            refuses: &refuses,
            questions: [
                "Release this record, so that a retry runs the request again?",
                "release them, so that retries run the requests again?",
            ],
            more: serde_json::Value::Null,
            label_keys: source.label_keys(),
            rules: source.rules.as_ref(),
        }
    };
    change::run(&args.change, &job, &keys, &mut *records, output)
}

/// The one rule that the records name.
fn rule_of_records<'a>(
    settings: &'a target::Settings,
    keys: &Keys,
    records: &mut dyn Records,
) -> Result<&'a Rc<Rule>, Failure> {
    let mut names = BTreeSet::new();
    for key in &keys.keys {
        names.extend(records.read(key)?.map(|found| found.rule));
    }
    let why = match (names.pop_first(), names.is_empty()) {
        (None, _) => {
            return Err(Failure::findings(format!(
                "{}: no record",
                keys.keys.join(", ")
            )));
        }
        (Some(name), true) => match settings.rule_named(&name) {
            Some(rule) => return Ok(rule),
            None => "the record names no rule of this configuration",
        },
        (Some(_), false) => "the records belong to several rules",
    };
    Err(Failure::usage(format!(
        "--rule is needed, which says what is kept and how long: {why}"
    )))
}
