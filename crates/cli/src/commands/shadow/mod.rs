//! `idempotency shadow`: says from the metrics of a shadow run whether enforcing is safe.

mod capacity;
mod environment;

use std::time::Duration;

use idempotency_admin::shadow::{Accepted, Report, Source, Verdict};
use idempotency_records::time::span;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::last_output::LastOutput;
use crate::output::{ERROR, GOOD, Output, STRONG};
use crate::running::envoy::RunningEnvoy;

/// It is no condition of a pass, because the metrics don't show whether the service has restarted.
const RESTART_ADVICE: &str = "A restart of your service can block payments. If this run had none, restart \
    it once while clients pay and retry, as docs/operate/restart.md says, and check again";
const UNKNOWN: &str = "unknown";

/// Say whether the rules in shadow mode are safe to enforce.
///
/// Reads the metrics of each proxy, says how many duplicates enforcing would have stopped, and
/// explains each counter that speaks against enforcing. Ends with 0 only if every proxy has claimed
/// a key in the store, and has no such counter that you haven't accepted. `capacity` counts as one
/// if the quotas or the store won't hold the observed traffic.
///
/// Without a URL, the Envoy must also have the store and the scopes of this folder.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: idempotency shadow http://127.0.0.1:9901")]
pub struct Args {
    /// The admin interface or the metrics of each proxy, as a URL or `unix:PATH`, or - for one proxy's metrics on standard input
    /// [default: the admin interface of the last output of `protect`].
    #[arg(value_name = "URL")]
    proxies: Vec<String>,

    /// Pass although this counter isn't 0, because you accept its effect. Can be repeated.
    #[arg(long, value_name = "COUNTER", value_delimiter = ',')]
    accept: Vec<String>,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let reports = if args.proxies.is_empty() {
        judge_envoy_of_folder(args, output)?
    } else {
        judge(&args.proxies, args)?
    };

    let has_passed = reports.iter().all(|report| report.verdict == Verdict::Pass);
    if output.json {
        output.print_json(&json!({ "passed": has_passed, "proxies": reports }));
    } else {
        let texts: Vec<String> = reports.iter().map(to_text).collect();
        output.print(&texts.join("\n"));

        if has_passed {
            output.print_error(RESTART_ADVICE);
        }
    }

    if has_passed {
        Ok(Exit::Ok)
    } else if reports
        .iter()
        .any(|report| report.verdict == Verdict::Unreadable)
    {
        Ok(Exit::StoreUnreachable)
    } else {
        Ok(Exit::Findings)
    }
}

fn judge(proxies: &[String], args: &Args) -> Result<Vec<Report>, Failure> {
    let sources = Source::parse_all(proxies)?;
    let accepted = Accepted::parse(&args.accept)?;

    Ok(sources
        .iter()
        .map(|source| Report::new(source.to_string(), source.read(), &accepted))
        .collect())
}

/// Judges the Envoy at the admin address of the last output, unless it runs with other settings.
fn judge_envoy_of_folder(args: &Args, output: &Output) -> Result<Vec<Report>, Failure> {
    let last = LastOutput::in_this_folder("URL", output)?;
    let address = last.admin()?;
    let mut reports = judge(std::slice::from_ref(&address), args)?;

    for report in &mut reports {
        if report.verdict == Verdict::Unreadable {
            continue;
        }

        match RunningEnvoy::ask(&address) {
            Ok(envoy) => {
                if let Some(difference) = environment::describe_difference(&last, &envoy)? {
                    report.verdict = Verdict::NoEvidence;
                    report.error = Some(difference);
                }
            }
            Err(why) => output.warn(&format!(
                "{why}, so make sure that the Envoy there runs with {}",
                last.path.display()
            )),
        }
    }

    Ok(reports)
}

fn to_text(report: &Report) -> String {
    let mut lines = vec![format!("{STRONG}{}{STRONG:#}", report.proxy)];

    if let (Verdict::NoEvidence, Some(why)) = (report.verdict, &report.error) {
        lines.push(format!("  {ERROR}NO EVIDENCE:{ERROR:#} {why}"));
        return lines.join("\n") + "\n";
    }

    if report.verdict != Verdict::Unreadable {
        lines.extend(numbers(report));
    }
    for counted in &report.accepted {
        lines.push(format!(
            "  accepted: {} {}: {}",
            counted.name, counted.value, counted.under_enforce
        ));
    }
    for counted in &report.counters {
        lines.push(format!(
            "  {STRONG}{} {}{STRONG:#}: {}",
            counted.name, counted.value, counted.under_enforce
        ));
        lines.push(format!("    -> {}", counted.advice));
    }
    if !report.missing.is_empty() {
        lines.push(format!(
            "  missing, so what they count is unknown: {}",
            report.missing.join(", ")
        ));
        lines.push("    -> read all metrics, without `usedonly` or a stats_matcher that hides these, or update the module".to_owned());
    }

    let claimed = report.claimed;
    lines.push(match report.verdict {
        Verdict::Pass => format!("  {GOOD}PASS:{GOOD:#} {claimed} claimed, and no counter speaks against enforcing"),
        Verdict::NotYet => format!("  {ERROR}NOT YET:{ERROR:#} {claimed} claimed. Fix the causes above, and restart the proxy to reset its counters. To accept a counter's effect, pass --accept COUNTER"),
        Verdict::NoEvidence => format!(
            "  {ERROR}NO EVIDENCE:{ERROR:#} no request was claimed in shadow mode\n    -> check that the filter reaches its store, \
             and that requests with a key match a rule with `mode: shadow`"
        ),
        Verdict::Unreadable => format!("  {ERROR}UNREADABLE:{ERROR:#} {}", report.error.as_deref().unwrap_or_default()),
    });

    lines.join("\n") + "\n"
}

/// Says what the run has seen, whatever its verdict.
fn numbers(report: &Report) -> Vec<String> {
    let time = match report.uptime_seconds {
        Some(seconds) => format!(
            "{}, since the proxy started",
            span(Duration::from_secs(seconds))
        ),
        None => "unknown, because the metrics lack server.uptime".to_owned(),
    };
    let duplicates = match report.duplicates {
        Some(0) => "0".to_owned(),
        Some(count) => format!(
            "{count}. If your clients retry less often, one of them uses a key for several requests"
        ),
        None => UNKNOWN.to_owned(),
    };
    let without_key = match report.without_key {
        Some(0) => "0".to_owned(),
        Some(count) => format!(
            "{count}. Under enforce, they are refused, or run unprotected with `missing_key: pass`"
        ),
        None => UNKNOWN.to_owned(),
    };

    let mut lines = vec![
        format!("  time observed: {time}"),
        format!("  duplicates that enforcing would have stopped: {duplicates}"),
        format!("  requests without a key: {without_key}"),
    ];
    lines.extend(capacity::describe(report.capacity.as_ref()));
    if !report.not_counted.is_empty() {
        lines.push(format!(
            "  not counted, as by a module before 0.9.0: {}",
            report.not_counted.join(", ")
        ));
    }
    lines
}
