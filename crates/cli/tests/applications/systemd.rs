//! The systemd unit deploy/run/idempotency.service.
//!
//! No systemd runs here, so `systemd-analyze` checks the unit's sandbox, and nothing applies it.
//! The test starts the unit's command itself, with the unit's folders below a temporary one.

use std::path::Path;
use std::process::Command;

use testkit::cli::{Cli, Running};
use testkit::envoy::binary;
use testkit::process::run;
use testkit::{Origin, Port, Protocol, Request, send_once, unique_key};

use crate::command::{command, replaced, shipped};
use crate::drain::{ENVOY_END, Held, begin_stop};

#[test]
fn the_unit_is_valid_and_hardened() {
    let (unit, folder) = (unit(), tempfile::tempdir().unwrap());

    // Returns whether `systemd-analyze` accepts this text of the unit, and its complaints.
    let analyze = |arguments: &[&str], text: &str| {
        let file = folder.path().join("idempotency.service");
        std::fs::write(&file, text).unwrap();
        let output = Command::new("systemd-analyze")
            .args(arguments)
            .arg(&file)
            .output()
            .expect("systemd-analyze");
        (
            output.status.success(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };

    // The unit is valid, and a misspelt setting shows that the check reads it.
    let verify = ["verify", "--man=no"];
    assert_eq!(analyze(&verify, &unit), (true, String::new()));
    let (_, complaints) = analyze(&verify, &replaced(&unit, &[("KillMode", "KillMood")]));
    assert!(complaints.contains("KillMood"));

    // The exposure is at most 2 on a scale up to 10. Without two of its settings, the unit fails.
    let security = ["security", "--offline=true", "--threshold=20"];
    assert_eq!(analyze(&security, &unit), (true, String::new()));
    let weakened = replaced(&unit, &[("DynamicUser=yes", ""), ("SystemCallFilter", "#")]);
    let (is_accepted, _) = analyze(&security, &weakened);
    assert!(!is_accepted);

    // Envoy compiles the filter to machine code, in memory that it writes and then executes.
    assert_eq!(values(&unit, "MemoryDenyWriteExecute"), ["no"]);

    // At a reboot, systemd stops units in reverse order, so the filter ends before these do.
    let after: Vec<_> = values(&unit, "After")
        .into_iter()
        .flat_map(|line| line.split(' '))
        .collect();
    for earlier in [
        "postgresql.service",
        "redis-server.service",
        "your-service.service",
    ] {
        assert!(after.contains(&earlier), "{after:?}");
    }
}

#[tokio::test]
async fn the_units_command_serves_and_its_stop_loses_no_result() {
    let (origin, port, folder) = (
        Origin::start().await,
        Port::new(),
        tempfile::tempdir().unwrap(),
    );
    let root = folder.path();
    let unit = install(root);
    let (upstream, listen) = (format!("http://{}", origin.addr()), port.addr().to_string());

    let (_, after_flag) = unit.split_once("--store ").unwrap();
    let store = after_flag.lines().next().unwrap();
    // The service may write nowhere else.
    assert!(
        Path::new(store).starts_with(root.join("state").join(values(&unit, "StateDirectory")[0]))
    );

    run(command(
        &root.join("etc"),
        &["init", "--upstream", &upstream, "--listen", &listen],
    )
    .args(["--store", store]));

    let mut service = Running::spawn(exec_start(&unit)).await;

    // `run` has one entry in the unit's runtime folder, and removes it at its end.
    let files = || {
        std::fs::read_dir(root.join("run/idempotency"))
            .unwrap()
            .count()
    };
    assert_eq!(files(), 1);

    // Stop it during a payment. With `mixed`, systemd too sends SIGTERM to `run` alone.
    let request = Request::payment(unique_key());
    let held = Held::begin(&origin, port.addr(), &request).await;
    assert_eq!(values(&unit, "KillMode"), ["mixed"]);
    let drain = begin_stop(&mut service).await;
    assert!(
        values(&unit, "TimeoutStopSec")[0].parse::<u64>().unwrap() > drain + ENVOY_END,
        "{drain}"
    );

    let first = held.finish().await;
    assert_eq!((service.exit_code().await, files()), (Some(0), 0));

    // The payment that ended during the stop is replayed after a restart.
    let _restarted = Running::spawn(exec_start(&unit)).await;
    assert!(
        send_once(port.addr(), Protocol::Http1, &request)
            .await
            .unwrap()
            .replays(&first)
    );
    assert_eq!(origin.requests().len(), 1);
}

/// Returns the shipped unit, with the command that Cargo has built.
fn unit() -> String {
    replaced(
        &shipped("idempotency.service"),
        &[("/usr/local/bin/idempotency", Cli::path())],
    )
}

/// The value of each line of the unit that sets `key`.
fn values<'a>(unit: &'a str, key: &str) -> Vec<&'a str> {
    unit.lines()
        .filter_map(|line| line.strip_prefix(key)?.strip_prefix('='))
        .collect()
}

/// Makes the unit's folders below `root`, with Envoy where a download leaves it. Returns the unit with those paths.
fn install(root: &Path) -> String {
    let [etc, state, runtime] =
        ["etc", "state", "run"].map(|name| format!("{}/{name}", root.display()));
    let unit = replaced(
        &unit(),
        &[
            ("/var/lib", &state),
            ("%S", &state),
            ("%t", &runtime),
            ("/etc/idempotency", &etc),
        ],
    );

    let version = include_str!("../../../../.envoy-version").trim();
    let download = format!(
        "{state}/{}/envoy-{version}",
        values(&unit, "StateDirectory")[0]
    );
    for folder in [
        &etc,
        &download,
        &format!("{runtime}/{}", values(&unit, "RuntimeDirectory")[0]),
    ] {
        std::fs::create_dir_all(folder).unwrap();
    }
    std::os::unix::fs::symlink(binary(), format!("{download}/envoy")).unwrap();

    unit
}

/// Returns the unit's `ExecStart`, with no variables but the unit's.
fn exec_start(unit: &str) -> Command {
    let words = shlex::split(values(unit, "ExecStart")[0]).unwrap();
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).current_dir("/").env_clear();
    command.envs(
        values(unit, "Environment")
            .iter()
            .map(|pair| pair.split_once('=').unwrap()),
    );
    // If `run` overlooks that Envoy, it must fail and not download one.
    command.env("PIP_INDEX_URL", "no URL");
    command
}
