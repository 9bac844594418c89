//! `validate` must read YAML as kubectl does: a resource gets the same findings as the JSON that
//! kubectl makes of it.
//!
//! The cases are YAML's odd corners, such as merge keys (`<<`), repeated keys, tags and numbers.

use serde_json::Value;

use crate::dry_run::helm::{output, tool};

/// This setting gets the finding `fail-open`, and `RELOAD` doesn't.
const OPEN: &str = "failStrategy: FAIL_OPEN";
const RELOAD: &str = "failStrategy: FAIL_RELOAD";

struct Case {
    yaml: String,
    /// A part of the code or the message of a finding.
    finding: &'static str,
    /// Whether `validate` must report that finding.
    is_expected: bool,
}

/// A `WasmPlugin` with further members of its `spec` and of its one rule.
fn plugin(spec: &str, rule: &str) -> String {
    format!(
        "apiVersion: extensions.istio.io/v1alpha1\nkind: WasmPlugin\nmetadata: {{ name: idempotency }}\n\
         spec: {{ phase: STATS, {spec}, pluginConfig: {{ store: {{ shared_data: {{}} }}, \
         rules: [{{ name: a, scope: shared, fingerprint: {{ body: no }}, {rule} }}] }} }}\n"
    )
}

/// The codes and messages of the findings, in the order of the alphabet.
fn findings(resource: &str) -> Vec<String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, resource).unwrap();
    let mut command = testkit::cli::command(&[]);
    let ended = command
        .args(["validate", "--json"])
        .arg(file.path())
        .output()
        .unwrap();
    let report: Value =
        serde_json::from_slice(&ended.stdout).unwrap_or_else(|_| panic!("{ended:?}"));
    let found = report["files"][0]["findings"]
        .as_array()
        .unwrap_or_else(|| panic!("{report}: {resource}"));
    let mut found: Vec<String> = found
        .iter()
        .map(|it| format!("{} {}", it["code"], it["message"]))
        .collect();
    found.sort();
    found
}

#[test]
fn every_spelling_gets_the_findings_of_what_kubectl_sends() {
    let cases = cases();
    let sent = as_kubectl_sends(&cases);
    assert_eq!(sent.len(), cases.len());

    for (case, sent) in cases.iter().zip(sent) {
        let yaml = &case.yaml;
        let found = findings(yaml);
        assert_eq!(found, findings(&sent.to_string()), "{yaml}");
        assert_eq!(
            found.iter().any(|line| line.contains(case.finding)),
            case.is_expected,
            "{yaml}: {found:?}"
        );
    }
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();

    // Each spelling, and whether it ends up as FAIL_OPEN.
    for (spec, is_open) in [
        (format!("<<: {{ {OPEN} }}"), true),
        (format!("<<: {{ <<: {{ {OPEN} }} }}"), true),
        (format!("<<: {{ {OPEN} }}, {RELOAD}"), false),
        (format!("{RELOAD}, <<: {{ {OPEN} }}"), true),
        (format!("<<: [{{ {OPEN} }}, {{ {RELOAD} }}]"), true),
        (format!("<<: [{{ {RELOAD} }}, {{ {OPEN} }}]"), false),
        (format!("<<: {{ {RELOAD} }}, <<: {{ {OPEN} }}"), true),
        (format!("'<<': {{ {OPEN} }}"), false),
        (format!("{RELOAD}, {OPEN}"), true),
        (format!("{OPEN}, failStrategy: ~"), false),
        (format!("vmConfig: &open {{ {OPEN} }}, <<: *open"), true),
        // This is FAIL_OPEN in Base64.
        ("failStrategy: !!binary RkFJTF9PUEVO".to_owned(), true),
        ("failStrategy: fail_open".to_owned(), true),
    ] {
        cases.push(Case {
            yaml: plugin(&spec, ""),
            finding: "fail-open",
            is_expected: is_open,
        });
    }

    // In a rule, a merge key is no unknown field, but `off` is one.
    cases.push(Case {
        yaml: plugin(RELOAD, "<<: { record_ttl: 24h }"),
        finding: "unknown field",
        is_expected: false,
    });
    cases.push(Case {
        yaml: plugin(RELOAD, "off: true"),
        finding: "unknown field",
        is_expected: true,
    });

    // None of these is a valid `mode`. The finding quotes the value after "got ", and so shows how
    // the number or the tag was read.
    for value in [
        "0X1f",
        "-0x1F",
        "0o17",
        "-017",
        "089",
        "0b11",
        "1_000",
        "1e3",
        "1_0.5",
        "!!str 5",
        "!a 5",
        "!!int '5'",
    ] {
        cases.push(Case {
            yaml: plugin(RELOAD, &format!("mode: {value}")),
            finding: "got ",
            is_expected: true,
        });
    }
    cases
}

/// The JSON that kubectl makes of each case.
fn as_kubectl_sends(cases: &[Case]) -> Vec<Value> {
    let stream = cases
        .iter()
        .map(|case| case.yaml.as_str())
        .collect::<Vec<_>>()
        .join("---\n");
    // With `--local`, kubectl only adds a label and prints the JSON, without a cluster.
    let mut kubectl = tool("kubectl");
    kubectl
        .env("KUBECONFIG", "/dev/null")
        .args(["label", "--local", "-f", "-", "a=b", "-o", "json"]);
    let sent = output(&mut kubectl, &stream).unwrap();
    serde_json::Deserializer::from_str(&sent)
        .into_iter()
        .map(Result::unwrap)
        .collect()
}
