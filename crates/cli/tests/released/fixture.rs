//! Records fixtures with a release, and compares today's behaviour with them.
//!
//! Each fixture is a file in a release's folder, such as `0.12.0/flags.txt`. It is recorded once
//! with the built release, and committed, so the usual tests need no old build.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use testkit::files::{project, read};

use crate::build::{Build, VERSIONS, built_file, prepared};
use crate::changes::assert_intended;

/// Statements about a build, one a line. Today's build may have more of them than a release.
pub type Facts = BTreeSet<String>;

/// The part of `VERSIONS` from 0.12.0 on.
pub const SINCE_0_12_0: std::ops::RangeFrom<usize> = 11..;

/// Describes a member that is null, and that a later version may give a value.
const PRESENT: &str = "present";

/// The path of a fixture. If it is missing under `make released-fixtures`, `record` first produces
/// it with the release. One that an earlier release has too becomes a link.
pub async fn fixture_file(
    version: &'static str,
    file: &str,
    record: impl AsyncFnOnce(Build) -> Vec<u8>,
) -> PathBuf {
    let path = project(format!("crates/cli/tests/released/{version}/{file}"));
    if std::env::var_os("RECORD_RELEASED").is_some() && !path.exists() {
        let content = record(Build::Released(version)).await;
        match first_release_with(file, &content) {
            Some(first) => symlink(format!("../{first}/{file}"), &path).unwrap(),
            None => std::fs::write(&path, content).unwrap(),
        }
    }
    path
}

/// The earliest release whose fixture of this name has this content.
fn first_release_with(file: &str, content: &[u8]) -> Option<&'static str> {
    VERSIONS.into_iter().find(|version| {
        let path = project(format!("crates/cli/tests/released/{version}/{file}"));
        std::fs::read(path).is_ok_and(|own| own == content)
    })
}

/// The text of a [`fixture_file`].
pub async fn fixture(
    version: &'static str,
    name: &str,
    record: impl AsyncFnOnce(Build) -> String,
) -> String {
    read(
        fixture_file(version, &format!("{name}.txt"), async |build| {
            record(build).await.into_bytes()
        })
        .await,
    )
}

/// Asserts that each fact that `observe` found in a release holds today, unless `changes.rs` names
/// it. Returns their number.
pub async fn assert_kept(
    version: &'static str,
    name: &str,
    observe: impl AsyncFn(Build) -> Facts,
) -> usize {
    let record = async |build| {
        observe(build)
            .await
            .into_iter()
            .map(|fact| fact + "\n")
            .collect()
    };
    let (recorded, today) = (
        fixture(version, name, record).await,
        observe(Build::Today).await,
    );

    // A member that was null may now have any value.
    let holds = |fact: &str| match fact.strip_suffix(PRESENT) {
        Some(member) => today.iter().any(|own| own.starts_with(member)),
        None => today.contains(fact),
    };
    let lost: Vec<&str> = recorded.lines().filter(|fact| !holds(fact)).collect();
    assert_intended(version, name, &lost);

    recorded.lines().count()
}

/// Adds the type of each member below `path`, or its value if `exact` has its name.
/// A fact reads like `.files[].valid is a boolean`.
pub fn describe(path: &str, json: &Value, exact: &[&str], facts: &mut Facts) {
    let is_exact = path
        .rsplit_once('.')
        .is_some_and(|(_, name)| exact.contains(&name));
    let kind = match json {
        _ if is_exact => &json.to_string(),
        Value::Object(members) => {
            return members.iter().for_each(|(name, value)| {
                describe(&format!("{path}.{name}"), value, exact, facts)
            });
        }
        Value::Array(items) => {
            items
                .iter()
                .for_each(|item| describe(&format!("{path}[]"), item, exact, facts));
            "a list"
        }
        Value::Null => PRESENT,
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
    };
    facts.insert(format!("{path} is {kind}"));
}

/// How a run of the command ended.
pub struct Output {
    pub code: i32,
    pub text: String,
}

impl Output {
    /// The JSON values that it printed.
    pub fn values(&self) -> Vec<Value> {
        let values = serde_json::Deserializer::from_str(&self.text).into_iter();
        values
            .map(|value| value.unwrap_or_else(|error| panic!("{error}: {}", self.text)))
            .collect()
    }

    /// Adds the exit code and the JSON members.
    pub fn describe(&self, case: &str, exact: &[&str], facts: &mut Facts) {
        facts.insert(format!("{case}: exit code {}", self.code));
        self.values()
            .iter()
            .for_each(|value| describe(&format!("{case}: "), value, exact, facts));
    }
}

/// Runs a [`prepared`] command to its end.
pub fn command(build: Build, folder: &Path, line: &str) -> Output {
    let output = prepared(build, folder, line)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    Output {
        code: output.status.code().unwrap(),
        text: String::from_utf8(output.stdout).unwrap(),
    }
}

/// Compiles a file of this folder against a release's library, and returns the result of its
/// `report()`.
pub fn report_of(version: &str, file: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    std::fs::copy(
        project("crates/cli/tests/released").join(file),
        folder.path().join("program.rs"),
    )
    .unwrap();
    let main = r#"mod program; fn main() { print!("{}", program::report()); }"#;
    std::fs::write(folder.path().join("main.rs"), main).unwrap();

    let mut rustc = Command::new("rustc");
    rustc
        .current_dir(folder.path())
        .args(["--edition=2024", "main.rs"]);
    rustc.arg(format!(
        "--extern=idempotency={}",
        built_file(version, "libidempotency.rlib").display()
    ));
    // Cargo keeps each build of each package in a folder of its own.
    let entries = |folder: &Path| folder.read_dir().unwrap().map(|it| it.unwrap().path());
    for package in entries(&project("target/released/build/debug/build")) {
        for unit in entries(&package) {
            rustc.arg(format!("-Ldependency={}", unit.join("out").display()));
        }
    }
    testkit::process::run(&mut rustc);

    testkit::process::run(&mut Command::new(folder.path().join("main")))
}

pub fn unhex(digits: &str) -> Vec<u8> {
    (0..digits.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap())
        .collect()
}

#[test]
fn a_fixture_of_several_releases_is_kept_once() {
    for version in VERSIONS {
        let folder = project(format!("crates/cli/tests/released/{version}"));
        for entry in folder.read_dir().unwrap() {
            let entry = entry.unwrap();
            let file = entry.file_name().into_string().unwrap();
            let content = std::fs::read(entry.path()).unwrap();

            let first = first_release_with(&file, &content).unwrap();
            assert!(
                first == version || entry.path().is_symlink(),
                "{version}/{file} is a copy: make it a link to ../{first}/{file}"
            );
        }
    }
}
