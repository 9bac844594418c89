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
    // A part of the chart's values, without a store. The suite `mesh` renders and validates it.
    ("docs/reference/chart.md", "name: stripe", &["config"]),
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

/// Completes a configuration for `idempotency run` with what that command would add: a store and,
/// for a detached rule, the cluster and a timeout. Any other text stays as it is.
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

/// A shipped file, or a block of a page.
struct Source {
    /// The path of the shipped file or of the page.
    name: String,
    text: String,
    /// The file that `validate` reads.
    file: String,
}

/// All shipped YAML files, and the blocks of all pages, which it writes to `scratch`.
fn sources(scratch: &Scratch) -> Vec<Source> {
    let name = |path: &Path| path.to_str().unwrap().to_owned();
    let mut sources = vec![];
    for path in files("envoy", "yaml") {
        sources.push(Source {
            name: name(&path),
            text: read(&path),
            file: name(&path),
        });
    }
    for path in ["docs", "README.md"].map(|path| files(path, "md")).concat() {
        for (number, text) in blocks(&read(&path)).into_iter().enumerate() {
            let file = scratch.put(
                &format!("{}-{number}", name(&path).replace('/', "-")),
                &completed(&text),
            );
            sources.push(Source {
                name: name(&path),
                text,
                file,
            });
        }
    }

    sources
}

/// The codes that `EXPECTED` lists for this source. An unlisted one has no findings, unless it is a
/// fragment without the filter.
fn expected_codes(source: &Source) -> BTreeSet<&str> {
    let listed = EXPECTED
        .iter()
        .find(|(name, words, _)| *name == source.name && source.text.contains(words));
    let is_fragment = !["rules", "kind: ", ".Wasm"]
        .iter()
        .any(|mark| source.text.contains(mark));

    match listed {
        Some((.., codes)) => codes.iter().copied().collect(),
        None if is_fragment => BTreeSet::from(["no-filter"]),
        None => BTreeSet::new(),
    }
}

#[test]
fn every_yaml_that_is_shipped_or_shown_passes_or_has_its_finding_listed() {
    let scratch = Scratch::new();
    let sources = sources(&scratch);

    // This rough lower bound keeps a search that finds nothing from passing.
    assert!(sources.len() > 35, "{}", sources.len());

    let check = Check::new(sources.iter().map(|source| &source.file));
    let ended = check
        .separately()
        .strict()
        .allow("on_failure")
        // The bootstraps leave authentication to their user.
        .allow("scope-forgeable")
        .run_json()
        .json();

    let mut wrong = vec![];
    for (index, source) in sources.iter().enumerate() {
        let findings = ended["files"][index]["findings"]
            .as_array()
            .unwrap_or_else(|| panic!("{ended:#}"));
        let codes: BTreeSet<&str> = findings
            .iter()
            .map(|finding| finding["code"].as_str().unwrap())
            .collect();

        if codes != expected_codes(source) {
            wrong.push(format!("{}:\n{}\n{findings:#?}", source.name, source.text));
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}
