//! `envoy-snippet --output`: Envoy's file is replaced whole, or not at all.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use testkit::cli::{Ended, run_in};
use testkit::exit;
use testkit::scratch::Scratch;

const SHOP: &str = include_str!("into/shop.yaml");
const RULES: &str = "store: { shared_data: {} }\nrules: [{ name: all, scope: shared }]\n";

/// Returns a folder with the rules, a user's bootstrap, and an earlier output.
fn folder() -> Scratch {
    Scratch::with_files(&[
        ("rules.yaml", RULES),
        ("envoy.yaml", SHOP),
        ("protected.yaml", "old"),
    ])
}

fn snippet(scratch: &Scratch, flags: &str) -> Ended {
    let line = format!("envoy-snippet rules.yaml --module a.wasm {flags}");

    run_in(scratch.path(), &line.split_whitespace().collect::<Vec<_>>())
}

fn content(scratch: &Scratch, name: &str) -> String {
    fs::read_to_string(scratch.path().join(name)).unwrap()
}

#[test]
fn the_file_gets_what_would_be_printed_and_keeps_its_mode() {
    let scratch = folder();
    let path = scratch.path().join("protected.yaml");
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();

    // Without a flag, the command prints only the parts to paste into a bootstrap.
    for form in ["--into envoy.yaml", "--whole", ""] {
        let printed = snippet(&scratch, form).expect(0, "").out;
        let ended = snippet(&scratch, &format!("{form} --output protected.yaml")).expect(0, "");

        assert_eq!(ended.out, "");
        assert_eq!(content(&scratch, "protected.yaml"), printed);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o640);
    }
}

#[test]
fn the_json_report_has_the_text_of_the_file() {
    let scratch = folder();

    let report = snippet(&scratch, "--whole --json --output new.yaml")
        .expect(0, "")
        .json();
    assert_eq!(report["yaml"], content(&scratch, "new.yaml"));
}

#[test]
fn a_new_file_is_no_more_open_than_its_sources() {
    // The modes of the rules, of the bootstrap, and of the new file. Either source may have
    // secrets.
    for (rules, bootstrap, expected) in [
        (0o644, 0o600, 0o600),
        (0o600, 0o644, 0o600),
        (0o644, 0o640, 0o640),
        (0o600, 0o640, 0o600),
    ] {
        let scratch = folder();
        let path = |name| scratch.path().join(name);
        for (name, mode) in [("rules.yaml", rules), ("envoy.yaml", bootstrap)] {
            fs::set_permissions(path(name), Permissions::from_mode(mode)).unwrap();
        }

        snippet(&scratch, "--into envoy.yaml --output new.yaml").expect(0, "");

        let mode = path("new.yaml").metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, expected, "{rules:o} {bootstrap:o}");
    }
}

#[test]
fn an_error_leaves_the_old_file_and_no_other() {
    let scratch = folder();

    snippet(&scratch, "--into rules.yaml --output protected.yaml").expect(exit::REFUSED, "");
    snippet(&scratch, "--whole --output nowhere/protected.yaml")
        .expect(exit::USAGE, "in its folder");
    snippet(&scratch, "--whole --output .").expect(exit::USAGE, "not a regular file");

    scratch.put("rules.yaml", &RULES.replace("scope", "scoep"));
    snippet(&scratch, "--into envoy.yaml --output protected.yaml").expect(exit::USAGE, "scoep");

    assert_eq!(content(&scratch, "protected.yaml"), "old");

    // No temporary file is left beside the three of `folder`.
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 3);
}

#[test]
fn a_link_stays_and_its_target_is_written() {
    let scratch = folder();

    for target in ["protected.yaml", "absent.yaml"] {
        let link = scratch.path().join(format!("to-{target}"));
        symlink(target, &link).unwrap();

        snippet(&scratch, &format!("--whole --output to-{target}")).expect(0, "");

        assert!(link.is_symlink());
        assert!(content(&scratch, target).contains("static_resources"));
    }
}

#[test]
fn an_input_is_never_replaced() {
    let scratch = folder();
    symlink("envoy.yaml", scratch.path().join("link.yaml")).unwrap();

    for name in ["envoy.yaml", "link.yaml", "./rules.yaml"] {
        snippet(&scratch, &format!("--into envoy.yaml --output {name}"))
            .expect(exit::USAGE, "is also the output");
    }

    assert_eq!(content(&scratch, "envoy.yaml"), SHOP);
    assert_eq!(content(&scratch, "rules.yaml"), RULES);
}

#[test]
fn a_file_that_envoy_needs_is_never_replaced() {
    let scratch = folder();

    for (name, flags) in [
        ("a.wasm", ""),
        ("password", "--redis 127.0.0.1:1 --password-file password"),
        ("ca.pem", "--redis 127.0.0.1:1 --tls --ca ca.pem"),
    ] {
        scratch.put(name, "needed");
        snippet(&scratch, &format!("{flags} --output {name}"))
            .expect(exit::USAGE, "is also the output");
        assert_eq!(content(&scratch, name), "needed");
    }
}
