//! Plugin configurations, each with what the loader must say of it. They are in
//! `tests/config/*.txt`:
//!
//! ```text
//! What the cases of this file are about.
//!
//! === a_name
//! {"store": {"shared_data": {}}}
//! --- refused
//! the errors, one on each line
//!
//! === another_name
//! {"store": {"shared_data": {}}, "rules": [{"name": "a", "scope": "shared"}]}
//! --- accepted
//! the warnings, if there are any
//! ```

use std::path::Path;
use std::sync::LazyLock;

use crate::files::{files, project, read};

#[derive(Debug)]
pub struct Case {
    /// Unique among all files.
    pub name: String,
    /// The lines between the name and the verdict, with the last line feed.
    pub input: String,
    pub is_accepted: bool,
    /// The warnings if it is accepted, and otherwise the errors.
    pub messages: Vec<String>,
}

static CASES: LazyLock<Vec<Case>> = LazyLock::new(|| from_source_tree(&project("")));

/// The cases that the loader accepts, by name.
pub fn accepted() -> impl Iterator<Item = &'static Case> {
    CASES.iter().filter(|case| case.is_accepted)
}

/// The cases that the loader refuses, by name.
pub fn refused() -> impl Iterator<Item = &'static Case> {
    CASES.iter().filter(|case| !case.is_accepted)
}

pub fn named(name: &str) -> &'static Case {
    CASES
        .iter()
        .find(|case| case.name == name)
        .unwrap_or_else(|| panic!("no case is named {name}"))
}

/// All cases of a checkout of this project, by name.
pub fn from_source_tree(root: &Path) -> Vec<Case> {
    let mut cases = Vec::new();
    for file in files(root.join("tests/config"), "txt") {
        cases.extend(
            format!("\n{}", read(file))
                .split("\n=== ")
                .skip(1)
                .map(parse),
        );
    }
    cases.sort_by(|one, other| one.name.cmp(&other.name));
    for [one, other] in cases.array_windows() {
        assert_ne!(one.name, other.name, "two cases have one name");
    }
    cases
}

fn parse(text: &str) -> Case {
    let (name, rest) = text.split_once('\n').unwrap_or((text, ""));
    let (input, expected) = rest
        .split_once("\n--- ")
        .unwrap_or_else(|| panic!("{name} has no verdict"));
    let mut lines = expected.trim_end().lines();
    let is_accepted = match lines.next() {
        Some("accepted") => true,
        Some("refused") => false,
        other => panic!("{name} has the verdict {other:?}, expected accepted or refused"),
    };
    let messages = lines.map(str::to_owned).collect();
    Case {
        name: name.to_owned(),
        input: format!("{input}\n"),
        is_accepted,
        messages,
    }
}
