//! `idempotency resolve`: sets the result of an execution with an unknown outcome.

use std::collections::BTreeSet;
use std::rc::Rc;

use idempotency::config::Rule;
use idempotency_records::answer::Answer;
use idempotency_records::change::Change;
use idempotency_records::record::Found;
use idempotency_records::seal;
use idempotency_records::store::Records;
use serde_json::{Value, json};

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::records::batch::Batch;
use crate::records::change::{self, Job};
use crate::records::name::RecordName;
use crate::records::source;
use crate::records::{answer, target};

/// Unblock a payment by recording whether it took effect.
///
/// Use this command for a failed or abandoned record, after you have found out what happened to its
/// request. If the request took effect, pass the response that retries should get. If the request
/// had no effect, pass --release.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    If the request took effect, store a response. Retries get that response, and don't run.\n    \
        idempotency resolve urn:envoy-idempotency:records/eb19260d --status 201 --data '{\"id\":\"pay-7\"}'\n  \
    For a gRPC call that took effect, pass the response in binary protobuf.\n    \
        idempotency resolve --config filter.json eb19260d --grpc-status OK --body payment.bin\n  \
    If the request had no effect, release its key. The next retry then runs.\n    \
        idempotency resolve --redis-key eb19260d --release --note 'not in the ledger'\n  \
    To release several records with one confirmation, pass them on standard input.\n    \
        idempotency list --reason reset --json | idempotency resolve --redis-key - --release")]
pub struct Args {
    #[command(flatten)]
    answer: answer::Args,
    /// Delete the record, so that the next retry runs. Use this only if the request had no effect.
    #[arg(long, conflicts_with_all = ["status", "grpc_status", "grpc_message", "plain_http", "header", "trailer", "body", "data"])]
    release: bool,
    /// Correct the response of a record that is already resolved. Later retries get the new
    /// response, and the request doesn't run again.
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
    check_stdin(args)?;
    let source = args
        .source
        .load_source_to_change(args.target.config_choice(!args.release), output)?;
    let settings = args.target.settings(&source)?;
    let chosen_rule = settings
        .as_ref()
        .and_then(|settings| settings.rule.as_ref());

    // With a known rule, errors in the response are named before the store is asked.
    let mut answer = match chosen_rule {
        Some(rule) if !args.release => Some(args.answer.answer(rule)?),
        _ => None,
    };
    let protect = match &settings {
        Some(settings) if !args.release => settings.protect.as_ref(),
        _ => None,
    };
    let protection = seal::keys(protect)?;

    let batch = args
        .target
        .batch(&source, args.change.skips_review(), output)?;
    let mut records = source.open()?;
    // No rule was chosen, so the records must say which one the response is for.
    if answer.is_none()
        && !args.release
        && let Some(settings) = &settings
    {
        let rule = rule_of_records(settings, &batch, &mut *records)?;
        answer = Some(args.answer.answer(rule)?);
    }

    let rule = answer.as_ref().map(|answer| &answer.rule).or(chosen_rule);
    let refuses = |found: &Found| rule_mismatch(found, rule?, settings.as_ref()?);
    let question;
    let job = if let Some(answer) = &answer {
        for name in &answer.left_out {
            output.warn(&format!("{name}: not kept by the rule, left out"));
        }
        output.warn_of(&answer.warning);

        question = confirmation_question(answer);
        Job {
            change: Change::Resolve {
                answer,
                protection: &protection,
                replaces: args.replace,
            },
            refuses: &refuses,
            question: &question,
            batch_question: &question,
            extra_fields: answer_fields(answer),
            label_keys: source.label_keys(),
            rules: source.rules.as_ref(),
        }
    } else {
        Job {
            change: Change::Release,
            refuses: &refuses,
            question: "Release this record, so that a retry runs the request again?",
            batch_question: "release them, so that retries run the requests again?",
            extra_fields: Value::Null,
            label_keys: source.label_keys(),
            rules: source.rules.as_ref(),
        }
    };

    change::run(&args.change, &job, &batch, &mut *records, output)
}

/// Fails if the body is on standard input, and the records or the confirmation need that too.
fn check_stdin(args: &Args) -> Result<(), Failure> {
    let Some(body) = &args.answer.body else {
        return Ok(());
    };

    let is_stdin = matches!(body.to_str(), Some("-" | "/dev/stdin" | "/dev/fd/0"));
    if is_stdin && args.target.reads_stdin() {
        return Err(Failure::usage(
            "--body: standard input is used for the records, so name a file or use --data",
        ));
    }
    if body.as_os_str() == "-" && !args.change.yes {
        return Err(Failure::usage(
            "--body -: standard input is used for the body, so add --yes",
        ));
    }
    Ok(())
}

/// Returns the reason to refuse the record if it belongs to another rule than `rule`.
fn rule_mismatch(found: &Found, rule: &Rule, settings: &target::Settings) -> Option<String> {
    // Any rule may stand in for one that the configuration no longer has.
    let record_rule = settings.rule_named(&found.rule)?;
    if record_rule.name == rule.name {
        return None;
    }
    Some(format!(
        "--rule: the record belongs to the rule {}, not to {}",
        record_rule.name, rule.name
    ))
}

fn confirmation_question(answer: &Answer) -> String {
    let status = match answer.grpc_status {
        Some(code) => format!("the gRPC status {code}"),
        None => format!("status {}", answer.status),
    };
    format!(
        "Answer retries with {status}, {} header lines and a body of {} bytes?",
        answer.lines, answer.body_bytes
    )
}

/// What the JSON output says about the response.
fn answer_fields(answer: &Answer) -> Value {
    let mut fields = json!({ "status": answer.status, "body_bytes": answer.body_bytes, "left_out": answer.left_out });
    if let Some(code) = answer.grpc_status
        && let Some(fields) = fields.as_object_mut()
    {
        fields.insert(
            "grpc".to_owned(),
            json!({ "status": code.number(), "name": code.name() }),
        );
    }
    fields
}

/// Reads the records, and returns the rule that they all name. Fails unless there is exactly one,
/// and the configuration has it.
fn rule_of_records<'a>(
    settings: &'a target::Settings,
    batch: &Batch,
    records: &mut dyn Records,
) -> Result<&'a Rc<Rule>, Failure> {
    let mut rules = BTreeSet::new();
    for name in &batch.names {
        rules.extend(records.read(name.as_str())?.map(|found| found.rule));
    }

    let Some(name) = rules.pop_first() else {
        let names: Vec<_> = batch.names.iter().map(RecordName::as_str).collect();
        return Err(Failure::findings(format!(
            "{}: no record",
            names.join(", ")
        )));
    };
    let why = if !rules.is_empty() {
        "the records belong to several rules"
    } else if let Some(rule) = settings.rule_named(&name) {
        return Ok(rule);
    } else {
        "the record names no rule of this configuration"
    };
    Err(Failure::usage(format!(
        "--rule is needed, which says what is kept and how long: {why}"
    )))
}
