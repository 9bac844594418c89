//! Ten restarts of gunicorn under load, with each remedy of docs/operate/restart.md and without
//! any.
//!
//! A restart blocks a payment if its retry gets 424 although it never ran. The restart script
//! prevents that with a pause, in which Envoy answers 503 and clients retry. A drop-in lets systemd
//! call the script. A health check needs no pause.

use std::process::Command;

use testkit::files::{project, read};
use testkit::merge::parse_yaml;
use testkit::{deep_merge, eventually};

use crate::command::replaced;
use crate::restart::front::{Front, guides_file, pausable_file, shop_cluster};
use crate::restart::load::{Load, Tally};
use crate::restart::page::{self, ADMIN, DROP_IN, SCRIPT, SERVICE};
use crate::restart::shop::{Server, Shop};
use crate::restart::terminal::Terminal;

const RESTARTS: usize = 10;
const INSTALLED_SCRIPT: &str = "/usr/local/bin/restart-service";

#[tokio::test(flavor = "multi_thread")]
async fn without_a_remedy_a_graceful_restart_blocks_payments_that_never_ran() {
    let mut shop = Shop::new(Server::Gunicorn).await;
    let front = Front::run(shop.addr()).await;

    let tally = restart_under_load(&front, &mut shop, "systemctl restart shop").await;

    assert!(tally.blocked > 0, "{tally:?}");
    assert_eq!(tally.ran_twice, 0);

    // The summary of the failed records points the operator to the page.
    front.summary().expect(0, page::PATH);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_of_gunicorn_needs_no_pause_and_refuses_no_payment() {
    let mut shop = Shop::new(Server::Gunicorn).await;
    let front = Front::run(shop.addr()).await;

    let tally = restart_under_load(&front, &mut shop, &page::block("reload")).await;

    tally.assert_all_paid_once();
    assert_eq!(tally.retried, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_script_blocks_no_payment_behind_run() {
    let mut shop = Shop::new(Server::Gunicorn).await;
    let front = Front::run(shop.addr()).await;
    let command = page::restart_command(&front, shop.addr());

    let tally = restart_under_load(&front, &mut shop, &command).await;

    tally.assert_all_paid_once();

    // The pauses did take effect: on average, each has refused at least one payment.
    assert!(tally.retried >= RESTARTS, "{tally:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_mode_blocks_no_payment_behind_a_users_envoy() {
    let mut shop = Shop::new(Server::Gunicorn).await;
    let front = Front::own_envoy(&pausable_file(shop.addr())).await;
    let command = replaced(
        &page::restart_command(&front, shop.addr()),
        &[("--payments-only", "")],
    );

    let tally = restart_under_load(&front, &mut shop, &command).await;

    tally.assert_all_paid_once();

    // The pauses did take effect: on average, each has refused at least one payment.
    assert!(tally.retried >= RESTARTS, "{tally:?}");
}

/// No systemd runs here, so a shell runs the drop-in's commands in systemd's order.
#[tokio::test(flavor = "multi_thread")]
async fn the_drop_in_blocks_no_payment() {
    let mut shop = Shop::new(Server::Gunicorn).await;
    let front = Front::run(shop.addr()).await;

    let command = restart_with_the_drop_in(&front);

    let tally = restart_under_load(&front, &mut shop, &command).await;

    tally.assert_all_paid_once();

    // The pauses did take effect: on average, each has refused at least one payment.
    assert!(tally.retried >= RESTARTS, "{tally:?}");
}

/// Returns a shell script that does what systemd does for a restart with the drop-in. The `-`
/// before each of the drop-in's commands tells systemd to ignore its failure.
fn restart_with_the_drop_in(front: &Front) -> String {
    let drop_in = replaced(
        &read(DROP_IN),
        &[
            (ADMIN, &front.admin().to_string()),
            (INSTALLED_SCRIPT, "restart-service"),
        ],
    );

    // Returns the rest of the drop-in's line that begins like this.
    let value = |start: &str| {
        let mut lines = drop_in.lines();
        lines.find_map(|line| line.strip_prefix(start)).unwrap()
    };
    let restart = [
        &format!("export {}", value("Environment=")),
        value("ExecStop=-+"),
        "systemctl stop shop",
        value("ExecStopPost=-+"),
        value("ExecStartPre=-+"),
        "systemctl start shop",
        value("ExecStartPost=-+"),
    ];

    restart.join("\n")
}

#[test]
fn systemd_accepts_the_drop_in() {
    let folder = tempfile::tempdir().unwrap();
    let unit = folder.path().join("shop.service");
    std::fs::write(&unit, "[Service]\nExecStart=/bin/true\n").unwrap();
    let drop_ins = folder.path().join("shop.service.d");
    std::fs::create_dir(&drop_ins).unwrap();

    let complaints_about = |drop_in: &str| {
        std::fs::write(drop_ins.join("pause-payments.conf"), drop_in).unwrap();
        let output = Command::new("systemd-analyze")
            .args(["verify", "--man=no"])
            .arg(&unit)
            .output()
            .expect("systemd-analyze");
        String::from_utf8(output.stderr).unwrap()
    };
    let script = project(SCRIPT).canonicalize().unwrap();
    let drop_in = replaced(
        &read(DROP_IN),
        &[(INSTALLED_SCRIPT, script.to_str().unwrap())],
    );

    assert_eq!(complaints_about(&drop_in), "");

    // A misspelt setting shows that `systemd-analyze` does read the drop-in.
    let misspelt = replaced(&drop_in, &[("TimeoutStopSec", "TimeoutStop")]);
    assert!(complaints_about(&misspelt).contains("TimeoutStop"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_health_check_takes_an_instance_out_without_any_refusal() {
    let mut instances = [
        Shop::new(Server::Gunicorn).await,
        Shop::new(Server::Gunicorn).await,
    ];
    let mut source = guides_file(&instances.each_ref().map(Shop::addr));
    let health_check = parse_yaml(&page::block("health-check"));
    deep_merge(shop_cluster(&mut source), &health_check);
    let front = Front::own_envoy(&source).await;

    let load = Load::start(front.addr());

    // The instances take turns. The page's steps fail the check, wait, and restart.
    for restart in 0..RESTARTS {
        let instance = &mut instances[restart % 2];
        let steps = replaced(
            &page::block("instance"),
            &[
                (ADMIN, &front.admin().to_string()),
                (SERVICE, &instance.addr().to_string()),
                ("/run/shop", instance.folder().to_str().unwrap()),
            ],
        );

        load.go_on().await;
        let terminal = Terminal::run(&steps, instance).await;

        // The steps have called `systemctl` once, for a restart.
        assert_eq!(terminal.systemctl_calls, ["restart"]);
    }
    let tally = load.finish(&instances.each_ref()).await;

    tally.assert_all_paid_once();
    assert_eq!(tally.retried, 0);
}

/// Runs `command` ten times while clients pay. It must replace the service's workers each time.
/// `load.go_on()` waits for further payments, so that some fall between any two restarts.
pub async fn restart_under_load(front: &Front, shop: &mut Shop, command: &str) -> Tally {
    restart_repeatedly(Load::start(front.addr()), shop, command, RESTARTS).await
}

pub async fn restart_repeatedly(
    load: Load,
    shop: &mut Shop,
    command: &str,
    restarts: usize,
) -> Tally {
    load.go_on().await;

    for _ in 0..restarts {
        let old_workers = shop.workers();
        Terminal::run(command, shop).await;

        eventually("the workers change", async || shop.workers() != old_workers).await;
        load.go_on().await;
    }

    load.finish(&[shop]).await
}
