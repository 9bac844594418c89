//! The commands, configurations and code that the pages show are valid.

use std::collections::BTreeSet;

use idempotency::config;
use saphyr::{LoadableYamlNode, Yaml};
use serde_json::Value;
use testkit::files::{make_targets, project, read};

use crate::names::is_path;
use crate::page::pages;

/// Everything that the `sh` blocks refer to must exist.
#[test]
fn every_command_that_is_shown_exists() {
    let targets: BTreeSet<String> = make_targets("").into_keys().collect();
    let command = subcommands();

    let mut count = 0;
    for (page, text) in blocks("sh") {
        for line in text.replace("\\\n", " ").lines() {
            let here = format!("{page}: {line}");
            let line = line.split(" #").next().unwrap();
            let words: Vec<&str> = line.split_whitespace().collect();

            count += check_targets_and_subcommands(&words, &targets, &command, &here);
            count += check_paths(&words, &here);
        }
    }

    assert!(count > 5, "only {count} targets and files are named");
}

/// Asserts that the word after `make` is a target, and the word after `idempotency` a subcommand.
/// Returns the number of targets.
fn check_targets_and_subcommands(
    words: &[&str],
    targets: &BTreeSet<String>,
    command: &BTreeSet<String>,
    here: &str,
) -> usize {
    let mut count = 0;
    for (at, pair) in words.windows(2).enumerate() {
        if pair[0] == "make" && !pair[1].contains('=') {
            assert!(targets.contains(pair[1]), "{here}: no target");
            count += 1;
        }
        let program = pair[0].rsplit('/').next().unwrap();
        // After these, the word names a user of Redis, or a release of Helm.
        let is_name = matches!(words[..at], [.., "SETUSER" | "install" | "upgrade"]);
        let is_command = program == "idempotency" && !is_name;
        if is_command && pair[1].starts_with(|c: char| c.is_ascii_lowercase()) {
            assert!(
                command.contains(pair[1]),
                "{here}: the command has {command:?}"
            );
        }
    }
    count
}

/// Asserts that each path of the repository exists, and returns their number. A path may stand
/// within quotes or other syntax of the shell.
fn check_paths(words: &[&str], here: &str) -> usize {
    let mut count = 0;
    for word in words
        .iter()
        .flat_map(|word| word.split(['"', '\'', '$', '(', ')', '<', '@', ':']))
    {
        if is_path(word) && !word.contains('*') {
            assert!(project(word).exists(), "{here}: no {word}");
            count += 1;
        }
    }
    count
}

/// The subcommands of the `idempotency` command: the variants of its enum `Subcommand` in kebab
/// case, read from the source.
fn subcommands() -> BTreeSet<String> {
    let text = read("crates/cli/src/main.rs");
    let body = text
        .split("(Subcommand")
        .nth(1)
        .or_else(|| text.split("Subcommand)]").nth(1))
        .unwrap();
    let body = body.split("\n}").next().unwrap();
    let variants = body
        .lines()
        .map(str::trim)
        .filter(|line| line.starts_with(|c: char| c.is_ascii_uppercase()));

    let word = regex::Regex::new("[A-Z][a-z0-9]*").unwrap();
    let kebab = |variant: &str| {
        let words = word.find_iter(variant.split('(').next().unwrap());
        words
            .map(|word| word.as_str().to_lowercase())
            .collect::<Vec<_>>()
            .join("-")
    };
    variants.map(kebab).chain(["help".to_owned()]).collect()
}

/// Loads a documented plugin configuration, which may omit its rules or store.
/// Returns `false` for JSON that is no plugin configuration, and panics if one is refused.
fn accepted(page: &str, json: &str) -> bool {
    let mut value: Value =
        serde_json::from_str(json).unwrap_or_else(|error| panic!("{page}: {error}\n{json}"));
    let Some(members) = value.as_object_mut() else {
        return false;
    };
    let known = ["store", "rules", "defaults"];
    if !known.iter().any(|name| members.contains_key(*name)) {
        return false;
    }

    members
        .entry("store")
        .or_insert_with(|| serde_json::json!({"shared_data": {}}));
    members.entry("rules").or_insert_with(
        || serde_json::json!([{"name": "a", "scope": [{"header": "x-account-id"}]}]),
    );

    config::load(value.to_string().as_bytes())
        .unwrap_or_else(|errors| panic!("{page}: {errors}\n{json}"));
    true
}

#[test]
fn every_configuration_that_is_shown_is_accepted() {
    let count = blocks("json")
        .iter()
        .filter(|(page, json)| accepted(page, json))
        .count();
    assert!(count > 1, "only {count} configurations are shown");
}

#[test]
fn every_yaml_that_is_shown_is_yaml_and_its_plugins_are_accepted() {
    let mut count = 0;
    for (page, text) in ["yaml", "yml"].map(blocks).concat() {
        let documents =
            Yaml::load_from_str(&text).unwrap_or_else(|error| panic!("{page}: {error}\n{text}"));
        count += documents
            .iter()
            .flat_map(plugins)
            .filter(|json| accepted(&page, json))
            .count();
    }
    assert!(count > 0, "no plugin is shown in YAML");
}

/// The strings that are the `value` of a plugin's `configuration`.
fn plugins<'a>(node: &'a Yaml<'_>) -> Vec<&'a str> {
    let configuration = node.as_mapping_get("configuration");
    let own = configuration.and_then(|node| node.as_mapping_get("value")?.as_str());
    let members = node
        .as_mapping()
        .into_iter()
        .flat_map(|mapping| mapping.values());
    members
        .chain(node.as_sequence().into_iter().flatten())
        .flat_map(plugins)
        .chain(own)
        .collect()
}

/// Mermaid ends a statement at a semicolon, also within a text: such a diagram is shown as an
/// error.
#[test]
fn no_diagram_has_a_semicolon() {
    let diagrams = blocks("mermaid");
    assert!(diagrams.len() > 5, "only {} diagrams", diagrams.len());
    for (page, text) in diagrams {
        assert!(!text.contains(';'), "{page}:\n{text}");
    }
}

/// All Python blocks must parse.
#[test]
fn every_python_that_is_shown_parses() {
    let blocks = blocks("python");
    assert!(blocks.len() > 2, "only {} blocks", blocks.len());

    let program = "import ast, json, sys, textwrap\n\
        for name, text in json.loads(sys.argv[1]): ast.parse(textwrap.dedent(text), name)";
    let blocks = serde_json::to_string(&blocks).unwrap();
    let output = std::process::Command::new("python3")
        .args(["-c", program, &blocks])
        .output()
        .expect("python3");

    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// The blocks of code in a language, each with the name of its page.
fn blocks(language: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for page in pages() {
        let blocks = page.code.iter().filter(|(fence, _)| fence == language);
        found.extend(blocks.map(|(_, text)| (page.name().to_string(), text.clone())));
    }
    found
}
