//! How `make publish` calls skopeo and `gh`.
//!
//! Both programs are replaced by stubs in the folder `seen`. The stubs write their arguments to
//! `seen/calls`, and the files of the release to `seen/attached/`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Output};

use testkit::files::{project, read};
use testkit::process::run;

use super::release::packed_with_commands;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Runs the script with the stand-ins of `seen` first in its `PATH`.
fn publish(release: &Path, tag: &str, seen: &Path) -> Output {
    Command::new(project("scripts/publish.sh"))
        .arg(release)
        .args([tag, "127.0.0.1:1/Team/Repo"])
        .env(
            "PATH",
            format!("{}:{}", seen.display(), std::env::var("PATH").unwrap()),
        )
        .envs([("GH_TOKEN", "the-token"), ("REGISTRY_USER", "ann")])
        .envs([
            ("GITHUB_SERVER_URL", "http://127.0.0.1:1"),
            ("GH_REPO", "Team/Repo"),
        ])
        .output()
        .unwrap()
}

#[test]
fn only_the_unchanged_release_of_the_tag_is_pushed_and_attached_with_its_sums() {
    let (release, seen) = (
        packed_with_commands("pack", ["x86_64"]),
        tempfile::tempdir().unwrap(),
    );
    let (seen, tag) = (seen.path(), format!("v{VERSION}"));
    for program in ["gh", "skopeo"] {
        symlink(project("tests/publish-stand-in.sh"), seen.join(program)).unwrap();
    }

    // A tag of another version is refused before any call.
    let refusal = |tag| String::from_utf8(publish(release.path(), tag, seen).stderr).unwrap();
    assert!(refusal("v0.0.1").contains("v0.0.1 is not the version"));
    assert!(!seen.join("calls").exists());

    // The right tag is published, and the token is in no argument.
    let output = publish(release.path(), &tag, seen);
    assert!(output.status.success(), "{output:?}");
    let calls = read(seen.join("calls"));
    assert!(!calls.contains("the-token"), "{calls}");

    assert_the_notes_name_the_manual_and_the_pushed_images(seen, &tag, &calls);
    assert_the_attached_files_match_their_sums(seen);

    // A release that has changed since it was packed is refused without a further call.
    fs::write(release.path().join("idempotency.wasm"), "changed").unwrap();
    assert!(refusal(&tag).contains("has changed since make dist"));
    assert_eq!(read(seen.join("calls")), calls);
}

/// The notes link to the manual at the tag. The images' names are in lower case, unlike
/// `Team/Repo`.
fn assert_the_notes_name_the_manual_and_the_pushed_images(seen: &Path, tag: &str, calls: &str) {
    let notes = read(seen.join("attached/notes.md"));
    let manual = format!("](http://127.0.0.1:1/Team/Repo/blob/{tag}/docs/");
    assert!(
        notes.contains(&manual) && !notes.contains("](docs/"),
        "{notes}"
    );
    for image in ["envoy-idempotency", "envoy-idempotency-command"] {
        let name = format!("127.0.0.1:1/team/repo/{image}:{VERSION}");
        assert!(
            calls.contains(&format!("docker://{name}\n")) && notes.contains(&name),
            "{calls}{notes}"
        );
    }
}

fn assert_the_attached_files_match_their_sums(seen: &Path) {
    let checked = run(Command::new("sha256sum")
        .args(["--check", "SHA256SUMS"])
        .current_dir(seen.join("attached")));
    let attached: BTreeSet<&str> = checked
        .lines()
        .map(|line| line.trim_end_matches(": OK"))
        .collect();
    let expected = [
        "idempotency.wasm".to_owned(),
        format!("idempotency-{VERSION}-linux-x86_64.tar.gz"),
        format!("envoy_idempotency-{VERSION}-py3-none-manylinux_2_31_x86_64.whl"),
        format!("envoy-idempotency-{VERSION}.tgz"),
    ];
    assert_eq!(attached, expected.iter().map(String::as_str).collect());
}
