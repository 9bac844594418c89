//! Compares the findings of `validate` with those that a test expects.

use std::marker::PhantomData;

use serde_json::Value;

use crate::scratch::Scratch;

/// A way to run `validate`: the library, or the command.
pub trait Validator {
    /// Returns the output of `validate --json --separately --allow ALLOW FILES`.
    fn validate_separately(files: &[String], allow: &str) -> String;
}

/// Files, each with all of its findings as `SEVERITY/CODE TEXT`. TEXT is on the finding's line, or
/// in its message or advice.
pub struct Cases<V>(Vec<(String, Vec<&'static str>)>, PhantomData<V>);

impl<V> Default for Cases<V> {
    fn default() -> Self {
        Self(Vec::new(), PhantomData)
    }
}

impl<V: Validator> Cases<V> {
    pub fn add(&mut self, text: impl Into<String>, findings: &[&'static str]) {
        self.0.push((text.into(), findings.to_vec()));
    }

    /// Validates all files in one run. Returns its output.
    #[track_caller]
    pub fn check(self) -> String {
        let scratch = Scratch::new();
        let files = self
            .0
            .iter()
            .enumerate()
            .map(|(index, (text, _))| scratch.put(&format!("{index}.yaml"), text));
        let files: Vec<String> = files.collect();
        let out = V::validate_separately(&files, "on_failure");
        let report: Value =
            serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}"));

        let mut wrong = vec![];
        for (index, (text, expected)) in self.0.iter().enumerate() {
            let found = report["files"][index]["findings"]
                .as_array()
                .unwrap_or_else(|| panic!("{out}"));
            let is_it = |(finding, expected): (&Value, &&str)| {
                let (kind, words) = expected.split_once(' ').unwrap_or((expected, ""));
                let field = |name: &str| finding[name].as_str().unwrap();
                let line = finding["line"]
                    .as_u64()
                    .and_then(|line| text.lines().nth(line as usize - 1));
                kind == format!("{}/{}", field("severity"), field("code"))
                    && [line.unwrap_or_default(), field("message"), field("advice")]
                        .iter()
                        .any(|it| it.contains(words))
            };
            if found.len() != expected.len() || !found.iter().zip(expected).all(is_it) {
                wrong.push(format!(
                    "case {index}: wanted {expected:?}, got {}",
                    Value::from(found.clone())
                ));
            }
        }

        assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
        out
    }
}

/// Each entry of this member of all files, as `FILE:LINE SEVERITY/CODE`.
pub fn all(report: &Value, member: &str) -> Vec<String> {
    let mut found = vec![];
    for file in report["files"].as_array().unwrap() {
        found.extend(file[member].as_array().unwrap().iter().map(|it| {
            format!(
                "{}:{} {}/{}",
                file["file"], it["line"], it["severity"], it["code"]
            )
            .replace('"', "")
        }));
    }
    found
}
