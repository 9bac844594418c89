//! The archive's manual works without the repository, and has the pages that a release cites.
//! `make book` checks the citations for the book.
//!
//! Messages and alerts of a release cite pages, which may have moved since. The release archive has
//! a stub at each former address (`PAGE` or `PAGE#ANCHOR`), with links to the new address.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use testkit::files::{project, read};

use crate::page::Page;

/// Each row is a place that a release cites.
const CITED: &str = "tests/documents/cited.txt";
/// Each row has a former place and its new one.
const REDIRECTS: &str = "scripts/redirects.txt";

#[test]
fn the_archive_has_every_page_and_heading_that_a_release_cites() {
    let archive = write_manual();

    for place in rows(CITED) {
        // This panics if the place is missing.
        locate(archive.path(), &place);
    }
}

#[test]
fn each_former_page_and_heading_links_to_its_new_place() {
    let archive = write_manual();
    let docs = archive.path().join("docs");

    for row in rows(REDIRECTS) {
        let (old, new) = row.split_once(' ').unwrap();
        // Only the book redirects a heading of a page that still exists, and `make book` checks
        // that.
        let old_page = old.split('#').next().unwrap();
        if project("docs").join(old_page).exists() {
            continue;
        }
        let (stub, anchor) = locate(&docs, old);

        let linked: Vec<_> = links_of_section(&stub, &anchor)
            .iter()
            .map(|link| locate(stub.parent().unwrap(), link))
            .collect();

        assert!(
            linked.contains(&locate(&docs, new.trim())),
            "{old} leads to {linked:?}"
        );
    }
}

#[test]
fn the_archive_has_each_file_that_a_guide_installs_or_copies() {
    let archive = write_manual();
    let guides = [
        "deploy/envoy.md",
        "deploy/envoy-gateway.md",
        "deploy/istio.md",
        "deploy/run.md",
        "operate/restart.md",
        "reference/envoy.md",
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

/// A released alert links to its runbook on the code host, which has no stubs.
#[test]
fn a_runbook_that_a_release_cites_stays_a_file() {
    for place in rows(CITED) {
        if place.starts_with("docs/runbooks/") {
            locate(&project(""), &place);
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

/// The lines of a table, without blank ones and comments.
fn rows(table: &str) -> Vec<String> {
    let rows: Vec<String> = read(table)
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(str::to_owned)
        .collect();
    // Both tables are longer than this. The bound only notices a table that was emptied.
    assert!(rows.len() > 25, "{table} has only {} rows", rows.len());

    rows
}

/// Returns the file and the anchor of `PAGE` or `PAGE#ANCHOR`, and panics unless both exist.
fn locate(folder: &Path, place: &str) -> (PathBuf, String) {
    let (page, anchor) = place.split_once('#').unwrap_or((place, ""));
    let Ok(file) = folder.join(page).canonicalize() else {
        panic!("{place}: no such page in {}", folder.display());
    };
    assert!(
        anchor.is_empty() || Page::parse(&file).anchors().contains(anchor),
        "{place}: no such heading"
    );

    (file, anchor.to_owned())
}

/// Returns the links below a stub's heading, or below its title if `anchor` is empty.
fn links_of_section(stub: &Path, anchor: &str) -> Vec<String> {
    let heading = if anchor.is_empty() { "# Moved" } else { anchor };
    let text = read(stub);
    let section = text
        .split("\n## ")
        .find(|section| section.lines().next() == Some(heading))
        .unwrap();

    // A link's target stands between `](` and `)`.
    section
        .split("](")
        .skip(1)
        .map(|rest| rest.split_once(')').unwrap().0.to_owned())
        .collect()
}
