//! Tests of deploy/restart/restart-service.sh. No failure of the script may leave the API paused.
//!
//! The script pauses Envoy, so that new payments get 503. It waits for the running ones, runs its
//! command, and ends the pause. "The page" is docs/operate/restart.md. The service's cluster is
//! named `payments` under `idempotency run`, and `shop` in the guide's Envoy file.

use serde_json::json;
use testkit::{FakeService, Port, Reply, Request, eventually, unique_key};

use crate::command::replaced;
use crate::restart::front::{Front, guides_file, pausable_file, payment, shop_cluster};
use crate::restart::page;
use crate::restart::protected_shop::{ProtectedShop, start_held_request};
use crate::restart::shop::{Server, Shop};
use crate::restart::terminal::Terminal;

const RESTART: &str = "-- systemctl restart shop";

#[tokio::test(flavor = "multi_thread")]
async fn during_the_pause_replays_go_on_and_a_new_payment_runs_only_when_retried() {
    let mut protected = ProtectedShop::behind_run().await;
    let earlier_key = unique_key();
    let new_key = unique_key();
    protected.front.ask(&payment(&earlier_key)).await;

    let mut terminal = protected.begin_restart().await;
    let replay = protected.front.ask(&payment(&earlier_key)).await;
    let refused = protected.front.ask(&payment(&new_key)).await;
    assert!(replay.is_replay(), "{replay:?}");
    assert_eq!((refused.status, protected.shop.runs_of(&new_key)), (503, 0));

    assert!(terminal.finish(&mut protected.shop).await.success());
    let retry = protected.front.ask(&payment(&new_key)).await;
    assert_eq!((retry.status, protected.shop.runs_of(&new_key)), (201, 1));
    assert_eq!(protected.shop.runs_of(&earlier_key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_restart_ends_the_pause() {
    let mut protected = ProtectedShop::behind_run().await;
    let closed = Port::new();
    let never_ready = format!("--timeout 1 --ready 'http://{}' -- true", closed.addr());
    let login = FakeService::start().await;
    login.respond("/", Reply::status(302));
    let redirected = format!("--timeout 1 --ready 'http://{}' -- true", login.addr());

    // The script's arguments, its exit status, and a part of its message.
    for (arguments, status, message) in [
        ("-- sh -c 'exit 7'", 7, "failed with status 7"),
        ("--timeout 1 -- tail -f /dev/null", 124, "has not ended"),
        (&redirected, 1, "redirects with status 302"),
        ("-- no-such-program", 1, "no such command"),
    ] {
        protected.assert_fails(arguments, status, message).await;
    }

    let screen = protected
        .assert_fails(&never_ready, 1, "has not answered")
        .await;
    assert!(screen.contains("curl: (7)"), "{screen}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_ends_the_pause() {
    let protected = ProtectedShop::behind_run().await;

    // These signals go to the script and to its command, as from a terminal.
    for number in [libc::SIGINT, libc::SIGQUIT, libc::SIGHUP] {
        let mut terminal = protected.begin_restart().await;
        terminal.signal_all(number);

        assert_ne!(terminal.exit_code().await, Some(0), "signal {number}");
        protected.assert_payments_pass().await;
    }

    // These signals go only to the script, as from `kill`. Its command goes on, and so must the
    // pause.
    for number in [libc::SIGTERM, libc::SIGHUP, libc::SIGUSR1] {
        let mut terminal = protected.begin_restart().await;
        terminal.signal_shell(number);

        let next = protected.call("-- true");
        next.wait_for_text("waiting for another restart").await;
        drop(next);
        assert!(protected.front.is_paused().await, "signal {number}");

        terminal.finish_systemctl_call();
        assert_eq!(terminal.exit_code().await, Some(128 + number));
        assert!(terminal.screen().contains("before the service was ready"));
        protected.assert_payments_pass().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_script_reports_how_many_payments_failed_during_the_pause() {
    let mut protected = ProtectedShop::behind_run().await;

    // The second round must not count the failure of the first.
    for round in 1..=2 {
        let _running = start_held_request(&protected.front, &protected.shop, payment).await;
        let mut terminal = protected.call(RESTART);
        eventually("it pauses", async || protected.front.is_paused().await).await;
        protected.shop.kill_workers();

        eventually("the script calls systemctl", async || {
            terminal.is_systemctl_waiting()
        })
        .await;
        let retry = payment(protected.shop.ledger().last().unwrap());
        assert_eq!(protected.front.ask(&retry).await.status, 424);
        terminal.finish_systemctl_call();

        assert!(terminal.finish(&mut protected.shop).await.success());
        let screen = terminal.screen();
        assert!(
            screen.contains("during the pause: 1. Find them"),
            "{screen}"
        );
        assert_eq!(protected.shop.ledger().len(), round);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_script_reports_how_many_payments_waited_in_vain() {
    let protected = ProtectedShop::behind_run_with(&json!({"wait_for_service": "1s"})).await;
    let mut terminal = protected.begin_restart().await;

    protected.assert_payments_are_refused().await;
    terminal.finish_systemctl_call();

    assert_eq!(terminal.exit_code().await, Some(0));
    let admin = protected.front.admin();
    let report = format!("waited in vain on http://{admin} during the pause: 1.");
    assert!(terminal.screen().contains(&report), "{}", terminal.screen());
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_restarted_if_the_pause_is_lost_during_the_wait() {
    let mut protected = ProtectedShop::behind_run().await;
    let _running = start_held_request(&protected.front, &protected.shop, payment).await;

    // The trace shows when the script has confirmed its pause, and begins to wait.
    let admin = protected.front.admin();
    let mut terminal = Terminal::open(&format!(
        "bash -x restart-service --admin 'http://{admin}' {RESTART}"
    ));
    terminal.wait_for_text("+ sleep").await;

    // A restart of Envoy removes the runtime key in the same way.
    assert_eq!(protected.call("--resume").exit_code().await, Some(0));
    protected.shop.release();

    assert_eq!(terminal.finish(&mut protected.shop).await.code(), Some(1));
    assert!(terminal.screen().contains("has lost the pause"));
    assert!(terminal.systemctl_calls.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_restart_waits_for_the_lock_but_pause_and_resume_do_not() {
    let protected = ProtectedShop::behind_run().await;
    let admin = protected.front.admin();
    let script = format!("restart-service --admin 'http://{admin}'");

    // The command leaves a process behind, which must not keep the lock.
    let mut first = Terminal::open(&format!(
        "{script} -- sh -c 'tail -f /dev/null & systemctl restart shop'"
    ));
    eventually("the first calls systemctl", async || {
        first.is_systemctl_waiting()
    })
    .await;
    let mut drop_in = Terminal::open(&format!("{script} --pause; {script} --resume"));
    assert_eq!(drop_in.exit_code().await, Some(0));

    // Each terminal has its own TMPDIR, and this one spells the address differently.
    let mut second = Terminal::open(&format!("restart-service --admin '{admin}/' {RESTART}"));
    second.wait_for_text("waiting for another restart").await;
    first.finish_systemctl_call();
    assert_eq!(first.exit_code().await, Some(0));

    eventually("the second calls systemctl", async || {
        second.is_systemctl_waiting()
    })
    .await;
    assert!(protected.front.is_paused().await);
    second.finish_systemctl_call();
    assert_eq!(second.exit_code().await, Some(0));
    protected.assert_payments_pass().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_an_aggregate_cluster_is_refused() {
    let shop = Shop::new(Server::Gunicorn).await;
    let mut source = pausable_file(shop.addr());
    shop_cluster(&mut source)["name"] = json!("primary");
    let aggregate = json!({
        "name": "shop",
        "lb_policy": "CLUSTER_PROVIDED",
        "cluster_type": {
            "name": "envoy.clusters.aggregate",
            "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.clusters.aggregate.v3.ClusterConfig",
                "clusters": ["primary"],
            },
        },
    });
    let clusters = source["static_resources"]["clusters"].as_array_mut();
    clusters.unwrap().push(aggregate);
    let front = Front::own_envoy(&source).await;
    let mut protected = ProtectedShop { front, shop };

    protected
        .assert_fails(
            &format!("--cluster primary {RESTART}"),
            1,
            "give --cluster the aggregate",
        )
        .await;

    let both = format!(
        "restart-service --admin 'http://{}' --cluster shop --cluster primary -- true",
        protected.front.admin()
    );
    assert_eq!(Terminal::open(&both).exit_code().await, Some(0));

    let _restart = protected.begin_restart().await;
    protected.assert_payments_are_refused().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_under_systemd_waits_until_the_service_answers_or_exits() {
    let protected = ProtectedShop::behind_run().await;
    let unhealthy = protected.shop.folder().join("unhealthy");
    std::fs::write(&unhealthy, "").unwrap();
    let script = format!(
        "restart-service --admin 'http://{}'",
        protected.front.admin()
    );
    let start = format!(
        "{script} --pause; {script} --ready 'http://{}/healthz' --resume",
        protected.shop.addr()
    );

    let mut crashed = Terminal::open(&format!("true & wait; export MAINPID=$!; {start}"));
    assert_eq!(crashed.exit_code().await, Some(1));
    assert!(crashed.screen().contains("the service has exited"));
    assert!(!protected.front.is_paused().await);

    let mut starting = Terminal::open(&format!("export MAINPID=$$; {start}"));
    starting.wait_for_text("answers with status 503").await;
    protected.assert_payments_are_refused().await;

    std::fs::remove_file(unhealthy).unwrap();
    assert_eq!(starting.exit_code().await, Some(0));
    protected.assert_payments_pass().await;
}

#[tokio::test]
async fn the_script_asks_for_coreutils_if_timeout_lacks_the_long_options() {
    let closed = Port::new();
    let mut terminal = Terminal::open(&format!(
        "ln -s /bin/false timeout; restart-service --admin 'http://{}' -- true",
        closed.addr()
    ));

    assert_eq!(terminal.exit_code().await, Some(1));
    assert!(terminal.screen().contains("coreutils"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_wait_for_the_payments_ends_the_pause() {
    let protected = ProtectedShop::behind_run().await;
    let _running = start_held_request(&protected.front, &protected.shop, payment).await;

    for arguments in ["--pause", RESTART] {
        let mut terminal = protected.call(arguments);
        eventually("it pauses", async || protected.front.is_paused().await).await;
        terminal.signal_all(libc::SIGINT);

        // A shell reports SIGINT as 128 + 2.
        assert_eq!(terminal.exit_code().await, Some(130), "{arguments}");
        assert!(!protected.front.is_paused().await, "{arguments}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_sigkill_the_documented_command_ends_the_pause() {
    let mut protected = ProtectedShop::behind_run().await;
    let mut killed = protected.begin_restart().await;
    killed.signal_all(libc::SIGKILL);
    killed.exit_code().await;

    // SIGKILL has left Envoy paused. A new call can't tell that from a restart that still runs, so
    // it fails, keeps the pause, and suggests `--resume`.
    let mut next = protected.call(RESTART);
    assert_eq!(next.exit_code().await, Some(1));
    assert!(next.screen().contains("--resume"), "{}", next.screen());
    assert!(protected.front.is_paused().await);

    // `--resume` for the wrong cluster fails, and says that `payments` is still paused.
    let mut mistaken = protected.call("--cluster shop --resume");
    assert_eq!(mistaken.exit_code().await, Some(1));
    assert!(mistaken.screen().contains("still pauses payments"));

    // The page's command names the right cluster.
    let resume = page::command_for("resume", &protected.front);
    Terminal::run(&resume, &mut protected.shop).await;

    protected.assert_payments_pass().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_restarted_unless_every_envoy_has_paused() {
    let mut protected = ProtectedShop::behind_run().await;
    let closed = Port::new();

    // The pause needs an admin layer in Envoy's runtime, which this file lacks.
    let without_layer =
        Front::own_envoy(&named_as_in_run(guides_file(&[protected.shop.addr()]))).await;

    // Here a later layer overrides what the pause sets.
    let mut overridden = named_as_in_run(pausable_file(protected.shop.addr()));
    let later_layer =
        json!({"name": "later", "static_layer": {"upstream.maintenance_mode.payments": 0}});
    let layers = overridden["layered_runtime"]["layers"].as_array_mut();
    layers.unwrap().push(later_layer);
    let overridden = Front::own_envoy(&overridden).await;

    // Each call names the Envoy of `run`, for which a pause works. The first row misspells its
    // cluster, and each other row adds a second Envoy that can't be paused.
    let also = |admin| format!("--admin 'http://{admin}'");
    for (options, message) in [
        ("--cluster paymnets".to_owned(), "no cluster paymnets"),
        (also(closed.addr()), "can't read /clusters"),
        (also(without_layer.admin()), "admin_layer"),
        (also(overridden.admin()), "has no effect"),
    ] {
        protected
            .assert_fails(&format!("{options} {RESTART}"), 1, message)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_script_pauses_every_envoy_and_waits_for_their_payments() {
    let mut protected = ProtectedShop::behind_run().await;
    let second = Front::run(protected.shop.addr()).await;
    let both = format!("--admin 'http://{}'", second.admin());
    let running = start_held_request(&second, &protected.shop, payment).await;

    // The payment on the second Envoy is held, so the script gives up at its timeout. That is 5 s,
    // because the script waits up to 4 s for any request, and longer only for one with a claim.
    let impatient = format!("{both} --timeout 5 {RESTART}");
    protected
        .assert_fails(&impatient, 1, "requests still run")
        .await;
    assert!(!second.is_paused().await);

    // With its default limit, it restarts once the second Envoy's payment has ended.
    let mut terminal = protected.call(&format!("{both} {RESTART}"));
    eventually("both Envoys pause", async || {
        protected.front.is_paused().await && second.is_paused().await
    })
    .await;
    protected.shop.release();

    assert!(terminal.finish(&mut protected.shop).await.success());
    assert_eq!(running.finish().await.unwrap().status, 201);
    assert!(!second.is_paused().await);
}

/// The test's patience is far below the script's time limit.
#[tokio::test(flavor = "multi_thread")]
async fn an_envoy_that_stops_answering_ends_the_pause_of_the_others() {
    let mut protected = ProtectedShop::behind_run().await;
    let second = Front::run(protected.shop.addr()).await;
    let _running = start_held_request(&second, &protected.shop, payment).await;

    let mut terminal = protected.call(&format!("--admin 'http://{}' {RESTART}", second.admin()));
    eventually("both Envoys pause", async || {
        protected.front.is_paused().await && second.is_paused().await
    })
    .await;
    drop(second);

    assert_eq!(terminal.finish(&mut protected.shop).await.code(), Some(1));
    assert!(terminal.systemctl_calls.is_empty());
    protected.shop.release();
    protected.assert_payments_pass().await;
}

/// systemd stops the service in any case, so `--pause` fails but still pauses the other Envoys.
#[tokio::test(flavor = "multi_thread")]
async fn a_pause_for_systemd_goes_on_past_an_envoy_that_is_down() {
    let protected = ProtectedShop::behind_run().await;
    let closed = Port::new();
    let admins = format!(
        "--admin 'http://{}' --admin 'http://{}'",
        closed.addr(),
        protected.front.admin()
    );

    let mut pause = Terminal::open(&format!("restart-service {admins} --pause"));
    assert_eq!(pause.exit_code().await, Some(1));
    assert!(protected.front.is_paused().await);

    // `--resume` fails too for the Envoy that is down, but ends the pause of the other.
    let mut resume = Terminal::open(&format!("restart-service {admins} --resume"));
    assert_eq!(resume.exit_code().await, Some(1));
    protected.assert_payments_pass().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_script_does_not_wait_for_an_endless_stream() {
    let protected = ProtectedShop::behind_run().await;
    let stream = |key: &str| Request::get("/events").key(key);
    let _open = start_held_request(&protected.front, &protected.shop, stream).await;

    let terminal = protected.call(RESTART);

    eventually("the script calls systemctl", async || {
        terminal.is_systemctl_waiting()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_script_waits_for_a_payment_in_shadow_mode_which_holds_no_claim() {
    let protected = ProtectedShop::behind_run_with(&json!({"mode": "shadow"})).await;
    let _running = start_held_request(&protected.front, &protected.shop, payment).await;

    let mut terminal = protected.call(&format!("--timeout 1 {RESTART}"));

    assert_eq!(terminal.exit_code().await, Some(1));
    assert!(terminal.screen().contains("requests still run"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gauge_that_is_hidden_is_not_taken_for_zero() {
    let shop = Shop::new(Server::Gunicorn).await;
    let mut source = pausable_file(shop.addr());

    // The script reads the cluster's gauges and the filter's `in_flight`. Rename the former, and
    // hide the latter.
    shop_cluster(&mut source)["alt_stat_name"] = json!("renamed");
    let hidden = json!([{"suffix": "in_flight"}]);
    source["stats_config"] = json!({"stats_matcher": {"exclusion_list": {"patterns": hidden}}});
    let front = Front::own_envoy(&source).await;
    let mut protected = ProtectedShop { front, shop };
    let running = start_held_request(&protected.front, &protected.shop, payment).await;

    // The payment is held, so the script must wait until its timeout, although `in_flight` is
    // hidden.
    let mut impatient = protected.call(&format!("--cluster shop --timeout 5 {RESTART}"));
    assert_eq!(impatient.exit_code().await, Some(1));
    assert!(impatient.screen().contains("requests still run"));

    // The cluster's own gauges, under their other name, show the payment's end.
    protected.shop.release();
    assert_eq!(running.finish().await.unwrap().status, 201);
    let mut terminal = protected.call(&format!("--cluster shop {RESTART}"));
    assert!(terminal.finish(&mut protected.shop).await.success());
    assert_eq!(terminal.systemctl_calls, ["restart"]);
}

#[tokio::test]
async fn a_wrong_command_line_gets_the_usage() {
    let closed = Port::new();
    let admin = format!("--admin 'http://{}'", closed.addr());

    for (arguments, message) in [
        ("-- true".to_owned(), "--admin is missing"),
        ("--admin".to_owned(), "--admin needs a value"),
        (admin.clone(), "the command is missing"),
        (format!("{admin} true"), "unknown option true"),
        (format!("{admin} --timeout 2m -- true"), "whole seconds"),
        (format!("{admin} --pause -- true"), "only one of"),
        (format!("{admin} --ready -- true"), "--ready needs a value"),
        (format!("{admin} --ready /healthz -- true"), "a whole URL"),
    ] {
        let mut terminal = Terminal::open(&format!("restart-service {arguments}"));

        assert_eq!(terminal.exit_code().await, Some(2), "{arguments}");
        assert!(terminal.screen().contains(message), "{}", terminal.screen());
    }
}

/// Gives the guide's cluster the name that it has under `run`, so that one call can name both
/// Envoys.
fn named_as_in_run(source: serde_json::Value) -> serde_json::Value {
    let renamed = replaced(&source.to_string(), &[(r#""shop""#, r#""payments""#)]);
    serde_json::from_str(&renamed).unwrap()
}
