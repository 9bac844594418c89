//! Validates many variations of files in one run of the command, and compares all of their findings.

use serde_json::Value;

use super::Scratch;
use crate::records::command::run;

/// Files, each with all of its findings as `SEVERITY/CODE TEXT`. TEXT is on the finding's line, or in its message or advice.
#[derive(Default)]
pub struct Cases(Vec<(String, Vec<&'static str>)>);

impl Cases {
    pub fn add(&mut self, text: impl Into<String>, findings: &[&'static str]) {
        self.0.push((text.into(), findings.to_vec()));
    }

    /// Returns the command's output.
    #[track_caller]
    pub fn check(self) -> String {
        let scratch = Scratch::new();
        let files =
            self.0.iter().enumerate().map(|(index, (text, _))| scratch.put(&format!("{index}.yaml"), text));
        let files: Vec<String> = files.collect();
        let mut arguments = vec!["--json", "validate", "--separately", "--allow", "on_failure"];
        arguments.extend(files.iter().map(String::as_str));
        let ended = run(&arguments);
        let (report, mut wrong) = (ended.json(), vec![]);
        for (index, (text, expected)) in self.0.iter().enumerate() {
            let found = report["files"][index]["findings"].as_array().unwrap_or_else(|| panic!("{ended:?}"));
            let is_it = |(finding, expected): (&Value, &&str)| {
                let (kind, words) = expected.split_once(' ').unwrap_or((expected, ""));
                let field = |name: &str| finding[name].as_str().unwrap();
                let line = finding["line"].as_u64().and_then(|line| text.lines().nth(line as usize - 1));
                kind == format!("{}/{}", field("severity"), field("code"))
                    && [line.unwrap_or_default(), field("message"), field("advice")]
                        .iter()
                        .any(|it| it.contains(words))
            };
            if found.len() != expected.len() || !found.iter().zip(expected).all(is_it) {
                wrong.push(format!("case {index}: wanted {expected:?}, got {}", Value::from(found.clone())));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
        ended.out
    }
}

/// Replaces the first occurrence, which must exist.
#[track_caller]
pub fn edit(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "no {from:?} in {text}");
    text.replacen(from, to, 1)
}

pub const READER: &str = "{ role: body_reader }";
/// The configuration of a filter that has a reader.
pub const FILTER: &str = "{ body_from: reader, store: { shared_data: {} }, rules: [{ name: p, scope: [{ header: a }], on_abandoned: retain }] }";

/// A Kubernetes resource; `spec` has one member on each line.
pub fn resource(kind: &str, name: &str, spec: &str) -> String {
    let spec: String = spec.lines().map(|line| format!("  {line}\n")).collect();
    format!("---\nkind: {kind}\nmetadata: {{ name: {name}, namespace: shop }}\nspec:\n{spec}")
}

/// A `WasmPlugin` or a `TrafficExtension`.
pub fn plugin(kind: &str, name: &str, spec: &str, configuration: &str) -> String {
    let wasm = if kind == "WasmPlugin" { "" } else { "wasm:\n  " };
    let indent = if wasm.is_empty() { "" } else { "  " };
    resource(
        kind,
        name,
        &format!("{spec}\n{wasm}failStrategy: FAIL_RELOAD\n{indent}pluginConfig: {configuration}"),
    )
}

/// An `EnvoyExtensionPolicy` with these configurations.
pub fn policy(name: &str, configurations: &[&str]) -> String {
    let entries = configurations.iter().enumerate();
    let entries: String = entries
        .map(|(index, it)| format!("- {{ name: w{index}, failOpen: false, config: {it} }}\n"))
        .collect();
    resource(
        "EnvoyExtensionPolicy",
        name,
        &format!("targetRefs: [{{ kind: HTTPRoute, name: pay }}]\nwasm:\n{entries}"),
    )
}

/// Raises Envoy Gateway's buffer.
pub fn buffer() -> String {
    resource(
        "ClientTrafficPolicy",
        "c",
        "targetRefs: [{ kind: Gateway, name: eg }]\nconnection: { bufferLimit: 2Mi }\nhttp2: { initialStreamWindowSize: 2Mi }",
    )
}
