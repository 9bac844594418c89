//! `idempotency shadow`: says from the metrics of a shadow run whether enforcing is safe.

mod capacity;
mod environment;

use std::time::Duration;

use envoy_admin::shadow::{Accepted, Report, Source, Verdict};
use idempotency_protect::running::envoy::RunningEnvoy;
use idempotency_records::time::span;
use serde_json::json;

use crate::config_file;
use crate::exit::{Exit, Failure};
use crate::output::{ERROR, GOOD, Output, STRONG};

/// It is no condition of a pass, because the metrics don't show whether the service has restarted.
const RESTART_ADVICE: &str = "A restart of your service can block payments, so try one if there was none \
    in shadow mode. docs/operate/restart.md explains how to restart your service.\n  \
    - With a proxy of its own, restart it while clients are paying and retrying, and run this check again.\n  \
    - With a sidecar, that restart would erase the counters. So restart it outside production, under load and \
    with `mode: enforce`. Afterwards, `idempotency list --state failed` must show no record.";
const UNKNOWN: &str = "unknown";

/// Say whether the rules in shadow mode are safe to enforce.
///
/// In shadow mode, the filter forwards every request, and only counts what it would have done. This
/// command reads those counters from each proxy's metrics, and says how many duplicates enforcing
/// would have stopped. For each counter that shows a problem, it says what happened, what will
/// happen once you enforce, and what to do.
///
/// The exit code is 0 only if every proxy passes. To pass, a proxy must have claimed at least one
/// key, which means that it has recorded a new request in the store. Each counter that shows a
/// problem must also be 0, unless you accept it with --accept. If the quotas or the store are too
/// small for the observed traffic, that problem is reported as the counter `capacity`. Proxies that
/// report a store of the same size are taken to share that store, so their traffic is added up.
///
/// If you specify no URL, the command also checks that the running Envoy uses the same store and
/// scopes as the configuration in this folder.
///
/// Some problems don't show in the counters. They are listed in docs/reference/checks.md#shadow.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: idempotency shadow http://127.0.0.1:9901")]
pub struct Args {
    /// The address of each proxy's admin interface or metrics, as a URL or `unix:PATH`. Use - to
    /// read one proxy's metrics from standard input [default: the admin interface in the file that
    /// `protect` last wrote].
    #[arg(value_name = "URL")]
    proxies: Vec<String>,

    /// Let the check pass even though this counter isn't 0. Use this only if you accept the effect
    /// that the command describes for the counter. Can be repeated.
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

    Ok(Report::for_all(&sources, &accepted))
}

/// Judges the Envoy at the admin address of the last output, unless it runs with other settings.
fn judge_envoy_of_folder(args: &Args, output: &Output) -> Result<Vec<Report>, Failure> {
    let last = config_file::last_output("URL", output)?;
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
                "{why}. Check for yourself that the Envoy at this address runs with {}",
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
            "  accepted: {} {}{}: {}",
            counted.name,
            counted.value,
            counted.unit(),
            counted.under_enforce
        ));
    }
    for counted in &report.counters {
        lines.push(format!(
            "  {STRONG}{} {}{}{STRONG:#}: {}",
            counted.name,
            counted.value,
            counted.unit(),
            counted.under_enforce
        ));
        lines.push(format!("    -> {}", counted.advice));
    }
    if !report.missing.is_empty() {
        lines.push(format!(
            "  missing from the metrics: {}. Without these counters, the check can't rule out the problems \
             that they count",
            report.missing.join(", ")
        ));
        lines.push(
            "    -> read the metrics without the `usedonly` parameter, and check that no \
            stats_matcher hides these counters. If they are still missing, update the module"
                .to_owned(),
        );
    }

    let claimed = report.claimed;
    lines.push(match report.verdict {
        Verdict::Pass if report.accepted.is_empty() => format!(
            "  {GOOD}PASS:{GOOD:#} {claimed} claimed, and nothing was seen that would make enforcing unsafe"
        ),
        Verdict::Pass => format!(
            "  {GOOD}PASS:{GOOD:#} {claimed} claimed, and apart from the counters that you accepted, nothing \
             was seen that would make enforcing unsafe"
        ),
        Verdict::NotYet => format!(
            "  {ERROR}NOT YET:{ERROR:#} {claimed} claimed, but the problems above can make enforcing \
             unsafe. Fix their causes, restart the proxy to reset its counters, and check again. If you can \
             accept what a counter describes, pass --accept COUNTER instead. A restart empties the embedded store, \
             so if another rule already enforces on that store, its retries run again"
        ),
        Verdict::NoEvidence => format!(
            "  {ERROR}NO EVIDENCE:{ERROR:#} no request was claimed in shadow mode, which means that no \
             rule in that mode has recorded a key in the store\n    -> don't enforce yet. Check that the \
             filter can reach its store, and that requests with a key match a rule with `mode: shadow`"
        ),
        Verdict::Unreadable => format!(
            "  {ERROR}UNREADABLE:{ERROR:#} {}\n    -> don't enforce until this proxy passes the check",
            report.error.as_deref().unwrap_or_default()
        ),
    });

    lines.join("\n") + "\n"
}

/// Says what the run has seen, whatever its verdict.
fn numbers(report: &Report) -> Vec<String> {
    let time = match report.uptime_seconds {
        Some(seconds) => format!(
            "{}, since the proxy started. The verdict covers only this time, which should include your \
             busiest hours",
            span(Duration::from_secs(seconds))
        ),
        None => "unknown, because the metrics don't include server.uptime".to_owned(),
    };
    let duplicates = match report.duplicates {
        Some(0) => "0".to_owned(),
        Some(count) => format!(
            "{count}. Compare this number with how often your clients really retry. If it is much higher, \
             some client is probably reusing one key for different payments. Once you enforce, only the \
             first of those payments will run. To find such a client, look in the access log for a short ID \
             (`key=`) that repeats"
        ),
        None => UNKNOWN.to_owned(),
    };
    let without_key = match report.without_key {
        Some(0) => "0".to_owned(),
        Some(count) => format!(
            "{count}. Once you enforce, such requests are refused, unless the rule has `missing_key: pass`, \
             which lets them run unprotected. Remove that setting when this number stops rising"
        ),
        None => UNKNOWN.to_owned(),
    };

    let mut lines = vec![
        format!("  time observed: {time}"),
        format!("  duplicates that enforcing would have stopped: {duplicates}"),
        format!("  requests without a key: {without_key}"),
    ];
    lines.extend(capacity::describe(report.capacity.as_ref()));
    lines
}
