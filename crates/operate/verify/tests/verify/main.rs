//! `verify` in process, against good and known-bad servers.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod credentials;
mod curl;
mod verdicts;

use idempotency_verify::{Check, Options, Verification};
use serde_json::Value;

/// Does what the command does with these arguments, and returns its exit code and its report.
fn in_process(curl: &str, arguments: &[&str]) -> (i32, Value) {
    let verification = Verification::plan(&options(curl, arguments), None).unwrap();
    let runtime = tokio::runtime::Handle::current();
    let report =
        tokio::task::block_in_place(|| runtime.block_on(verification.run(&mut |_| {}))).unwrap();
    assert!(!report.findings.is_unreachable);
    (i32::from(!report.is_ok()), report.to_json())
}

/// Reads the flags that these tests use, as `--name value` or `--name=value`.
fn options(curl: &str, arguments: &[&str]) -> Options {
    let mut options = Options::new(curl);
    let mut words = arguments.iter().flat_map(|word| word.splitn(2, '='));
    while let Some(name) = words.next() {
        let mut value = || words.next().unwrap().to_owned();
        match name {
            "--count" => options.count = Some(value()),
            "--count-pointer" => options.count_pointer = Some(value()),
            "--count-wait" => {
                options.count_wait = idempotency::config::parse_duration(&value()).unwrap()
            }
            "--distinct" => options.distinct = Some(value()),
            "--other-caller" => options.other_caller.push(value()),
            "--replay-header" => options.replay_header = Some(value().parse().unwrap()),
            "--skip" => options.skip.extend(value().split(',').map(check)),
            "--strict" => options.strict = true,
            _ => panic!("{name} is not known here"),
        }
    }
    options
}

fn check(name: &str) -> Check {
    Check::ALL
        .into_iter()
        .find(|check| check.name() == name)
        .unwrap()
}
