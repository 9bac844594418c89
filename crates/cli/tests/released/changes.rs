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

const CHANGES: &[Change] = &[
    Change {
        releases: &["0.1.0"],
        fixtures: &["requests"],
        facts: "host with a final dot: fingerprint",
        reason: "a host is the same with and without its final dot",
    },
    Change {
        releases: &["0.7.0", "0.8.0", "0.9.0", "0.10.0", "0.11.0"],
        fixtures: &["notes-read", "notes-postgres-read"],
        facts: "another scope: ",
        reason: "`run` refuses to start with a changed scope, because retries would run again",
    },
    Change {
        releases: &["0.12.0"],
        fixtures: &["notes-sqlite-read"],
        facts: "another scope: ",
        reason: "`run` starts with the scope that was enforced last, because a start must not take a gateway down",
    },
    Change {
        releases: &["0.12.0"],
        fixtures: &["defaults"],
        facts: ".rules[].match.methods is ",
        reason: "a rule without `methods` also covers a PUT or DELETE with a key, which ran twice",
    },
    Change {
        releases: &["0.12.0"],
        fixtures: &["chart"],
        facts: ".detached is false",
        reason: "with that default, each client that timed out was blocked, and another default could cut off payments",
    },
    Change {
        releases: &["0.12.0"],
        fixtures: &["project"],
        facts: "deploy/helm/envoy-idempotency/examples/payments-gateway.yaml",
        reason: "`init --kubernetes` writes these values, with the names of the user's cluster",
    },
    Change {
        releases: &["0.12.0"],
        fixtures: &["project"],
        facts: "deploy/helm/envoy-idempotency/examples/payments-sidecar.yaml",
        reason: "`init --kubernetes` writes these values, with the names of the user's cluster",
    },
    Change {
        releases: &["0.12.0"],
        fixtures: &["project"],
        facts: "deploy/helm/envoy-idempotency/examples/payments-waypoint.yaml",
        reason: "`init --kubernetes` writes these values, with the names of the user's cluster",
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
                let path = format!("crates/cli/tests/released/{version}/{fixture}.txt");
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
