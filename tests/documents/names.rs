//! The files, make targets and tests that the pages and the CI workflows name exist.
//!
//! A page names something by putting it in backticks.

use std::path::{Path, PathBuf};

use testkit::files::{files, make_targets, project, read};

const FOLDERS: [&str; 9] = [
    "crates/",
    "deploy/",
    "dev/",
    "docs/",
    "envoy/",
    "observability/",
    "scripts/",
    "src/",
    "tests/",
];

/// Whether a word is meant as a path in the repository.
pub fn is_path(word: &str) -> bool {
    FOLDERS.iter().any(|folder| word.starts_with(folder))
}

/// The parts of a text that stand between backticks.
fn in_backticks(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

#[test]
fn every_file_that_is_named_exists() {
    for (path, text) in documents() {
        for word in in_backticks(&text) {
            if is_path(word) && !word.contains([' ', '*', '<', '$']) {
                // A test is named as `file::function`.
                let file = word.split("::").next().unwrap();
                assert!(project(file).exists(), "{}: {word}", path.display());
            }
        }
    }
}

#[test]
fn every_make_target_that_is_named_exists() {
    let targets = make_targets("");
    for (path, text) in documents() {
        for command in text
            .split("`make ")
            .skip(1)
            .filter_map(|rest| rest.split('`').next())
        {
            let target = command.split_whitespace().next().unwrap();
            assert!(
                targets.contains_key(target),
                "{}: make {command}",
                path.display()
            );
        }
    }
}

#[test]
fn the_workflows_only_call_make_targets() {
    // In a container the checkout belongs to another user, and git refuses to read it.
    const TRUST_CHECKOUT: &str = r#" git config --global --add safe.directory "$GITHUB_WORKSPACE""#;
    let (targets, workflows) = (make_targets(""), files(".github/workflows", "yml"));
    assert!(workflows.len() >= 2, "{workflows:?}");

    for path in workflows {
        let text = read(&path);
        // What follows each `run:`, with its leading space.
        let commands: Vec<&str> = text
            .lines()
            .filter_map(|line| Some(line.split_once(" run:")?.1))
            .collect();
        assert!(
            commands.len() >= 2 && commands[0] == TRUST_CHECKOUT,
            "{}: {commands:?}",
            path.display()
        );

        for command in commands
            .into_iter()
            .filter(|command| *command != TRUST_CHECKOUT)
        {
            let target = command
                .strip_prefix(" make ")
                .and_then(|rest| rest.split(' ').next());
            assert!(
                target.is_some_and(|target| targets.contains_key(target)),
                "{command}"
            );
        }
    }
}

#[test]
fn every_test_that_is_named_exists() {
    let mut count = 0;
    for (path, text) in documents() {
        for (file, name) in named_tests(&text) {
            assert_is_a_test(&path, file, name);
            count += 1;
        }
    }

    assert!(count > 0, "no test is named");
}

/// Asserts that `file` has a test `name` that isn't ignored. `path` is the page that names it.
fn assert_is_a_test(path: &Path, file: &str, name: &str) {
    let source = read(file);
    let here = format!("{}: {file}::{name}", path.display());
    let at = source
        .find(&format!("fn {name}("))
        .unwrap_or_else(|| panic!("{here}: no such function"));

    // It is a test by an attribute since the last blank line, or a case in a list that a
    // macro turns into tests.
    let attributes = source[..at].rsplit("\n\n").next().unwrap();
    let has_list = ["cases![", "in_both_forms![", "in_each_form![", "on_both!"]
        .iter()
        .any(|list| source.contains(list));
    let is_case = has_list
        && [' ', '[']
            .iter()
            .any(|before| source.contains(&format!("{before}{name},")));
    let is_test = ["#[test]", "#[tokio::test"]
        .iter()
        .any(|mark| attributes.contains(mark));

    assert!(is_test || is_case, "{here}: no test");
    assert!(!attributes.contains("#[ignore"), "{here}: ignored");
}

#[test]
fn every_guarantee_in_the_table_cites_a_test() {
    let page = "docs/dev/testing.md";
    let text = read(page);
    let section = text
        .split("\n## ")
        .find(|section| section.starts_with("The tests of the guarantees\n"))
        .unwrap_or_else(|| panic!("{page} lacks the section on the guarantees"));
    let tables = section.split("\n\n").filter(|part| part.starts_with('|'));
    // The first two lines of a table are its heading and its rule.
    let rows: Vec<&str> = tables.flat_map(|table| table.lines().skip(2)).collect();
    assert!(!rows.is_empty(), "{page} has no rows");

    for row in rows {
        let last_cell = row
            .trim_end_matches([' ', '|'])
            .rsplit(" | ")
            .next()
            .unwrap();
        assert!(in_backticks(last_cell).any(is_path), "{page}: {row}");
    }
}

/// The tests that a text names, as `file::function`.
fn named_tests(text: &str) -> impl Iterator<Item = (&str, &str)> {
    in_backticks(text).filter_map(|word| {
        let (file, name) = word.split_once("::")?;
        file.ends_with(".rs").then_some((file, name))
    })
}

/// The path and the text of each page that is checked.
fn documents() -> Vec<(PathBuf, String)> {
    let files = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "docs"]
        .map(|path| files(path, "md"))
        .concat();
    assert!(files.len() > 6, "{files:?}");
    files
        .into_iter()
        .map(|path| (path.clone(), read(path)))
        .collect()
}
