//! What today's code does differently from a release, on purpose.
//!
//! A fixture is never edited. A change that a test reports gets an entry here, and an upgrade step
//! in CHANGELOG.md.

use testkit::files::project;

/// Recorded facts that are meant not to hold today.
struct Change {
    releases: &'static [&'static str],
    /// The fixtures' files, without `.txt`.
    fixtures: &'static [&'static str],
    /// The beginning of those facts.
    facts: &'static str,
    reason: &'static str,
}

const fn unused_target(facts: &'static str) -> Change {
    Change {
        releases: &["0.11.0"],
        fixtures: &["project"],
        facts,
        reason: "neither the users' pages, CI nor a release calls this target",
    }
}

const CHANGES: &[Change] = &[
    unused_target("make book-test"),
    unused_target("make browser-test"),
    unused_target("make callgrind"),
    unused_target("make check-config"),
    unused_target("make cli-test"),
    unused_target("make e2e"),
    unused_target("make model"),
    unused_target("make native-test"),
    unused_target("make overload"),
    unused_target("make run-cluster"),
    unused_target("make run-redis"),
    unused_target("make test-mesh"),
    unused_target("make transitions"),
    unused_target("make unit"),
    Change {
        releases: &["0.11.0"],
        fixtures: &["project"],
        facts: "deploy/compose.yaml",
        reason: "that demo stopped Envoy without a drain, and the root's compose.yaml replaces it",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["project"],
        facts: "deploy/envoy.yaml",
        reason: "that demo stopped Envoy without a drain, and the root's compose.yaml replaces it",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["project"],
        facts: "deploy/payments.py",
        reason: "that demo stopped Envoy without a drain, and the root's compose.yaml replaces it",
    },
    Change {
        releases: &["0.1.0"],
        fixtures: &["requests"],
        facts: "host with a final dot: fingerprint",
        reason: "a host is the same with and without its final dot",
    },
    Change {
        releases: &["0.7.0", "0.8.0", "0.9.0", "0.10.0", "0.11.0"],
        fixtures: &["notes-read", "notes-sqlite-read", "notes-postgres-read"],
        facts: "another scope: ",
        reason: "`run` refuses to start with a changed scope, because retries would run again",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["defaults"],
        facts: r#".rules[].on_abandoned is "takeover""#,
        reason: "it is `retain`, because a takeover repeats a payment that a crash has interrupted",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["defaults"],
        facts: ".rules[].release_statuses is ",
        reason: "no list equals the default, which releases 503 and 408 only if they are prompt",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["flags"],
        facts: "envoy-snippet --socket ",
        reason: "it had no effect",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["output-files"],
        facts: "snippet old.json: ",
        reason: "the manual names the command only `envoy-snippet`",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["program"],
        facts: "payments keeps a failure for 86400s",
        reason: "`failed_ttl` follows a longer `record_ttl`, or a late retry would run again",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["codes"],
        facts: "--allow redis-link-old: ",
        reason: "the module refuses the role `request_end_hold`, which no shipped file has",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["configurations"],
        facts: "fuzz/corpus/config/role is free of ",
        reason: "the module refuses the role `request_end_hold`, which no shipped file has",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["configurations"],
        facts: "fuzz/corpus/config/leading_line_feed is free of ",
        reason: "the module refuses the role `request_end_hold`, which no shipped file has",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["configurations"],
        facts: "fuzz/corpus/config/redis_limits is free of ",
        reason: "`near_cache` and `max_in_flight_batches` had no effect, and are refused",
    },
    Change {
        releases: &["0.11.0"],
        fixtures: &["configurations"],
        facts: "tests/config/warn_obsolete.json is free of ",
        reason: "`near_cache` and `max_in_flight_batches` had no effect, and are refused",
    },
];

/// Asserts that [`CHANGES`] names exactly the facts that a fixture has `lost`.
#[track_caller]
pub fn assert_intended(version: &str, fixture: &str, lost: &[&str]) {
    let faults = faults(CHANGES, version, fixture, lost);

    assert!(
        faults.is_empty(),
        "{version}/{fixture}.txt disagrees with changes.rs:\n{}",
        faults.join("\n")
    );
}

/// Describes each lost fact that no change names, and each change that names no lost fact.
fn faults(changes: &[Change], version: &str, fixture: &str, lost: &[&str]) -> Vec<String> {
    let changes: Vec<&Change> = changes
        .iter()
        .filter(|change| change.fixtures.contains(&fixture) && change.releases.contains(&version))
        .collect();
    let mut faults = Vec::new();

    for fact in lost {
        if !changes.iter().any(|change| fact.starts_with(change.facts)) {
            faults.push(format!("doesn't hold: {fact}"));
        }
    }

    for Change { facts, reason, .. } in changes {
        if !lost.iter().any(|fact| fact.starts_with(facts)) {
            faults.push(format!("hasn't changed: {facts} ({reason})"));
        }
    }

    faults
}

/// No test would ever find such an entry stale.
#[test]
fn no_change_names_a_missing_fixture() {
    for change in CHANGES {
        for version in change.releases {
            for fixture in change.fixtures {
                let path = format!("tests/system/released/{version}/{fixture}.txt");
                assert!(project(&path).exists(), "{path}");
            }
        }
    }
}

#[test]
fn an_unnamed_change_and_a_stale_entry_are_both_faults() {
    let changes = [Change {
        releases: &["1.0.0"],
        fixtures: &["flags"],
        facts: "run --old",
        reason: "needless",
    }];
    let unnamed = ["doesn't hold: run --old VALUE"];

    for (version, fixture, lost, expected) in [
        ("1.0.0", "flags", &["run --old VALUE"][..], &[][..]),
        ("2.0.0", "flags", &["run --old VALUE"], &unnamed),
        ("1.0.0", "codes", &["run --old VALUE"], &unnamed),
        (
            "1.0.0",
            "flags",
            &["run --other"],
            &[
                "doesn't hold: run --other",
                "hasn't changed: run --old (needless)",
            ],
        ),
    ] {
        assert_eq!(faults(&changes, version, fixture, lost), expected);
    }
}
