//! The archive's manual works without the repository.

use std::process::Command;

use tempfile::TempDir;
use testkit::files::{project, read};

#[test]
fn the_archive_has_each_file_that_a_guide_installs_or_copies() {
    let archive = write_manual();
    let guides = [
        "deploy/envoy-gateway.md",
        "deploy/run.md",
        "operate/restart.md",
        "reference/run.md",
    ];

    for guide in guides {
        let text = read(archive.path().join("docs").join(guide));
        let sources: Vec<&str> = text
            .lines()
            .filter(|line| line.starts_with("install ") || line.starts_with("cp "))
            .flat_map(str::split_whitespace)
            .filter(|word| word.contains("deploy/"))
            .collect();

        assert!(!sources.is_empty(), "{guide} installs no file");
        for source in sources {
            assert!(
                archive.path().join(source).is_file(),
                "{guide}: the archive has no {source}"
            );
        }
    }
}

/// Runs the step of `make dist` that writes `docs/`.
fn write_manual() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let status = Command::new("python3")
        .arg(project("scripts/dist_archive.py"))
        .arg(folder.path())
        .status()
        .expect("this test needs python3");
    assert!(status.success(), "scripts/dist_archive.py: {status}");

    folder
}
