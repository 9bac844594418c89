//! What deploy/restart/restart-service.sh waits for, and that no failure of it leaves the API
//! paused.
//!
//! The script *pauses* Envoy, so that new payments get 503. It waits for the running ones, runs its
//! command, and ends the pause. Its `systemctl` is a stand-in, which waits until `Terminal::finish`
//! carries out the *order* on the service. "The page" is docs/operate/restart.md. Under `run`, the
//! service's cluster is named `payments`, and in the guide's own Envoy `shop`.

use serde_json::json;
use testkit::{Client, Pending, Port, Protocol, Request, eventually, unique_key};

use crate::command::replaced;
use crate::restart::front::{Front, guides_file, pausable_file, payment, shop_cluster};
use crate::restart::page;
use crate::restart::shop::{Server, Shop};
use crate::restart::terminal::Terminal;

const RESTART: &str = "-- systemctl restart shop";

#[tokio::test(flavor = "multi_thread")]
async fn during_the_pause_replays_go_on_and_a_new_payment_runs_only_when_retried() {
    let mut site = Site::behind_run().await;
    let earlier_key = unique_key();
    let new_key = unique_key();
    site.front.ask(&payment(&earlier_key)).await;

    let mut terminal = site.begin_restart().await;
    let replay = site.front.ask(&payment(&earlier_key)).await;
    let refused = site.front.ask(&payment(&new_key)).await;
    assert!(replay.is_replay(), "{replay:?}");
    assert_eq!((refused.status, site.shop.runs_of(&new_key)), (503, 0));

    assert!(terminal.finish(&mut site.shop).await.success());
    let retry = site.front.ask(&payment(&new_key)).await;
    assert_eq!((retry.status, site.shop.runs_of(&new_key)), (201, 1));
    assert_eq!(site.shop.runs_of(&earlier_key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_restart_ends_the_pause() {
    let mut site = Site::behind_run().await;
    let closed = Port::new();
    let never_ready = format!("--timeout 1 --ready 'http://{}' -- true", closed.addr());

    // The script's arguments, its exit status, and a part of its message.
    for (arguments, status, message) in [
        ("-- sh -c 'exit 7'", 7, "failed with status 7"),
        ("--timeout 1 -- tail -f /dev/null", 124, "has not ended"),
        (&never_ready, 1, "has not answered"),
        ("-- no-such-program", 1, "no such command"),
    ] {
        site.assert_fails(arguments, status, message).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_ends_the_pause() {
    let site = Site::behind_run().await;

    // These signals go to the script and to its command, as from a terminal.
    for number in [libc::SIGINT, libc::SIGQUIT, libc::SIGHUP] {
        let mut terminal = site.begin_restart().await;
        terminal.signal_all(number);

        assert_ne!(terminal.exit_code().await, Some(0), "signal {number}");
        site.assert_payments_pass().await;
    }

    // These signals go only to the script, as from `kill`. Its command keeps running.
    for number in [libc::SIGTERM, libc::SIGHUP, libc::SIGUSR1] {
        let mut terminal = site.begin_restart().await;
        terminal.signal_shell(number);

        assert_ne!(terminal.exit_code().await, Some(0), "signal {number}");
        site.assert_payments_pass().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_wait_for_the_payments_ends_the_pause() {
    let site = Site::behind_run().await;
    let _running = begin_held(&site.front, &site.shop, payment).await;

    for arguments in ["--pause", RESTART] {
        let mut terminal = site.call(arguments);
        eventually("it pauses", async || site.front.is_paused().await).await;
        terminal.signal_all(libc::SIGINT);

        // A shell reports SIGINT as 128 + 2.
        assert_eq!(terminal.exit_code().await, Some(130), "{arguments}");
        assert!(!site.front.is_paused().await, "{arguments}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_sigkill_the_pages_command_ends_the_pause() {
    let mut site = Site::behind_run().await;
    let mut killed = site.begin_restart().await;
    killed.signal_all(libc::SIGKILL);
    killed.exit_code().await;

    // SIGKILL has left Envoy paused. A new call can't tell that from a restart that still runs, so
    // it fails, keeps the pause, and suggests `--resume`.
    let mut next = site.call(RESTART);
    assert_eq!(next.exit_code().await, Some(1));
    assert!(next.screen().contains("--resume"), "{}", next.screen());
    assert!(site.front.is_paused().await);

    // `--resume` for the wrong cluster fails, and says that `payments` is still paused.
    let mut mistaken = site.call("--cluster shop --resume");
    assert_eq!(mistaken.exit_code().await, Some(1));
    assert!(mistaken.screen().contains("still pauses payments"));

    // The page's command names the right cluster.
    let resume = page::command_for("resume", &site.front);
    Terminal::run(&resume, &mut site.shop).await;

    site.assert_payments_pass().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_restarted_unless_every_envoy_has_paused() {
    let mut site = Site::behind_run().await;
    let closed = Port::new();

    // The pause needs an admin layer in Envoy's runtime, which this file lacks.
    let without_layer = Front::own_envoy(&named_as_in_run(guides_file(&[site.shop.addr()]))).await;

    // Here a later layer overrides what the pause sets.
    let mut overridden = named_as_in_run(pausable_file(site.shop.addr()));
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
        site.assert_fails(&format!("{options} {RESTART}"), 1, message)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn it_pauses_each_envoy_and_waits_for_the_payments_of_each() {
    let mut site = Site::behind_run().await;
    let second = Front::run(site.shop.addr()).await;
    let both = format!("--admin 'http://{}'", second.admin());
    let running = begin_held(&second, &site.shop, payment).await;

    // The payment on the second Envoy is held, so the script gives up at its timeout. That is 5 s,
    // because the script waits up to 4 s for any request, and longer only for one with a claim.
    let impatient = format!("{both} --timeout 5 {RESTART}");
    site.assert_fails(&impatient, 1, "requests still run").await;
    assert!(!second.is_paused().await);

    // With its default limit, it restarts once the second Envoy's payment has ended.
    let mut terminal = site.call(&format!("{both} {RESTART}"));
    eventually("both Envoys pause", async || {
        site.front.is_paused().await && second.is_paused().await
    })
    .await;
    site.shop.release();

    assert!(terminal.finish(&mut site.shop).await.success());
    assert_eq!(running.finish().await.unwrap().status, 201);
    assert!(!second.is_paused().await);
}

/// systemd stops the service in any case, so `--pause` fails but still pauses the other Envoys.
#[tokio::test(flavor = "multi_thread")]
async fn a_pause_for_systemd_goes_on_past_an_envoy_that_is_down() {
    let site = Site::behind_run().await;
    let closed = Port::new();
    let admins = format!(
        "--admin 'http://{}' --admin 'http://{}'",
        closed.addr(),
        site.front.admin()
    );

    let mut pause = Terminal::open(&format!("restart-service {admins} --pause"));
    assert_eq!(pause.exit_code().await, Some(1));
    assert!(site.front.is_paused().await);

    // `--resume` fails too for the Envoy that is down, but ends the pause of the other.
    let mut resume = Terminal::open(&format!("restart-service {admins} --resume"));
    assert_eq!(resume.exit_code().await, Some(1));
    site.assert_payments_pass().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_never_ends_does_not_keep_it_waiting() {
    let site = Site::behind_run().await;
    let stream = |key: &str| Request::get("/events").key(key);
    let _open = begin_held(&site.front, &site.shop, stream).await;

    let terminal = site.begin_restart().await;

    // The script has got as far as `systemctl`, although the stream is still open.
    assert!(terminal.has_order());
}

#[tokio::test(flavor = "multi_thread")]
async fn it_waits_for_a_payment_in_shadow_mode_which_holds_no_claim() {
    let shop = Shop::new(Server::Gunicorn).await;
    let front = Front::run_with(shop.addr(), &json!({"mode": "shadow"})).await;
    let site = Site { front, shop };
    let _running = begin_held(&site.front, &site.shop, payment).await;

    let mut terminal = site.call(&format!("--timeout 1 {RESTART}"));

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
    let mut site = Site { front, shop };
    let running = begin_held(&site.front, &site.shop, payment).await;

    // The payment is held, so the script must wait until its timeout, although `in_flight` is hidden.
    let mut impatient = site.call(&format!("--cluster shop --timeout 5 {RESTART}"));
    assert_eq!(impatient.exit_code().await, Some(1));
    assert!(impatient.screen().contains("requests still run"));

    // The cluster's own gauges, under their other name, show the payment's end.
    site.shop.release();
    assert_eq!(running.finish().await.unwrap().status, 201);
    let restart = page::restart_command(&site.front, site.shop.addr());
    let terminal = Terminal::run(&restart, &mut site.shop).await;
    assert_eq!(terminal.orders, ["restart"]);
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
    ] {
        let mut terminal = Terminal::open(&format!("restart-service {arguments}"));

        assert_eq!(terminal.exit_code().await, Some(2), "{arguments}");
        assert!(terminal.screen().contains(message), "{}", terminal.screen());
    }
}

/// An Envoy with the filter, `front`, and the service behind it, `shop`.
struct Site {
    front: Front,
    shop: Shop,
}

impl Site {
    async fn behind_run() -> Self {
        let shop = Shop::new(Server::Gunicorn).await;
        let front = Front::run(shop.addr()).await;
        Self { front, shop }
    }

    /// Starts the script with the front's `--admin` and these arguments.
    fn call(&self, arguments: &str) -> Terminal {
        let admin = self.front.admin();
        Terminal::open(&format!(
            "exec restart-service --admin 'http://{admin}' {arguments}"
        ))
    }

    /// Begins the page's restart, and returns when the script has paused and called `systemctl`.
    async fn begin_restart(&self) -> Terminal {
        let command = page::restart_command(&self.front, self.shop.addr());
        let terminal = Terminal::open(&format!("exec {command}"));

        eventually("the script calls systemctl", async || terminal.has_order()).await;
        assert!(self.front.is_paused().await);
        terminal
    }

    /// The script must fail without a call of `systemctl`, and leave no pause behind.
    async fn assert_fails(&mut self, arguments: &str, status: i32, message: &str) {
        let mut terminal = self.call(arguments);
        let ended = terminal.finish(&mut self.shop).await;

        let screen = terminal.screen();
        assert_eq!(ended.code(), Some(status), "{arguments}: {screen}");
        assert!(screen.contains(message), "{arguments}: {screen}");
        assert!(!screen.contains("can't end the pause"), "{screen}");
        assert!(terminal.orders.is_empty(), "{arguments}");
        assert!(!self.front.is_paused().await, "{arguments}");
    }

    async fn assert_payments_pass(&self) {
        let key = unique_key();
        let response = self.front.ask(&payment(&key)).await;

        assert_eq!((response.status, self.shop.runs_of(&key)), (201, 1));
    }
}

/// Sends a request with a new key, and returns once the service holds it.
async fn begin_held(front: &Front, shop: &Shop, request: impl Fn(&str) -> Request) -> Pending {
    let key = unique_key();
    shop.hold();

    let client = Client::connect(front.addr(), Protocol::Http1).await;
    let pending = client.start(&request(&key)).await.unwrap();
    eventually("the request runs", async || shop.runs_of(&key) == 1).await;
    pending
}

/// Gives the guide's cluster the name that it has under `run`, so that one call can name both Envoys.
fn named_as_in_run(source: serde_json::Value) -> serde_json::Value {
    let renamed = replaced(&source.to_string(), &[(r#""shop""#, r#""payments""#)]);
    serde_json::from_str(&renamed).unwrap()
}
