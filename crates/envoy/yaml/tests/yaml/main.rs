//! Files become trees that know their lines, or errors that name them.
//!
//! Each input has its expected output beside it, in `NAME.snap`. `INSTA_UPDATE=always` writes the
//! outputs anew.
//!
//! Files are numbered from 0 in the order of their names.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod edit;
mod in_effect;

use std::fmt::Write as _;
use std::path::Path;

use envoy_yaml::{File, Lookup, Manifest, Set, Span, load};
use testkit::manifests::{retrying_routes, wasm_plugin};
use testkit::scratch::Scratch;

/// Compares `output` with the snapshot beside `input`. File names in it are relative to their
/// folder.
fn assert_snapshot(input: &Path, output: &str) {
    let (folder, name) = (
        input.parent().unwrap(),
        input.file_stem().unwrap().to_str().unwrap(),
    );
    insta::with_settings!({
        snapshot_path => folder,
        snapshot_suffix => "",
        prepend_module_to_snapshot => false,
        omit_expression => true,
    }, {
        insta::assert_snapshot!(name, output.replace(&format!("{}/", folder.display()), ""));
    });
}

/// One line for each part.
fn outline(manifest: &Manifest) -> String {
    let mut text = String::new();
    for (kind, parts) in [
        ("resource", &manifest.resources),
        ("listener", &manifest.listeners),
        ("routes", &manifest.routes),
        ("cluster", &manifest.clusters),
        ("unread", &manifest.unread),
    ] {
        for part in parts {
            writeln!(
                text,
                "{kind} at {:?}, line {}",
                part.path,
                part.node.span().line
            )
            .unwrap();
        }
    }

    for filter in &manifest.filters {
        let line = filter.plugin.span_at("rules[0].scope").line;
        writeln!(
            text,
            "filter {:?} at {:?}, host {:?}",
            filter.name, filter.path, filter.host
        )
        .unwrap();
        writeln!(text, "  rules[0].scope: line {line}").unwrap();
    }
    text
}

#[test]
fn each_part_of_a_file_has_its_path_and_its_line() {
    insta::glob!("trees/*.{json,yaml}", |path| {
        assert_snapshot(
            path,
            &outline(&File::read(path).unwrap().manifest().unwrap()),
        );
    });
}

#[test]
fn an_error_names_the_file_and_the_cause() {
    insta::glob!("errors/*.{json,yaml}", |path| {
        assert_snapshot(path, &load(path, None).err().expect("an error").to_string());
    });
}

#[test]
fn resources_share_a_group_and_their_spans_keep_their_files() {
    let scratch = Scratch::with_files(&[
        ("a.yaml", &wasm_plugin()),
        ("b.yaml", &retrying_routes("pay")),
        ("c.yaml", "static_resources: {}"),
    ]);

    // The bootstrap, file 2, has a group of its own. The Kubernetes resources share the second.
    let separately = false;
    let set = Set::read(
        &[scratch.path().to_owned()],
        separately,
        Lookup::WorkingDirectoryFirst,
    )
    .unwrap();
    assert_eq!(
        Vec::from_iter(set.groups.iter().map(|group| &group.files[..])),
        [&[2][..], &[0, 1]]
    );

    let group = &set.groups[1];
    assert_eq!(
        group.manifest.filters[0].plugin.span_at("rules"),
        Span {
            file: Some(0),
            line: 7
        }
    );

    let routes = &group.manifest.routes[0];
    let retries = routes.node.find("spec.http[0].retries").unwrap().span();
    assert_eq!(
        retries,
        Span {
            file: Some(1),
            line: 7
        }
    );

    // A path in the group leads back to the file, and to the path within it.
    let path = format!("{}spec.http[0]", group.path_prefix(1));
    let location = group.file_location(&path, retries);
    assert_eq!(
        (location.file, location.path, location.line),
        (1, "spec.http[0]", 7)
    );
}

#[test]
fn files_that_are_read_separately_have_a_group_each() {
    let scratch = Scratch::with_files(&[
        ("a.yaml", &wasm_plugin()),
        ("b.yaml", &retrying_routes("pay")),
    ]);

    let separately = true;
    let set = Set::read(
        &[scratch.path().to_owned()],
        separately,
        Lookup::WorkingDirectoryFirst,
    )
    .unwrap();
    assert_eq!(
        Vec::from_iter(set.groups.iter().map(|group| &group.files[..])),
        [[0], [1]]
    );

    // In a group of one file, a span names none.
    assert_eq!(
        set.groups[0].manifest.filters[0].plugin.span_at("rules"),
        Span {
            file: None,
            line: 7
        }
    );
}
