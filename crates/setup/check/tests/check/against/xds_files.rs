//! The filter is in an xDS file that both configurations name. The working directory has such a
//! file too: the shipped one.

use std::fs;
use std::path::{Path, PathBuf};

use envoy_yaml::File;
use idempotency_check::{Code, findings};
use testkit::files::{project, read};

use super::summary;
use crate::Scratch;
use crate::harness::{Check, enter_project_root};

const BOOTSTRAP: &str = "envoy/ecds.yaml";
const FILTER: &str = "envoy/ecds/idempotency.yaml";

/// A copy of the shipped files, whose filter takes the caller from this header.
fn copy_with_scope(header: &str) -> Scratch {
    let copy = Scratch::new();
    fs::create_dir_all(copy.path().join("envoy/ecds")).unwrap();
    copy.put(BOOTSTRAP, &read(BOOTSTRAP));
    copy.put(FILTER, &read(FILTER).replace("x-account-id", header));
    copy
}

fn compare(new: impl Into<PathBuf>, old: impl Into<PathBuf>) -> String {
    let report = Check::new([new]).against(old).run_json().json();
    let files = report["files"].as_array().unwrap();
    files.iter().map(summary).collect()
}

#[test]
fn each_configuration_is_read_with_its_own_xds_file() {
    for (header, expected) in [("x-tenant", "error changed-scope"), ("x-account-id", "")] {
        let copy = copy_with_scope(header);

        for other in [copy.path().join(BOOTSTRAP), copy.path().join("envoy")] {
            assert_eq!(compare(BOOTSTRAP, &other), expected, "against {other:?}");
            assert_eq!(compare(&other, BOOTSTRAP), expected, "{other:?}");
        }
    }
}

#[test]
fn a_filter_that_both_read_from_one_file_is_not_called_unchanged() {
    let absolute = read(BOOTSTRAP).replace(FILTER, project(FILTER).to_str().unwrap());

    for bootstrap in [read(BOOTSTRAP), absolute] {
        let folder = Scratch::new();
        let old = folder.put("old.yaml", &bootstrap);

        assert_eq!(compare(BOOTSTRAP, old), "error not-compared");
    }
}

#[test]
fn routes_that_both_read_from_one_file_are_not_called_unchanged() {
    let bootstrap = "envoy/detached-rds.yaml";
    let folder = Scratch::new();
    let old = folder.put("old.yaml", &read(bootstrap));

    assert_eq!(compare(bootstrap, old), "error not-compared");
}

#[test]
fn old_routes_that_cannot_be_read_are_not_called_unchanged() {
    let bootstrap = "envoy/detached-rds.yaml";
    let folder = Scratch::new();
    let old = read(bootstrap).replace("envoy/rds/routes.yaml", "gone.yaml");

    let found = compare(bootstrap, folder.put("old.yaml", &old));
    assert_eq!(found, "error not-compared");
}

/// The copy beside the new file may be stale, or the one that Envoy will read.
#[test]
fn of_two_possible_new_files_that_of_the_working_directory_counts_but_is_doubted() {
    let old = copy_with_scope("x-tenant");
    let new = copy_with_scope("x-tenant");

    let found = compare(new.path().join(BOOTSTRAP), old.path().join(BOOTSTRAP));
    assert_eq!(found, "error changed-scope, error not-compared");
}

/// The shipped bootstrap with its filter in the file `filter`, before it is written to `output`.
fn generated(output: &Path, filter: &str) -> File {
    File {
        name: output.display().to_string(),
        bytes: read(BOOTSTRAP).replace(FILTER, filter).into_bytes(),
    }
}

/// The comparison of `envoy-snippet` and `protect`.
fn compare_generated(new: File, old: PathBuf) -> Vec<Code> {
    enter_project_root();
    let found = crate::harness::compare_generated(&new, old);
    let mut codes: Vec<_> = found.iter().map(|finding| finding.code).collect();
    codes.dedup();
    codes
}

#[test]
fn a_stale_copy_beside_a_generated_file_hides_no_change() {
    let old = copy_with_scope("x-tenant");
    let new = copy_with_scope("x-tenant");

    let new = generated(&new.path().join(BOOTSTRAP), FILTER);
    let found = compare_generated(new, old.path().join(BOOTSTRAP));
    assert_eq!(found, [Code::ChangedScope, Code::NotCompared]);
}

#[test]
fn a_generated_file_and_the_one_that_it_replaces_read_the_same_xds_files() {
    let copy = copy_with_scope("x-tenant");
    let replaced = copy.path().join("envoy/..").join(BOOTSTRAP);

    let new = generated(&copy.path().join(BOOTSTRAP), FILTER);
    assert_eq!(compare_generated(new, replaced), []);
}

#[test]
fn generated_routes_that_cannot_be_read_are_not_called_unchanged() {
    let bootstrap = "envoy/detached-rds.yaml";
    let new = read(bootstrap).replace("envoy/rds/routes.yaml", "gone.yaml");
    let new = File {
        name: "-".to_owned(),
        bytes: new.into_bytes(),
    };

    let found = compare_generated(new, project(bootstrap));
    assert_eq!(found, [Code::NotCompared]);
}

/// A control plane may write that file, so it must not accept a risk for `protect`.
#[test]
fn a_comment_in_an_xds_file_allows_nothing_in_a_generated_file() {
    let folder = Scratch::new();
    let filter = read(FILTER) + "# validate --allow scope-forgeable\n";
    let filter = folder.put("filter.yaml", &filter);

    let found = findings(generated("-".as_ref(), &filter)).unwrap();
    assert!(
        found
            .iter()
            .any(|finding| finding.code == Code::ScopeForgeable)
    );
}
