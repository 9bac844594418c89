//! The systemd units of `deploy/`: valid, hardened, and slow enough to stop without cutting off an
//! execution.

use std::collections::BTreeSet;
use std::process::Command;

use testkit::files::read;

/// A `key=value` line of a unit, as its section, its key and its value.
type Line = (String, String, String);

/// All values of a key in the section `[Service]`.
fn service_values<'a>(lines: &'a [Line], key: &str) -> Vec<&'a str> {
    lines
        .iter()
        .filter(|(section, name, _)| section == "Service" && name == key)
        .map(|(.., value)| value.as_str())
        .collect()
}

fn unit_lines(text: &str) -> Vec<Line> {
    let (mut section, mut lines) = (String::new(), vec![]);
    for line in text
        .lines()
        .filter(|line| !line.trim().is_empty() && !line.starts_with('#'))
    {
        if let Some(name) = line
            .strip_prefix('[')
            .and_then(|line| line.strip_suffix(']'))
        {
            name.clone_into(&mut section);
            continue;
        }
        let (key, value) = line
            .split_once('=')
            .unwrap_or_else(|| panic!("no assignment: {line}"));
        assert!(
            key.chars().all(|c| c.is_ascii_alphanumeric()) && !section.is_empty(),
            "{line}"
        );
        lines.push((section.clone(), key.to_owned(), value.to_owned()));
    }
    lines
}

#[test]
fn the_systemd_unit_is_valid_and_hardened() {
    let text = read("deploy/envoy-idempotency.service");
    let lines = unit_lines(&text);

    assert_has_the_three_sections(&lines);
    assert_is_hardened(&lines);
    // With "yes", V8, which runs Wasm in Envoy, could not compile the filter.
    assert_eq!(service_values(&lines, "MemoryDenyWriteExecute"), ["no"]);
    assert_validates_at_the_start_and_drains_at_the_stop(&lines);
    assert_the_stop_outlasts_an_execution(&lines);
    assert_systemd_accepts(&text);
}

#[test]
fn the_unit_of_run_is_valid_and_hardened_and_lets_run_drain() {
    let text = read("deploy/envoy-idempotency-run.service");
    let lines = unit_lines(&text);

    assert_has_the_three_sections(&lines);
    assert_is_hardened(&lines);
    assert_eq!(service_values(&lines, "MemoryDenyWriteExecute"), ["no"]);
    assert_eq!(service_values(&lines, "KillMode"), ["mixed"]);
    assert_systemd_accepts(&text);

    // With the settings from `init`. Envoy and the store service then get 10 seconds each to end.
    let drain_seconds = 190;
    let stop_seconds: u64 = service_values(&lines, "TimeoutStopSec")[0].parse().unwrap();
    assert!(stop_seconds > drain_seconds + 20);
}

#[test]
fn only_the_reload_of_run_leaves_the_sandbox() {
    let lines = unit_lines(&read("deploy/envoy-idempotency-run.service"));

    let privileged: Vec<&str> = lines
        .iter()
        .filter(|(.., value)| value.starts_with(['+', '!']))
        .map(|(_, key, _)| key.as_str())
        .collect();
    assert_eq!(privileged, ["ExecReload"]);

    // Root runs `protect` on the settings, so Envoy's user must not be able to edit them.
    for key in ["ReadWritePaths", "BindPaths"] {
        assert!(service_values(&lines, key).is_empty(), "{key}");
    }
}

#[test]
fn the_store_services_unit_is_valid_and_hardened() {
    let text = read("deploy/envoy-idempotency-store.service");
    let lines = unit_lines(&text);

    assert_has_the_three_sections(&lines);
    assert_is_hardened(&lines);
    assert_systemd_accepts(&text);
}

/// Otherwise a reboot loses the results of running payments, as `make systemd-test` shows.
#[test]
fn every_unit_stops_before_the_stores() {
    for unit in [
        "deploy/envoy-idempotency.service",
        "deploy/envoy-idempotency-run.service",
        "deploy/envoy-idempotency-store.service",
        "deploy/run/idempotency.service",
    ] {
        let lines = unit_lines(&read(unit));
        let stopped_later: Vec<&str> = lines
            .iter()
            .filter(|(section, key, _)| section == "Unit" && key == "After")
            .flat_map(|(.., value)| value.split(' '))
            .collect();

        for store in ["postgresql.service", "redis-server.service"] {
            assert!(stopped_later.contains(&store), "{unit}: {store}");
        }
    }
}

fn assert_has_the_three_sections(lines: &[Line]) {
    assert_eq!(
        lines
            .iter()
            .map(|(section, ..)| section.as_str())
            .collect::<BTreeSet<_>>(),
        ["Install", "Service", "Unit"].into()
    );
}

fn assert_is_hardened(lines: &[Line]) {
    for (key, value) in [
        ("DynamicUser", "yes"),
        ("NoNewPrivileges", "yes"),
        ("ProtectSystem", "strict"),
        ("CapabilityBoundingSet", ""),
        ("SystemCallFilter", "@system-service"),
    ] {
        assert_eq!(service_values(lines, key), [value], "{key}");
    }
}

fn assert_validates_at_the_start_and_drains_at_the_stop(lines: &[Line]) {
    assert!(service_values(lines, "ExecStartPre")[0].contains("--mode validate"));
    assert!(service_values(lines, "ExecStart")[0].contains("--reject-unknown-dynamic-fields"));
    assert!(service_values(lines, "ExecStop")[1].contains("/drain_listeners?inboundonly&graceful"));
}

/// The stop has two waits, each under `timeout SECONDS`. Each is longer than an execution may take,
/// and shorter than `TimeoutStopSec`, after which systemd ends it.
fn assert_the_stop_outlasts_an_execution(lines: &[Line]) {
    let execute_seconds = 120;
    assert!(read("envoy/redis.yaml").contains(r#""execute_timeout": "2m""#));
    let stop_seconds: u64 = service_values(lines, "TimeoutStopSec")[0].parse().unwrap();
    let waits: Vec<u64> = service_values(lines, "ExecStop")
        .iter()
        .filter_map(|line| line.strip_prefix("-/usr/bin/timeout ")?.split_once(' '))
        .map(|(seconds, _)| seconds.parse().unwrap())
        .collect();
    assert_eq!(waits.len(), 2);
    for seconds in waits {
        assert!(execute_seconds < seconds && seconds < stop_seconds);
    }
}

/// `systemd-analyze` wants the programs to exist, so the copy that it checks names `/bin/sh`.
fn assert_systemd_accepts(text: &str) {
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("checked.service");
    let verify = |text: &str| {
        let text = text
            .replace("/usr/bin/envoy", "/bin/sh")
            .replace("/usr/local/bin/idempotency", "/bin/sh")
            .replace("/usr/bin/curl", "/bin/sh");
        std::fs::write(&copy, text).unwrap();
        let output = Command::new("systemd-analyze")
            .args(["verify", "--man=no"])
            .arg(&copy)
            .output()
            .expect("systemd-analyze");
        (
            output.status.success(),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        )
    };
    assert_eq!(verify(text), (true, String::new()));

    // It does find a mistake.
    let (_, complaint) = verify(&text.replace("ProtectSystem=strict", "ProtectSystme=strict"));
    assert!(complaint.contains("ProtectSystme"), "{complaint}");
}

/// A comment in each unit says how to listen on a port below 1024. It must cover all three
/// settings: a second, empty `CapabilityBoundingSet` would undo the change, and with `PrivateUsers`
/// the capability doesn't apply to the machine's ports.
#[test]
fn the_advice_on_low_ports_names_every_setting_in_the_way() {
    let advice =
        "# For ports below 1024, set both to CAP_NET_BIND_SERVICE, and remove PrivateUsers.\n";
    let settings = [
        "AmbientCapabilities",
        "CapabilityBoundingSet",
        "PrivateUsers",
    ];

    for unit in [
        "deploy/envoy-idempotency.service",
        "deploy/envoy-idempotency-run.service",
        "deploy/run/idempotency.service",
    ] {
        let text = read(unit);
        let (_, below) = text.split_once(advice).expect(unit);

        // The three settings follow the advice directly, and occur nowhere else.
        for (line, setting) in below.lines().zip(settings) {
            let assignment = format!("{setting}=");
            assert!(line.starts_with(&assignment), "{unit}: {line}");
            assert_eq!(text.matches(&assignment).count(), 1, "{unit}: {setting}");
        }
    }
}
