//! Each configuration that a release shipped, or accepted in its tests, is still valid.
//!
//! `fixture` reads `VERSION/configurations.txt` beside this file, which has all those files in one
//! text. `collect` runs only when that is recorded, under `make released-fixtures`.

use std::fmt::Write as _;
use std::path::Path;

use serde_json::Value;
use testkit::config_cases;
use testkit::files::files;

use crate::build::{Build, VERSIONS, legacy_file};
use crate::fixture::{command, fixture};

/// Begins the line with the path of the file that follows.
const MARK: &str = "\n======== ";

/// Joins the files of a release into one text. A fuzzer's input is included if the release accepts
/// it.
fn collect(version: &'static str) -> String {
    let source = legacy_file(version, "source");
    // Releases up to 0.2.0 have a file for each accepted configuration, and later ones have case
    // files.
    let folders = [
        ("envoy", "yaml"),
        ("deploy/envoy.yaml", "yaml"),
        ("tests/config/good", "json"),
    ];
    let mut paths = folders
        .map(|(folder, extension)| files(source.join(folder), extension))
        .concat();

    let corpus = std::fs::read_dir(source.join("fuzz/corpus/config"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    paths.extend(corpus.filter(|path| {
        command(
            Build::Released(version),
            &source,
            &format!("validate {path:?}"),
        )
        .code
            == 0
    }));
    paths.sort();

    let mut all = String::new();
    for path in paths {
        let text = std::fs::read_to_string(&path).unwrap();
        write!(
            all,
            "{MARK}{}\n{text}",
            path.strip_prefix(&source).unwrap().display()
        )
        .unwrap();
    }

    for case in config_cases::from_source_tree(&source)
        .iter()
        .filter(|case| case.is_accepted)
    {
        write!(all, "{MARK}tests/config/{}.json\n{}", case.name, case.input).unwrap();
    }
    all
}

#[tokio::test]
async fn every_released_configuration_is_valid() {
    for version in VERSIONS {
        let all = fixture(version, "configurations", async |_| collect(version)).await;

        let folder = tempfile::tempdir().unwrap();
        let mut names = unpack(&all, folder.path());

        // `validate` reads this file of routes through the bootstrap that refers to it.
        names.retain(|name| *name != "envoy/rds/routes.yaml");
        // The lower bound shows that the fixture isn't nearly empty.
        assert!(names.len() > 50, "{version}: {names:?}");

        let output = command(
            Build::Today,
            folder.path(),
            &format!("validate --json {}", names.join(" ")),
        );

        let mut errors = Vec::new();
        for file in output.values()[0]["files"].as_array().unwrap() {
            let findings = file["findings"].as_array().unwrap();
            let own = findings
                .iter()
                .filter(|finding| finding["severity"] == "error");
            errors.extend(own.map(|finding| format!("{}: {finding}", file["file"])));

            if file["file"] == "envoy/redis.yaml" {
                assert_only_the_link_of_0_1_0_is_old(file, version);
            }
        }

        // Two files of 0.1.0 and 0.2.0 must get an error today: Istio never inserted their filter,
        // and those releases were wrong to accept them.
        let never_inserted =
            errors.extract_if(.., |error| error.contains(r#""code":"not-inserted""#));
        // Each error begins with its file's name in quotes.
        let never_inserted: Vec<_> = never_inserted
            .map(|error| error.split('"').nth(1).unwrap().to_owned())
            .collect();
        let expected: &[&str] = match version {
            "0.1.0" | "0.2.0" => &[
                "envoy/istio/trafficextension.yaml",
                "envoy/istio/wasmplugin.yaml",
            ],
            _ => &[],
        };
        assert_eq!(never_inserted, expected, "{version}");

        // No other error is left, and only those two make the exit code 1.
        assert!(
            output.code == i32::from(!expected.is_empty()) && errors.is_empty(),
            "{version}:\n{}",
            errors.join("\n")
        );
    }
}

/// Writes each file of a fixture into `folder`, for today's `validate`. Returns their paths in it.
fn unpack<'a>(all: &'a str, folder: &Path) -> Vec<&'a str> {
    let mut names = Vec::new();
    for (name, text) in all
        .split(MARK)
        .skip(1)
        .map(|file| file.split_once('\n').unwrap())
    {
        let path = folder.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
        names.push(name);
    }
    names
}

/// The link to Redis has two filters in 0.1.0, which gets a warning, and none in later releases.
/// `file` is the report of `validate` on `envoy/redis.yaml`.
fn assert_only_the_link_of_0_1_0_is_old(file: &Value, version: &str) {
    let findings = file["findings"].as_array().unwrap();
    let warns = findings
        .iter()
        .any(|finding| finding["code"] == "redis-link-old");
    let expected = if version == "0.1.0" {
        (Some(2), true)
    } else {
        (Some(0), false)
    };
    assert_eq!(
        (file["link_filters"].as_u64(), warns),
        expected,
        "{version}"
    );
}
