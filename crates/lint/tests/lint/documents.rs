//! All shipped or documented YAML passes `validate --strict`, except for the findings listed here.

use std::collections::BTreeSet;
use std::path::Path;

use testkit::files::{files, read};

use crate::Scratch;
use crate::harness::Check;

/// Expected findings: the file, text that identifies a page's block, and the codes.
const EXPECTED: &[(&str, &str, &[&str])] = &[
    // Checked as a part of envoy/detached-rds.yaml.
    ("envoy/rds/routes.yaml", "", &["no-filter"]),
    // Checked as a part of envoy/ecds.yaml.
    ("envoy/ecds/idempotency.yaml", "", &["execute-cluster"]),
    // The filter always warns that Webdis must be 0.1.20 or newer.
    ("envoy/envoy-gateway/backends.yaml", "", &["config"]),
    // Values of the chart, which the suite `mesh` renders and then validates.
    ("docs/reference/chart.md", "name: stripe", &["no-filter"]),
];

/// The YAML of a page, and the JSON that is a whole plugin configuration.
fn blocks(page: &str) -> Vec<String> {
    let mut blocks = vec![];

    // `open` has the indentation and the text so far of the block that is being read.
    let mut open: Option<(usize, String)> = None;
    for line in page.lines() {
        let indent = line.len() - line.trim_start().len();
        match (&mut open, line.trim_start().strip_prefix("```")) {
            (None, Some("yaml" | "json")) => open = Some((indent, String::new())),
            (Some(_), Some(_)) => {
                let is_shown =
                    |text: &String| !text.starts_with(['{', '[']) || text.contains("\"rules\"");
                // The values of the Helm chart are no input of the command.
                let is_input = |text: &String| !text.starts_with("target: ");
                blocks.extend(
                    open.take()
                        .map(|(_, text)| text)
                        .filter(is_shown)
                        .filter(is_input),
                );
            }
            (Some((indent, text)), None) => {
                text.push_str(line.get(*indent..).unwrap_or_default());
                text.push('\n');
            }
            (None, _) => {}
        }
    }
    blocks
}

/// A file of `run` with what the command would add to it: a store and, for a detached rule, the
/// cluster and a timeout. Any other text stays as it is.
fn completed(text: &str) -> String {
    let has = |member: &str| text.lines().any(|line| line.starts_with(member));
    let is_of_run = has("run:") && has("rules:");
    let store = (is_of_run && !has("store:")).then_some("store: { redis: { cluster: store } }\n");
    let cluster = (is_of_run && text.contains("execution: detached\n"))
        .then_some("execute_cluster: execute\n");
    let timeout = cluster
        .filter(|_| !text.contains("execute_timeout"))
        .and(Some("defaults: { execute_timeout: 30s }\n"));

    [text]
        .into_iter()
        .chain(store)
        .chain(cluster)
        .chain(timeout)
        .collect()
}

#[test]
fn every_yaml_that_is_shipped_or_shown_passes_or_has_its_finding_listed() {
    let scratch = Scratch::new();
    let name = |path: &Path| path.to_str().unwrap().to_owned();
    // Each source has its name, its text, and the file to check.
    let mut sources: Vec<(String, String, String)> = vec![];
    for path in ["envoy", "deploy/envoy.yaml"]
        .map(|path| files(path, "yaml"))
        .concat()
    {
        sources.push((name(&path), read(&path), name(&path)));
    }
    for path in ["docs", "README.md"].map(|path| files(path, "md")).concat() {
        for (number, text) in blocks(&read(&path)).into_iter().enumerate() {
            let file = scratch.put(
                &format!("{}-{number}", name(&path).replace('/', "-")),
                &completed(&text),
            );
            sources.push((name(&path), text, file));
        }
    }

    // The search has found the files and the blocks.
    assert!(sources.len() > 35, "{}", sources.len());

    let check = Check::new(sources.iter().map(|(.., file)| file));
    let ended = check
        .separately()
        .strict()
        .allow("on_failure")
        // The bootstraps leave authentication to their user.
        .allow("scope-forgeable")
        .run_json()
        .json();

    let mut wrong = vec![];
    for (index, (source, text, _)) in sources.iter().enumerate() {
        let findings = ended["files"][index]["findings"]
            .as_array()
            .unwrap_or_else(|| panic!("{ended:#}"));
        let codes: BTreeSet<&str> = findings
            .iter()
            .map(|finding| finding["code"].as_str().unwrap())
            .collect();

        // A page may show a fragment without the filter.
        let is_fragment = !["rules", "kind: ", ".Wasm"]
            .iter()
            .any(|mark| text.contains(mark));
        let listed = EXPECTED
            .iter()
            .find(|(page, words, _)| page == source && text.contains(words));
        let expected = listed.map_or(
            if is_fragment { &["no-filter"][..] } else { &[] },
            |(.., codes)| codes,
        );

        if codes != expected.iter().copied().collect() {
            wrong.push(format!("{source}:\n{text}\n{findings:#?}"));
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}
