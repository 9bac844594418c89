//! The make targets name what is missing, and no test is left out of the build.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    missing_docs,
    reason = "a test ends by panicking"
)]

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use testkit::files::{files, project, read};

#[test]
fn make_names_all_missing_programs_before_it_builds_anything() {
    let (bin, path) = (
        tempfile::tempdir().unwrap(),
        std::env::var_os("PATH").unwrap(),
    );
    for program in ["bash", "make", "sed"] {
        let found = std::env::split_paths(&path)
            .map(|folder| folder.join(program))
            .find(|it| it.is_file());
        std::os::unix::fs::symlink(found.unwrap(), bin.path().join(program)).unwrap();
    }
    for (target, missing) in [
        ("run", "cargo cc ar python3 pip\n"),
        (
            "test",
            "cargo cc ar strip python3 pip redis-server openssl\n",
        ),
    ] {
        let mut make = Command::new(bin.path().join("make"));
        let ended = make
            .arg(target)
            .current_dir(project(""))
            .env_clear()
            .env("PATH", bin.path())
            .output()
            .unwrap();
        let said = String::from_utf8(ended.stderr).unwrap();
        assert!(
            !ended.status.success() && ended.stdout.is_empty(),
            "{target}"
        );
        assert!(
            said.starts_with(&format!("These programs are missing: {missing}")),
            "{target}: {said}"
        );
    }
}

/// Cargo says nothing of a file that lacks its `mod`, and its tests would never run.
#[test]
fn each_file_with_a_test_is_a_target_or_a_module() {
    let sources = ["src", "crates", "dev", "tests"]
        .map(|folder| files(folder, "rs"))
        .concat();
    let mut declared = BTreeSet::new();
    for path in &sources {
        let (folder, text) = (path.parent().unwrap(), read(path));
        for line in text.lines() {
            let mut words = line.trim_end_matches(';').rsplit(' ');
            if let (Some(name), Some("mod")) = (words.next(), words.next()) {
                declared.extend([folder.join(name), path.with_extension("").join(name)]);
            }
        }
    }
    let is_target = |path: &Path| {
        let (folder, name) = (
            path.parent().unwrap(),
            path.file_name().unwrap().to_str().unwrap(),
        );
        let manifests = folder
            .ancestors()
            .map(|folder| project(folder).join("Cargo.toml"));
        let manifest = read(
            manifests
                .into_iter()
                .find(|manifest| manifest.is_file())
                .unwrap(),
        );
        folder.ends_with("tests")
            || ["main.rs", "lib.rs"].contains(&name)
            || manifest.contains(&format!("{name}\""))
    };
    let with_tests: Vec<_> = sources
        .iter()
        .filter(|path| read(path).contains("test]") || read(path).contains("::test("))
        .collect();
    assert!(with_tests.len() > 300, "{}", with_tests.len());
    for path in with_tests {
        let module = if path.ends_with("mod.rs") {
            path.parent().unwrap().to_owned()
        } else {
            path.with_extension("")
        };
        assert!(
            declared.contains(&module) || is_target(path),
            "no `mod` names {}",
            path.display()
        );
    }
}
