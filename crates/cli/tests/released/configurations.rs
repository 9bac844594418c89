//! Each configuration that the newest release shipped, or accepted in its tests, is still valid.
//!
//! `fixture` reads `VERSION/configurations.txt` beside this file, which has all those files in one
//! text. `collect` runs only when that is recorded, under `make released-fixtures`.

use std::fmt::Write as _;
use std::path::Path;

use testkit::config_cases;
use testkit::files::files;

use crate::build::{Build, NEWEST};
use crate::changes::assert_intended;
use crate::fixture::{command, fixture};

/// Begins the line with the path of the file that follows.
const MARK: &str = "\n======== ";

/// Joins the files of a release into one text. A fuzzer's input is included if the release accepts
/// it.
fn collect(release: Build) -> String {
    let source = release.source();
    let mut paths = files(source.join("envoy"), "yaml");

    let corpus = std::fs::read_dir(source.join("fuzz/corpus/config"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    paths.extend(
        corpus.filter(|path| command(release, &source, &format!("validate {path:?}")).code == 0),
    );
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
    let all = fixture(NEWEST, "configurations", async |build| collect(build)).await;

    let folder = tempfile::tempdir().unwrap();
    let mut names = unpack(&all, folder.path());

    // `validate` reads this file of routes through the bootstrap that refers to it.
    names.retain(|name| *name != "envoy/rds/routes.yaml");
    // The lower bound shows that the fixture isn't nearly empty.
    assert!(names.len() > 50, "{names:?}");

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
        for error in own {
            let [name, code, message] = [&file["file"], &error["code"], &error["message"]]
                .map(|text| text.as_str().unwrap());
            errors.push(format!("{name} is free of {code}: {message}"));
        }
    }

    assert_eq!(output.code, i32::from(!errors.is_empty()));
    let errors: Vec<&str> = errors.iter().map(String::as_str).collect();
    assert_intended(NEWEST, "configurations", &errors);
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
