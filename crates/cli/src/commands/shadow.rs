//! `idempotency shadow`: says from the metrics of a shadow run whether enforcing is safe.

use idempotency_admin::shadow::{Report, Source, Verdict};
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::{ERROR, GOOD, Output, STRONG};

/// It is no condition of a pass, because the metrics don't show whether the service has restarted.
const RESTART_ADVICE: &str = "A restart of your service can block payments. If this run had none, restart \
    it once while clients pay and retry, as docs/operate/restart.md says, and check again";

/// Say whether the rules in shadow mode are safe to enforce.
///
/// Reads the metrics of each proxy, and explains each counter that speaks against enforcing. Ends
/// with 0 only if every proxy has claimed a key in the store, and has no such counter.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: idempotency shadow http://127.0.0.1:9901")]
pub struct Args {
    /// The admin interface or the metrics of each proxy, or - for one proxy's metrics on standard input.
    #[arg(value_name = "URL", required = true)]
    proxies: Vec<String>,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let sources = Source::parse_all(&args.proxies)?;
    let reports: Vec<Report> = sources
        .iter()
        .map(|source| Report::new(source.to_string(), source.read()))
        .collect();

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

fn to_text(report: &Report) -> String {
    let mut lines = vec![format!("{STRONG}{}{STRONG:#}", report.proxy)];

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
        Verdict::NotYet => format!("  {ERROR}NOT YET:{ERROR:#} {claimed} claimed. Fix the causes above, and restart the proxy to reset its counters"),
        Verdict::NoEvidence => format!(
            "  {ERROR}NO EVIDENCE:{ERROR:#} no request was claimed in shadow mode\n    -> check that the filter reaches its store, \
             and that requests with a key match a rule with `mode: shadow`"
        ),
        Verdict::Unreadable => format!("  {ERROR}UNREADABLE:{ERROR:#} {}", report.error.as_deref().unwrap_or_default()),
    });

    lines.join("\n") + "\n"
}
