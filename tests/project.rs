//! Checks of the repository itself: the make targets name what is missing, tools install under
//! pyenv, no test is left out of the build, the command's tests share code only through the test
//! kit, and git changes no file's bytes.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    missing_docs,
    reason = "a test ends by panicking"
)]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::files::{files, project, read};
use testkit::process::run;

fn write_script(path: &Path, script: &str) {
    testkit::files::write_program(path, &format!("#!/bin/sh\n{script}\n"));
}

#[test]
fn make_names_all_missing_programs_before_it_builds_anything() {
    let (bin, path) = (
        tempfile::tempdir().unwrap(),
        std::env::var_os("PATH").unwrap(),
    );
    // The search path will have only these three programs.
    for program in ["bash", "make", "sed"] {
        let found = std::env::split_paths(&path)
            .map(|folder| folder.join(program))
            .find(|it| it.is_file());
        std::os::unix::fs::symlink(found.unwrap(), bin.path().join(program)).unwrap();
    }

    // Each row has a target and the beginning of its list. A final newline means the whole list.
    for (target, missing) in [
        ("run", "cargo cc ar python3 pip\n"),
        (
            "test",
            "cargo cc ar strip python3 pip redis-server openssl\n",
        ),
        ("test-rest", "cargo "),
        ("test-repeats", "cargo "),
        ("images", "cargo cc ar python3 pip\n"),
        ("dist", "cargo cc ar python3 pip micromamba\n"),
        ("dist-test", "cargo "),
        ("install-test", "cargo "),
        ("compat", "cargo "),
        ("e2e-matrix", "cargo "),
        ("fuzz", "cargo "),
        ("native-miri", "cargo "),
        ("native-asan", "cargo "),
        ("clients", "cargo "),
        ("chaos", "cargo "),
        ("publish", "skopeo gh\n"),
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

#[test]
fn on_another_system_make_says_that_it_needs_linux() {
    // A `uname` that says Darwin comes first in the search path.
    let bin = tempfile::tempdir().unwrap();
    write_script(&bin.path().join("uname"), "echo Darwin");
    let search_path = std::env::var("PATH").unwrap();

    let ended = Command::new("make")
        .args(["--dry-run", "run"])
        .current_dir(project(""))
        .env_clear()
        .env("PATH", format!("{}:{search_path}", bin.path().display()))
        .output()
        .unwrap();

    let said = String::from_utf8(ended.stderr).unwrap();
    assert!(!ended.status.success() && ended.stdout.is_empty(), "{said}");
    assert!(said.contains("This needs Linux"), "{said}");
}

/// pyenv's `python3` rewrites its shims after `pip install`, which can fail if two do so at once.
#[test]
fn tools_install_although_a_wrapper_of_python_fails_after_pip() {
    // A pip that needs no index, and installs a stand-in for Envoy whatever it is asked for.
    const PIP: &str = r#"
import pathlib, sys
if "install" in sys.argv:
    envoy = pathlib.Path(sys.argv[sys.argv.index("--target") + 1], "envoy/_bin/envoy")
    envoy.parent.mkdir(parents=True)
    envoy.write_text('#!/bin/sh\necho version: 0/1.99.0/Clean')
"#;
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    run(Command::new("cp")
        .arg("-R")
        .arg(project("scripts"))
        .arg(root));
    std::fs::write(root.join("pip.py"), PIP).unwrap();
    write_script(&root.join("func-e"), "exit 1");
    write_script(
        &root.join("python3"),
        r#"PATH=${PATH#*:} python3 "$@" && case "$*" in *'pip install'*) exit 1 ;; esac"#,
    );
    let search_path = format!("{}:{}", root.display(), std::env::var("PATH").unwrap());

    for (script, argument) in [("tool.sh", "django"), ("install-envoy.sh", "1.99.0")] {
        let printed = run(Command::new(root.join("scripts").join(script))
            .arg(argument)
            .env("PATH", &search_path)
            .env("PYTHONPATH", root)
            .env_remove("ENVOY_PATH"));

        let place = Path::new(printed.trim_end());
        assert!(place.starts_with(root.join(".tools")), "{printed}");
        assert!(place.exists(), "{printed}");
    }
}

/// The paths, without `.rs`, that a `mod NAME;` in these files can mean: one beside its file, and
/// one in the folder that is named after the file.
fn declared_modules(sources: &[PathBuf]) -> BTreeSet<PathBuf> {
    let mut declared = BTreeSet::new();
    for path in sources {
        let (folder, text) = (path.parent().unwrap(), read(path));
        for line in text.lines() {
            let mut words = line.trim_end_matches(';').rsplit(' ');
            if let (Some(name), Some("mod")) = (words.next(), words.next()) {
                declared.extend([folder.join(name), path.with_extension("").join(name)]);
            }
        }
    }
    declared
}

/// Whether Cargo builds this file by itself: a file directly in `tests/`, a crate's root, or a file
/// that the `Cargo.toml` of its package names.
fn is_target(path: &Path) -> bool {
    let (folder, name) = (
        path.parent().unwrap(),
        path.file_name().unwrap().to_str().unwrap(),
    );
    let in_package = if folder.starts_with("crates/cli/tests") {
        Path::new("crates/cli")
    } else {
        folder
    };
    let manifests = in_package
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
}

/// Cargo says nothing of a file that lacks its `mod`, and its tests would never run.
#[test]
fn each_file_with_a_test_is_a_target_or_a_module() {
    let sources = ["src", "crates", "dev", "tests"]
        .map(|folder| files(folder, "rs"))
        .concat();

    let declared = declared_modules(&sources);

    let with_tests: Vec<_> = sources
        .iter()
        .filter(|path| read(path).contains("test]") || read(path).contains("::test("))
        .collect();
    // The project has more than 300 such files, so fewer would mean that the search is broken.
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

#[test]
fn the_folders_of_the_commands_tests_share_code_only_through_the_testkit() {
    let root = Path::new("crates/cli/tests");
    let main = read(root.join("main.rs"));

    for path in files(root, "rs") {
        let text = read(&path);
        // Only the test kit finds the command's binary, and no file is included by its path.
        for banned in ["CARGO_BIN_EXE", "#[path"] {
            assert!(!text.contains(banned), "{path:?} has {banned}");
        }

        // A folder that `main.rs` doesn't declare is a program of its own, so it can't import
        // another.
        let inner = path.strip_prefix(root).unwrap();
        let folder = inner.iter().next().unwrap().display();
        if !main.contains(&format!("mod {folder};")) {
            continue;
        }

        // A file may name its own folder. Any other way to the root leads to a neighbour:
        // `crate::`, or as many `super::` as the file is deep.
        let depth = inner.iter().count() - usize::from(path.ends_with("mod.rs"));
        let text = text.replace(&format!("crate::{folder}::"), "");
        for to_root in ["crate::", &format!("\nuse {}", "super::".repeat(depth))] {
            assert!(!text.contains(to_root), "{path:?} imports another folder");
        }
    }
}

mod git {
    use super::*;

    /// The project's files as a new repository sees them. That works in a copy without `.git` too,
    /// and includes the fixtures that are not yet committed.
    struct Repository {
        folder: tempfile::TempDir,
    }

    impl Repository {
        fn new() -> Self {
            let repository = Self {
                folder: tempfile::tempdir().unwrap(),
            };
            repository.git(&["init"]);
            repository
        }

        /// Runs git without the settings of the user and the system, and returns its output.
        fn git(&self, arguments: &[&str]) -> String {
            let mut git = Command::new("git");
            git.args(arguments)
                .current_dir(project(""))
                .env_clear()
                .env("PATH", std::env::var_os("PATH").unwrap())
                .env("GIT_CONFIG_NOSYSTEM", "1")
                .env("GIT_ATTR_NOSYSTEM", "1")
                .env("GIT_DIR", self.folder.path())
                .env("GIT_WORK_TREE", ".");
            run(&mut git)
        }

        /// Lists the files that are not ignored.
        fn files(&self) -> Vec<File> {
            let list = self.git(&["ls-files", "--others", "--exclude-standard", "--eol", "-z"]);
            list.split_terminator('\0').map(File::parse).collect()
        }
    }

    struct File {
        path: String,
        /// Git's word for the line ends in the file, such as `lf`, `crlf` or `mixed`.
        line_ends: String,
        /// The attributes that convert its line ends, such as `-text`.
        attributes: String,
    }

    impl File {
        /// Parses `i/ w/LINE_ENDS attr/ATTRIBUTES`, a tab, and the path.
        fn parse(row: &str) -> Self {
            let (columns, path) = row.split_once('\t').unwrap();
            let (_, columns) = columns.split_once("w/").unwrap();
            let (line_ends, attributes) = columns.split_once("attr/").unwrap();

            Self {
                path: path.to_owned(),
                line_ends: line_ends.trim().to_owned(),
                attributes: attributes.trim().to_owned(),
            }
        }

        /// Whether it is in a folder such as `released/0.9.0/`, wherever that is.
        fn is_released_fixture(&self) -> bool {
            self.path
                .split_once("/released/")
                .is_some_and(|(_, rest)| rest.starts_with(char::is_numeric) && rest.contains('/'))
        }

        /// Whether a CR in it would be data, which a commit must keep.
        fn is_raw_data(&self) -> bool {
            self.is_released_fixture()
                || self.path.starts_with("dev/fuzz/corpus/")
                || ["crlf", "mixed"].contains(&self.line_ends.as_str())
        }
    }

    fn assert_none(problem: &str, files: &[File]) {
        let examples: Vec<_> = files.iter().take(10).map(|file| &file.path).collect();
        assert!(
            files.is_empty(),
            ".gitattributes: {problem} {} files, such as {examples:#?}",
            files.len()
        );
    }

    #[test]
    fn released_fixtures_and_the_corpus_are_never_converted() {
        let mut files = Repository::new().files();
        // There are more than 250 fixtures, so fewer would mean that the search is broken.
        let fixtures = files.iter().filter(|file| file.is_released_fixture());
        assert!(fixtures.count() > 250);

        files.retain(|file| file.is_raw_data() && file.attributes != "-text");

        assert_none("`-text` is missing for", &files);
    }

    /// Other bytes matter too: the store service knows the Lua scripts by their digests, the
    /// command embeds templates, and a shell can't run a script with CRLF.
    #[test]
    fn a_checkout_with_autocrlf_changes_no_file() {
        let mut files = Repository::new().files();
        assert!(files.iter().any(|file| file.path.ends_with(".lua")));

        files.retain(|file| file.attributes != "-text" && !file.attributes.ends_with("eol=lf"));

        assert_none("`eol=lf` or `-text` is missing for", &files);
    }
}
