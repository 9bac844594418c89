//! The make targets name what is missing, and the table of tiers notices a test that it lacks.

#![allow(clippy::unwrap_used, missing_docs, reason = "a test ends by panicking")]

use std::process::Command;

use testkit::files::project;
use testkit::process::run;

#[test]
fn make_names_all_missing_programs_before_it_builds_anything() {
    let (bin, path) = (tempfile::tempdir().unwrap(), std::env::var_os("PATH").unwrap());
    for program in ["bash", "make", "sed"] {
        let found = std::env::split_paths(&path).map(|folder| folder.join(program)).find(|it| it.is_file());
        std::os::unix::fs::symlink(found.unwrap(), bin.path().join(program)).unwrap();
    }
    for (target, missing) in [
        ("run", "cargo cc ar python3 pip\n"),
        ("test", "cargo cc ar strip python3 pip redis-server openssl\n"),
    ] {
        let mut make = Command::new(bin.path().join("make"));
        let ended =
            make.arg(target).current_dir(project("")).env_clear().env("PATH", bin.path()).output().unwrap();
        let said = String::from_utf8(ended.stderr).unwrap();
        assert!(!ended.status.success() && ended.stdout.is_empty(), "{target}");
        assert!(said.starts_with(&format!("These programs are missing: {missing}")), "{target}: {said}");
    }
}

#[test]
fn a_test_without_a_tier_and_a_pattern_without_a_test_are_mistakes() {
    let table = tempfile::NamedTempFile::new().unwrap();
    let suites = "[unit]\ntier = quick\ntests = a/* gone/*\nexcept = a/slow\n[again]\ntier = test\nrepeats = yes\ntests = b/*\n";
    std::fs::write(&table, suites).unwrap();
    let program = "import pathlib, sys, tiers_table as table
print(*table.mistakes(table.read(pathlib.Path(sys.argv[1])), ['a/fast', 'a/slow', 'b/only_repeated']), sep='\\n')";
    let said = run(Command::new("python3")
        .args(["-B", "-c", program])
        .arg(table.path())
        .current_dir(project("scripts")));
    assert_eq!(said, "a/slow is in no tier\nb/only_repeated is in no tier\n[unit] gone/* matches no test\n");
}
