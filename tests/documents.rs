//! What the documents name exists: files, make targets, tests, cases. `pages.rs` looks at links, code and tables.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, missing_docs)]

use std::path::{Path, PathBuf};

use testkit::files::{files, project, read};

fn documents() -> Vec<(PathBuf, String)> {
    let files =
        ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "docs"].map(|path| files(path, "md")).concat();
    assert!(files.len() > 6, "{files:?}");
    files.into_iter().map(|path| (path.clone(), read(path))).collect()
}

#[test]
fn every_file_that_is_named_exists() {
    for (path, text) in documents() {
        for word in text.split('`').skip(1).step_by(2) {
            let is_file = ["src/", "tests/", "envoy/", "docs/", "scripts/", "examples/"]
                .iter()
                .any(|folder| word.starts_with(folder));
            if is_file && !word.contains([' ', '*', '<', '$']) {
                let file = word.split("::").next().unwrap();
                assert!(project(file).exists(), "{}: {word}", path.display());
            }
        }
    }
}

#[test]
fn every_make_target_that_is_named_exists() {
    let makefile = read("Makefile");
    for (path, text) in documents() {
        for command in text.split("`make ").skip(1).filter_map(|rest| rest.split('`').next()) {
            let target = command.split_whitespace().next().unwrap();
            let defined = makefile.lines().any(|line| line.starts_with(&format!("{target}:")));
            assert!(defined, "{}: make {command}", path.display());
        }
    }
}

/// The tests that a text names, as `file::function`.
fn named_tests(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split('`').skip(1).step_by(2).filter_map(|word| {
        let (file, name) = word.split_once("::")?;
        file.ends_with(".rs").then_some((file, name))
    })
}

#[test]
fn every_test_that_is_named_exists() {
    let mut count = 0;
    for (path, text) in documents() {
        for (file, name) in named_tests(&text) {
            let source = read(file);
            let here = format!("{}: {file}::{name}", path.display());
            let at =
                source.find(&format!("fn {name}(")).unwrap_or_else(|| panic!("{here}: no such function"));
            // A test, or a case of the list that the store contract runs.
            let attributes = source[..at].rsplit("\n\n").next().unwrap();
            let is_case = source.contains("cases![") && source.contains(&format!("    {name},\n"));
            let is_test = ["#[test]", "#[tokio::test("].iter().any(|mark| attributes.contains(mark));
            assert!(is_test || is_case, "{here}: no test");
            assert!(!attributes.contains("#[ignore"), "{here}: ignored");
            count += 1;
        }
    }
    assert!(count > 200, "only {count} tests are named");
}

/// The ids of the public failure cases, by letter.
const CASES: [(char, &[u8]); 11] = [
    ('A', &[1, 2, 4, 5, 7, 8, 10, 11, 12, 14, 15, 17, 18, 20]),
    ('B', &[1, 2, 4, 5, 7, 8, 10, 11, 12, 14, 15, 17, 18, 19]),
    ('C', &[1, 2, 4, 5, 6, 8, 9, 11, 12, 14, 15, 16, 18, 19, 21, 22]),
    ('D', &[2, 3, 4, 6, 7, 9, 10, 12, 13]),
    ('E', &[1, 3, 4, 6, 7, 9, 10, 11, 13, 14, 15, 16, 17, 18, 19, 20]),
    ('F', &[1, 3, 4, 6, 7, 8, 10, 11, 13, 14, 16, 17, 18]),
    ('G', &[2, 3, 5, 6, 8, 9, 10, 12, 13, 15, 16, 18, 19, 20, 22, 23, 24]),
    ('H', &[1, 2, 4, 5, 6, 8, 9, 11, 12, 14, 15]),
    ('I', &[1, 3, 4, 6]),
    ('J', &[1, 3, 4, 5, 7, 8, 10]),
    ('K', &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20]),
];

#[test]
fn every_public_case_is_there_once_with_a_test() {
    let text = read("docs/dev/cases.md");
    let rows: Vec<Vec<&str>> = text
        .lines()
        .filter(|line| line.starts_with('|') && !line.starts_with("| id |") && !line.starts_with("|---"))
        .map(|line| line.trim_matches('|').split(" | ").map(str::trim).collect())
        .collect();
    let expected: Vec<String> = CASES
        .iter()
        .flat_map(|(letter, numbers)| numbers.iter().map(move |number| format!("{letter}{number:02}")))
        .collect();
    assert_eq!(expected.len(), 141);
    assert_eq!(rows.iter().map(|row| row[0]).collect::<Vec<_>>(), expected);
    for row in rows {
        let [id, holds, source, tests] = row.as_slice() else { panic!("{row:?}: four columns") };
        assert!(holds.len() > 20 && holds.ends_with(['.', ')']) && !source.is_empty(), "{id}: {holds}");
        assert!(named_tests(tests).count() > 0, "{id} names no test");
    }
}

/// Each cell of the truth table names a test, and each situation has each event.
#[test]
fn every_row_of_the_truth_table_names_a_test() {
    let text = read("docs/guarantees.md");
    let tables: Vec<&str> = text.split("\n\n").filter(|part| part.starts_with("| event")).collect();
    assert_eq!(tables.len(), 8);
    for table in tables {
        let rows: Vec<&str> = table.lines().skip(2).collect();
        for event in [
            "duplicate",
            "crash after claim",
            "crash after commit",
            "client disconnects",
            "write lost",
            "lease expires",
        ] {
            let begins = format!("| {event}");
            assert_eq!(rows.iter().filter(|row| row.starts_with(&begins)).count(), 1, "{event} in {table}");
        }
        for row in rows {
            let test = row.trim_end_matches([' ', '|']).rsplit(" | ").next().unwrap();
            assert!(named_tests(test).count() > 0, "{row}");
        }
    }
}

/// No proxy can promise that.
#[test]
fn no_document_promises_one_execution_for_certain() {
    for (path, text) in documents() {
        let words = text.to_lowercase().split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(!words.contains("exactly once") && !words.contains("exactly-once"), "{}", path.display());
    }
}

/// The modules of docs/dev/architecture.md, from the top down.
fn modules() -> Vec<String> {
    let page = read("docs/dev/architecture.md");
    let table = page.split("| module |").nth(1).unwrap().split("\n\n").next().unwrap();
    let module =
        |line: &str| Some(line.strip_prefix("| `src/")?.split('`').next()?.trim_end_matches('/').to_owned());
    table.lines().filter_map(module).collect()
}

/// The modules behind `crate::` or `super::` in the code of a file, its comments and tests left out.
fn modules_behind(path: &str, source: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(source).unwrap();
    let code = text.split("#[cfg(test)]").next().unwrap();
    let code: String = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let name = |rest: &str| rest.chars().take_while(|c| c.is_ascii_lowercase() || *c == '_').collect();
    code.split(path).skip(1).map(name).collect()
}

#[test]
fn every_module_is_named_and_imports_only_what_is_below_it() {
    let source = project("src");
    let modules = modules();
    let mut there: Vec<String> = std::fs::read_dir(&source)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name != "lib.rs")
        .collect();
    let mut named = modules.clone();
    named.sort();
    there.sort();
    assert_eq!(named, there);
    let floor = |name: &str| modules.iter().position(|module| module.trim_end_matches(".rs") == name);
    let mut arrows = 0;
    for (above, module) in modules.iter().enumerate() {
        for file in files(source.join(module), "rs") {
            for import in modules_behind("crate::", &file) {
                let below = floor(&import).unwrap_or_else(|| panic!("{}: crate::{import}", file.display()));
                assert!(below >= above, "{} imports {import}, which is above it", file.display());
                arrows += usize::from(below > above);
            }
        }
    }
    assert!(arrows > 100, "only {arrows} imports were found");
}

#[test]
fn no_files_of_a_folder_import_each_other_in_a_circle() {
    let mut folders = vec![project("src")];
    let mut checked = 0;
    while let Some(folder) = folders.pop() {
        let mut left = Vec::new();
        for entry in std::fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") && name != "mod" {
                left.push((name, modules_behind("super::", &path)));
            }
        }
        checked += left.len();
        // Repeatedly remove files without remaining dependencies. Any that are left form a cycle.
        while !left.is_empty() {
            let names: Vec<String> = left.iter().map(|(name, _)| name.clone()).collect();
            left.retain(|(own, used)| used.iter().any(|name| name != own && names.contains(name)));
            assert!(left.len() < names.len(), "a circle in {}: {names:?}", folder.display());
        }
    }
    assert!(checked > 80, "only {checked} files were found");
}
