//! What a start accepts, and how it words what it doesn't.

use idempotency_check::{Code, Finding, how_to_accept};
use idempotency_protect::accepted;

use crate::Error;

/// The findings that `--allow` can accept.
pub fn allowable() -> impl Iterator<Item = Code> {
    const RISKS: [Code; 5] = [
        Code::ScopeForgeable,
        Code::StoreDurability,
        Code::StoreEviction,
        Code::StorePersistence,
        Code::StoreReplica,
    ];

    let codes = Code::ALL.iter().copied();
    codes.filter(|code| code.is_change() || RISKS.contains(code))
}

/// The error that ends a start. A comment in the file of `settings` can accept a risk for good.
pub fn end_start<'f>(
    findings: impl IntoIterator<Item = &'f Finding>,
    settings: Option<&str>,
) -> Error {
    let describe = |finding: &Finding| {
        let code = finding.code;
        // The store's note remembers that it has been set up, but not that a risk was accepted.
        let flag = if [Code::StoreDurability, Code::StoreReplica].contains(&code) {
            format!("start the command once with --allow {code}")
        } else {
            format!("pass --allow {code} at every start")
        };
        let acceptance = match settings {
            _ if code.is_change() => {
                format!("to accept this change, start the command once with --allow {code}")
            }
            Some(settings) => format!("{}, or {flag}", how_to_accept(code, settings)),
            None => format!("to accept this, {flag}"),
        };
        format!("{}\n  -> {acceptance}", finding.describe())
    };

    Error::refused(Vec::from_iter(findings.into_iter().map(describe)).join("\n"))
}

/// The warning of a start that has fallen back because of these `changes`.
pub fn describe_fallback(changes: &[Finding]) -> String {
    format!(
        "Envoy has the settings that were enforced last, and not those of this start, because {}\n  -> undo the \
         change. To accept it, start the command once with {}",
        describe_all(changes),
        accepted::flags(changes)
    )
}

/// The error of a start that would have been refused for these `changes`, had the store answered.
pub fn describe_missing_fallback(changes: &[Finding]) -> String {
    format!(
        "stopped, because the store answers again, and shows that {}\n  -> start this command again. It then falls back \
         to the settings that were enforced last",
        describe_all(changes)
    )
}

fn describe_all(changes: &[Finding]) -> String {
    Vec::from_iter(changes.iter().map(Finding::describe)).join("\nand because ")
}
