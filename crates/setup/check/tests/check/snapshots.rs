//! Each folder of `snapshots/` has the files of one run, and beside them its whole output in
//! `output.snap`.
//!
//! A folder `old` in it goes to `--against`. `INSTA_UPDATE=always` writes the outputs anew.

use std::path::Path;

use crate::harness::Check;
use crate::project;

/// A run on the folder's inputs, in the order of their names.
fn check(folder: &Path) -> Check {
    let mut names: Vec<String> = folder
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.retain(|name| name != "old" && !name.contains(".snap"));
    names.sort();
    let check = Check::in_folder(folder, &Vec::from_iter(names.iter().map(String::as_str)));
    if folder.join("old").exists() {
        check.against(folder.join("old"))
    } else {
        check
    }
}

/// Compares `output` with `NAME.snap` in the folder.
fn assert_snapshot(folder: &Path, name: &str, output: &str) {
    insta::with_settings!({
        snapshot_path => folder,
        snapshot_suffix => "",
        prepend_module_to_snapshot => false,
        omit_expression => true,
    }, {
        insta::assert_snapshot!(name, output);
    });
}

#[test]
fn each_folder_has_its_output() {
    insta::glob!("snapshots/*", |folder| {
        let checked = check(folder).run();
        assert_snapshot(
            folder,
            "output",
            &format!("{}exit code {}", checked.out, checked.code),
        );
    });
}

#[test]
fn the_json_of_a_set_has_every_member() {
    let folder = project("crates/setup/check/tests/check/snapshots/istio-retries");
    assert_snapshot(&folder, "json", &check(&folder).run_json().out);
}
