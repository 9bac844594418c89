//! The systemd units of `deploy/`: valid, hardened, and slow enough to stop without cutting off an
//! execution.

use std::collections::BTreeSet;
use std::process::Command;

use testkit::files::read;

/// Each `key=value` line as its section, its key and its value.
fn unit_lines(text: &str) -> Vec<(String, String, String)> {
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
    // All values of a key in the section `[Service]`.
    let service = |key: &str| -> Vec<&str> {
        lines
            .iter()
            .filter(|(section, name, _)| section == "Service" && name == key)
            .map(|(.., value)| value.as_str())
            .collect()
    };

    assert_eq!(
        lines
            .iter()
            .map(|(section, ..)| section.as_str())
            .collect::<BTreeSet<_>>(),
        ["Install", "Service", "Unit"].into()
    );

    for (key, value) in [
        ("DynamicUser", "yes"),
        ("NoNewPrivileges", "yes"),
        ("ProtectSystem", "strict"),
        ("CapabilityBoundingSet", ""),
        ("SystemCallFilter", "@system-service"),
        // This option would prevent V8 from compiling the filter.
        ("MemoryDenyWriteExecute", "no"),
    ] {
        assert_eq!(service(key), [value], "{key}");
    }

    // A bad configuration never replaces a running one, and a misspelt field is an error.
    assert!(service("ExecStartPre")[0].contains("--mode validate"));
    assert!(service("ExecStart")[0].contains("--reject-unknown-dynamic-fields"));
    assert!(service("ExecStop")[0].contains("/drain_listeners?inboundonly&graceful"));

    // The stop has two waits, each under `timeout SECONDS`. Each outlasts an execution, and ends
    // before systemd cuts it off.
    let execute_seconds = 120;
    assert!(read("envoy/redis.yaml").contains(r#""execute_timeout": "2m""#));
    let stop_seconds: u64 = service("TimeoutStopSec")[0].parse().unwrap();
    let waits: Vec<u64> = service("ExecStop")
        .iter()
        .filter_map(|line| line.strip_prefix("-/usr/bin/timeout ")?.split_once(' '))
        .map(|(seconds, _)| seconds.parse().unwrap())
        .collect();
    assert_eq!(waits.len(), 2);
    for seconds in waits {
        assert!(execute_seconds < seconds && seconds < stop_seconds);
    }

    assert_systemd_accepts(&text);
}

/// `systemd-analyze` wants the programs to exist, so the copy that it checks names `/bin/sh`.
fn assert_systemd_accepts(text: &str) {
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("envoy-idempotency.service");
    let verify = |text: &str| {
        let text = text
            .replace("/usr/bin/envoy", "/bin/sh")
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

/// A later empty `CapabilityBoundingSet` undoes an earlier one, and a capability within
/// `PrivateUsers` doesn't reach the machine's ports.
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
