//! Store keys and fingerprints are those of every release. Flags, defaults, JSON output, metrics,
//! paths and the library are those of the newest.
//!
//! Each test's `observe` describes a build as facts, one line of text each. Each fact that was
//! recorded from a release must still hold today, unless `changes.rs` names it. The lower bounds on
//! the number of facts catch an incomplete fixture.

use serde_json::{Value, json};
use testkit::cli::listed_subcommands;
use testkit::files::{files, make_targets, project, read};
use testkit::{FakeService, Pace, Redis, deep_merge, default_plugin, first_payment};

use crate::build::{Build, NEWEST, VERSIONS};
use crate::fixture::{Facts, assert_kept, command, report_of};

/// A plugin configuration on Redis whose one rule has these settings.
fn plugin(settings: &Value) -> String {
    let mut rule = json!({"name": "payments", "scope": [{"header": "x-account-id"}]});
    deep_merge(&mut rule, settings);
    json!({"store": {"redis": {"cluster": "redis-link"}}, "rules": [rule]}).to_string()
}

/// The requests of a file beside this one. Each line has a name, the settings of the rule, and the
/// arguments of `explain`.
fn request_cases(file: &str) -> Vec<String> {
    read(format!("crates/cli/tests/released/{file}"))
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(str::to_owned)
        .collect()
}

/// Returns two facts for each case that the build accepts: its store key and its fingerprint.
fn keys_and_fingerprints(build: Build, cases: &[String]) -> Facts {
    let folder = tempfile::tempdir().unwrap();
    let mut facts = Facts::new();

    for case in cases {
        let [name, settings, arguments] = case.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{case:?}")
        };
        std::fs::write(
            folder.path().join("plugin.json"),
            plugin(&settings.parse().unwrap()),
        )
        .unwrap();

        let arguments = arguments.replace(r"\r\n", "\r\n");
        let output = command(
            build,
            folder.path(),
            &format!("explain --json plugin.json {arguments}"),
        );
        for member in ["redis_key", "fingerprint"] {
            // Version 0.1.0 refuses the settings that it doesn't have.
            if let Some(value) = output.values()[0]["claim"][member].as_str() {
                facts.insert(format!("{name}: {member} {value}"));
            }
        }
    }

    facts
}

/// Today's facts are the same for each release, and cost a start of the command for each case.
fn observer_of(cases: &[String]) -> impl AsyncFn(Build) -> Facts {
    let today = keys_and_fingerprints(Build::Today, cases);

    async move |build| match build {
        Build::Today => today.clone(),
        Build::Released(_) => keys_and_fingerprints(build, cases),
    }
}

#[tokio::test]
async fn requests_have_the_store_keys_and_fingerprints_of_the_releases() {
    let cases = request_cases("requests.txt");
    let observe = observer_of(&cases);

    // Version 0.1.0 accepts only some of the cases, but at least 40.
    assert!(assert_kept("0.1.0", "requests", &observe).await >= 2 * 40);
    for version in &VERSIONS[1..] {
        assert_eq!(
            assert_kept(version, "requests", &observe).await,
            2 * cases.len()
        );
    }
}

#[tokio::test]
async fn keys_with_spaces_and_large_objects_are_stored_as_by_the_releases() {
    let cases = request_cases("unusual-requests.txt");
    let observe = observer_of(&cases);

    for version in &VERSIONS[2..] {
        assert_eq!(
            assert_kept(version, "unusual-requests", &observe).await,
            2 * cases.len()
        );
    }
}

/// The flags in a help text, each with the words that it takes, and the environment variables.
fn flags(help: &str) -> Vec<String> {
    let help = help.split("Example").next().unwrap();
    let words: Vec<&str> = help.split_whitespace().collect();
    let mut flags: Vec<String> = Vec::new();

    // A line such as "  -H, --header <NAME>" gives "-H VALUE" and "--header VALUE".
    for line in help
        .lines()
        .filter(|line| line.starts_with("  -") || line.starts_with("      --"))
    {
        let names = line.trim_start().split("  ").next().unwrap();
        let (names, value) = names
            .split_once(" <")
            .map_or((names, ""), |(names, _)| (names, " VALUE"));
        flags.extend(names.split(", ").map(|name| format!("{name}{value}")));
    }

    // "[possible values: a, b]" gives "--flag a" and "--flag b", for the last flag before it.
    for (at, _) in words
        .windows(2)
        .enumerate()
        .filter(|(_, pair)| *pair == ["[possible", "values:"])
    {
        let before = words[..at]
            .windows(2)
            .rfind(|pair| pair[0].starts_with("--") && pair[1].starts_with('<'));
        let list = words[at + 2..].join(" ");
        let values = list.split(']').next().unwrap().split(", ");
        flags.extend(
            values.map(|value| format!("{} {value}", before.map_or("ARGUMENT", |pair| pair[0]))),
        );
    }
    flags.extend(described_values(help));

    // "[env: NAME=]" gives "$NAME".
    let variables = words.windows(2).filter(|pair| pair[0] == "[env:");
    flags.extend(variables.map(|pair| format!("${}", pair[1].trim_end_matches(['=', ']']))));
    flags
}

/// The values that `--help` lists one on each line, because they have descriptions. Each is with
/// its flag.
fn described_values(help: &str) -> Vec<String> {
    let mut flag = "ARGUMENT";
    let mut values = Vec::new();

    for line in help.lines() {
        if line.starts_with("  -") || line.starts_with("      --") {
            flag = line.split(' ').find(|word| word.starts_with("--")).unwrap();
        } else if let Some(item) = line.strip_prefix("          - ") {
            values.push(format!("{flag} {}", item.split(':').next().unwrap()));
        }
    }

    values
}

#[tokio::test]
async fn the_command_has_every_released_flag() {
    let observe = async |build| {
        let help =
            |subcommand: &str| command(build, &project(""), &format!("{subcommand} --help")).text;
        let top = help("");

        let mut facts = Facts::from_iter(flags(&top));
        for name in listed_subcommands(&top) {
            facts.extend(
                flags(&help(name))
                    .iter()
                    .map(|flag| format!("{name} {flag}")),
            );
        }
        facts
    };

    assert!(assert_kept(NEWEST, "flags", &observe).await > 100);
}

/// Adds a fact for each default in the schema of the setting at `path`.
fn add_defaults(path: &str, schema: &Value, facts: &mut Facts) {
    if let Some(default) = schema.get("default") {
        facts.insert(format!("{path} is {default}"));
    }

    for (name, member) in schema["properties"].as_object().into_iter().flatten() {
        // `defaults` repeats the settings of a rule, and a name in camel case repeats another.
        if name != "defaults" && !name.contains(char::is_uppercase) {
            add_defaults(&format!("{path}.{name}"), member, facts);
        }
    }

    if let Some(item) = schema.get("items") {
        add_defaults(&format!("{path}[]"), item, facts);
    }
}

#[tokio::test]
async fn the_settings_have_their_released_defaults() {
    let observe = async |build| {
        let schema = command(build, &project(""), "schema").values().remove(0);
        let mut facts = Facts::new();
        add_defaults("", &schema, &mut facts);
        facts
    };

    assert!(assert_kept(NEWEST, "defaults", observe).await > 100);
}

#[tokio::test]
async fn the_command_prints_the_released_members_about_configurations() {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("redis.json", plugin(&json!({}))),
        ("embedded.json", default_plugin().to_string()),
        ("warning.json", plugin(&json!({"on_failure": "release"}))),
        ("wrong.json", plugin(&json!({"lock_ttl": 60}))),
    ] {
        std::fs::write(folder.path().join(name), text).unwrap();
    }

    let observe = async |build| {
        let mut facts = Facts::new();
        for line in [
            "validate embedded.json",
            "validate warning.json",
            "validate --strict warning.json",
            "validate wrong.json",
            "validate absent.json",
            "validate --no-such-flag",
            "explain redis.json --path /pay -H idempotency-key:1 -H x-account-id:alice --data 1",
            "explain embedded.json --path /pay -H x-account-id:alice",
            "explain embedded.json --path /pay -X GET",
            "explain wrong.json --path /pay",
            "envoy-snippet redis.json --whole",
            "envoy-snippet wrong.json",
        ] {
            let output = command(build, folder.path(), &format!("--json {line}"));
            // These members must keep their values, and the others only their types.
            output.describe(
                line,
                &["severity", "code", "kind", "status", "valid"],
                &mut facts,
            );
        }
        facts
    };

    assert!(assert_kept(NEWEST, "output", &observe).await > 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_filter_has_every_released_metric() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let observe = async |build: Build| {
        let envoy = build
            .envoy(&default_plugin(), Pace::PATIENT, redis.addr(), &service)
            .await;
        // The payment shows that the filter has started.
        first_payment(&envoy).await;

        let mut facts = Facts::new();
        for kind in ["Counters", "Gauges", "Histograms"] {
            let stats = envoy.admin_get(&format!("/stats?type={kind}")).await;
            let names = stats
                .lines()
                .filter_map(|line| line.strip_prefix("wasmcustom.")?.split(':').next());
            facts.extend(names.map(|name| format!("{name} is among the {kind}")));
        }
        facts
    };

    assert!(assert_kept(NEWEST, "metrics", &observe).await > 50);
}

#[tokio::test]
async fn every_released_make_target_and_shipped_path_exists() {
    let observe = async |build| {
        let root = Build::source(build);
        // Only the targets that `make help-all` lists are stable.
        let targets = make_targets(&root)
            .into_iter()
            .filter(|(_, is_listed)| *is_listed);
        let mut facts: Facts = targets
            .map(|(target, _)| format!("make {target}"))
            .collect();

        for folder in ["envoy", "deploy", "observability"] {
            let paths = ["yaml", "json", "service", "py"]
                .map(|kind| files(root.join(folder), kind))
                .concat();
            facts.extend(
                paths
                    .iter()
                    .map(|path| path.strip_prefix(&root).unwrap().display().to_string()),
            );
        }
        // The chart's values are stable, and its templates are not.
        facts.retain(|fact| !fact.contains("/templates/"));
        facts
    };

    assert!(assert_kept(NEWEST, "project", &observe).await > 40);
}

/// program.rs uses the library's stable paths.
#[tokio::test]
async fn a_program_against_the_library_prints_what_it_printed_with_the_release() {
    let observe = async |build| {
        let report = match build {
            Build::Today => crate::program::report(),
            Build::Released(version) => report_of(version, "program.rs"),
        };
        report.lines().map(str::to_owned).collect()
    };

    assert!(assert_kept(NEWEST, "program", observe).await > 5);
}
