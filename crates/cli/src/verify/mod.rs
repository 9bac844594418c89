//! `idempotency verify`: tests a running endpoint from outside, with the user's own request.
//!
//! `plan` makes every request before any is sent, `checks` sends and judges them, and `report` shows the verdicts. Requests
//! and responses reach the output only through `redact`.

mod args;
mod call;
mod check;
mod checks;
mod client;
mod counter;
mod evidence;
mod exchange;
mod fields;
mod key;
mod outcome;
mod places;
mod plan;
mod preview;
mod redact;
mod report;
mod request;
mod rule;
mod timed_body;

use std::path::Path;

use idempotency::config::Config;
use idempotency_manifest as manifest;
use reqwest::header::HeaderName;

use self::checks::Means;
use self::counter::Counter;
use self::evidence::{Distinct, Marker};
use self::plan::Plan;
use self::redact::Redactor;
use self::report::Report;
use self::request::Template;
use crate::confirm::confirm;
use crate::exit::{Exit, Failure};
use crate::output::Output;

pub use self::args::Args;

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let loaded =
        args.config.as_deref().map(|file| manifest::load(file, args.filter.as_deref())).transpose()?;
    let (plan, means) = prepare(args, loaded.as_ref().map(|it| &it.config)).map_err(Failure::usage)?;
    output.print_error(&preview::statement(&plan));
    if args.dry_run {
        if output.json {
            output.print_json(&preview::to_json(&plan));
        } else {
            output.print(&preview::to_text(&plan));
        }
        return Ok(Exit::Ok);
    }
    let is_stdin_taken = [&args.curl]
        .into_iter()
        .chain(&args.failing)
        .chain(&args.other_caller)
        .any(|text| text.contains("@-"))
        || args.config.as_deref() == Some(Path::new("-"));
    confirm("Send them?", args.yes, is_stdin_taken)?;
    // A wrong path must not cost any executions.
    write_junit(args.junit.as_deref(), "")?;

    let redactor =
        Redactor::new(plan.steps().map(|step| &step.request), &means.markers, means.distinct.as_ref());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::usage(format!("the HTTP client can't start: {error}")))?;
    let findings = runtime.block_on(checks::run(&plan, means, args.timeout));
    // A name lookup that has timed out may still be running.
    runtime.shutdown_background();
    let (request, most_executions) = (preview::headline(&plan.first), plan.most_executions());
    let report = Report { findings: findings?, redactor, request, most_executions, is_strict: args.strict };
    if output.json {
        output.print_json(&report.to_json());
    } else {
        output.print(&report.to_text());
    }
    write_junit(args.junit.as_deref(), &report.to_junit())?;
    Ok(match (report.is_ok(), report.findings.is_unreachable) {
        (true, _) => Exit::Ok,
        (false, true) => Exit::StoreUnreachable,
        (false, false) => Exit::Findings,
    })
}

fn prepare(args: &Args, config: Option<&Config>) -> Result<(Plan, Means), String> {
    let template = Template::new(&args.curl, args, config).map_err(|why| format!("--curl: {why}"))?;
    let distinct = args.distinct.as_deref().map(Distinct::parse).transpose();
    let counter = args.count.as_deref().map(|url| Counter::new(url, args, &template.transfer)).transpose();
    let of_rule = template.rule.as_ref().and_then(|rule| HeaderName::try_from(&rule.replay_header).ok());
    let means = Means {
        distinct: distinct.map_err(|why| format!("--distinct: {why}"))?,
        counter: counter.map_err(|why| format!("--count: {why}"))?,
        markers: Marker::names(args.replay_header.as_ref().or(of_rule.as_ref())),
    };
    Ok((Plan::new(&template, args, config)?, means))
}

fn write_junit(path: Option<&Path>, xml: &str) -> Result<(), Failure> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, xml).map_err(|error| Failure::usage(format!("--junit {}: {error}", path.display())))
}
