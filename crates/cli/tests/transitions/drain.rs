//! The drain of the manual and that of the systemd unit, with clients that keep their connections.
//!
//! A drain closes Envoy's INBOUND listeners, and waits until no request runs and each result is
//! stored. The listener `ingress` routes `/payments` to the service `ledger`, under a detached rule
//! on Redis.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use testkit::files::read;
use testkit::manifests::edit;
use testkit::{
    Client, PATIENCE, Protocol, Request, eventually, move_cluster, native, send_once, shipped,
    unique_key,
};
use tokio::time::{sleep, timeout};

use super::design::Design;
use super::manual;
use super::proxy::{Proxy, Resources};
use super::recording::Recording;
use super::workplace::Workplace;

const UNIT: &str = "deploy/envoy-idempotency.service";
/// A drain that has nothing to wait for ends within this time.
pub const SHORTEST_DRAIN: Duration = Duration::from_millis(2500);

#[tokio::test]
async fn the_manuals_drain_loses_no_payment() {
    let workplace = Workplace::start(&Recording::start()).await;
    // The source lacks `INBOUND`, so the drain works only if `envoy-snippet --into` adds it.
    let source = edit(
        &Design::default().source(),
        "    traffic_direction: INBOUND\n",
        "",
    );
    let proxy = start_shop(&workplace, &source).await;

    let drain = manual::drain_command(proxy.admin_addr(), 130);
    assert_stop_loses_nothing(&workplace, proxy, drain).await;
}

#[tokio::test]
async fn the_manuals_drain_loses_no_payment_of_the_native_module() {
    let workplace = Workplace::start(&Recording::start()).await;
    let proxy = start_native_shop(&workplace).await;

    let drain = manual::drain_command(proxy.admin_addr(), 130);
    let output = assert_stop_loses_nothing(&workplace, proxy, drain).await;
    assert!(
        output.contains("the health check fails") && !output.contains("warning"),
        "{output}"
    );
}

#[tokio::test]
async fn the_units_stop_loses_no_payment() {
    let workplace = Workplace::start(&Recording::start()).await;
    let mut bootstrap = shipped(
        "envoy/redis.yaml",
        &[("redis", &[workplace.redis().addr()])],
    );
    move_cluster(&mut bootstrap, "payments", workplace.ledger().addr());
    let file = edit(
        &bootstrap.to_string(),
        "dist/idempotency.wasm",
        "idempotency.wasm",
    );
    // A busy machine can miss the short time limits of Redis.
    let file = edit(
        &edit(&file, "250ms", "5s"),
        r#""op_timeout":"0.1s""#,
        r#""op_timeout":"2s""#,
    );

    let unit = read(UNIT);
    let flags = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart=/usr/bin/envoy -c envoy.yaml "));
    let flags = shlex::split(flags.unwrap()).unwrap();
    let proxy = Proxy::start_with(workplace.path(), &file, Resources::Static, flags).await;

    let stop = stop_command(&unit, proxy.admin_addr());
    assert_stop_loses_nothing(&workplace, proxy, stop).await;
}

#[tokio::test]
async fn an_idle_connection_delays_the_manuals_drain_but_a_running_payment_fails_it() {
    let workplace = Workplace::start(&Recording::start()).await;
    let proxy = start_shop(&workplace, &Design::default().source()).await;
    let _idle = kept_connection(&proxy, Protocol::Http1).await;

    let barrier = workplace.ledger().hold("/payments/held");
    let client = kept_connection(&proxy, Protocol::Http1).await;
    let pending = client.start(&payment("/payments/held")).await.unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    let mut drain = manual::drain_command(proxy.admin_addr(), 1);
    drain.arg("--stop");
    let (status, output) = proxy.run(drain).await;
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(
        output.contains("still has 2 open connections, 1 unanswered request, 1 running execution"),
        "{output}"
    );

    // With only the idle connection left, the drain succeeds at its time limit.
    barrier.open();
    assert!(pending.finish().await.unwrap().ran());
    let (status, output) = proxy
        .run(manual::drain_command(proxy.admin_addr(), 2))
        .await;
    assert!(status.success(), "{output}");
}

#[tokio::test]
async fn a_result_that_the_store_has_not_accepted_fails_the_drain() {
    let workplace = Workplace::start(&Recording::start()).await;
    let proxy = start_shop(&workplace, &Design::default().source()).await;

    let barrier = workplace.ledger().hold("/payments/held");
    let client = kept_connection(&proxy, Protocol::Http1).await;
    let pending = client.start(&payment("/payments/held")).await.unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    // Redis refuses the filter's scripts, so the result stays in the outbox.
    workplace
        .redis()
        .command("ACL SETUSER default -eval -evalsha")
        .await;
    barrier.open();
    assert!(pending.finish().await.unwrap().ran());
    let (status, output) = proxy
        .run(manual::drain_command(proxy.admin_addr(), 1))
        .await;
    assert!(
        !status.success() && output.contains("1 unstored result"),
        "{output}"
    );

    workplace
        .redis()
        .command("ACL SETUSER default +eval +evalsha")
        .await;
    let (status, output) = proxy
        .run(manual::drain_command(proxy.admin_addr(), 30))
        .await;
    assert!(status.success(), "{output}");
}

#[tokio::test]
async fn with_the_gradual_strategy_no_connection_counts_as_idle() {
    let workplace = Workplace::start(&Recording::start()).await;
    let design = Design::default();
    let file = workplace
        .protect(&design.source(), &design.rules(), &[])
        .text;
    // Without the manual's flags, Envoy has its default strategy, `gradual`.
    let flags = vec!["--disable-hot-restart".to_owned()];
    let proxy = Proxy::start_with(workplace.path(), &file, Resources::Static, flags).await;
    let _kept = kept_connection(&proxy, Protocol::Http1).await;

    let (status, output) = proxy
        .run(manual::drain_command(proxy.admin_addr(), 1))
        .await;
    assert!(
        !status.success() && output.contains("--drain-strategy immediate"),
        "{output}"
    );
}

#[tokio::test]
async fn a_request_on_a_listener_that_lds_has_replaced_holds_the_drain() {
    let workplace = Workplace::start(&Recording::start()).await;
    let design = Design::default();
    let file = workplace
        .protect(&design.source(), &design.rules(), &[])
        .text;
    let mut proxy = Proxy::start_with(
        workplace.path(),
        &file,
        Resources::Dynamic,
        manual::envoy_flags(),
    )
    .await;

    // No rule covers a GET, so the drain can see this request only in the gauges of the listener
    // that is replaced below.
    let barrier = workplace.ledger().hold("/payments/held");
    let client = kept_connection(&proxy, Protocol::Http1).await;
    let pending = client
        .start(&Request::get("/payments/held").key(unique_key()))
        .await
        .unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    let renamed = edit(
        &edit(&file, "- name: ingress", "- name: renamed"),
        "stat_prefix: shop",
        "stat_prefix: renamed",
    );
    let changed_listeners = 1;
    proxy.replace_listeners(&renamed, changed_listeners).await;
    let (status, output) = proxy
        .run(manual::drain_command(proxy.admin_addr(), 1))
        .await;
    assert!(
        !status.success() && output.contains("1 unanswered request"),
        "{output}"
    );

    barrier.open();
    assert_eq!(pending.finish().await.unwrap().status, 200);
    let (status, output) = proxy
        .run(manual::drain_command(proxy.admin_addr(), 30))
        .await;
    assert!(status.success(), "{output}");
}

/// Adds the filter to the bootstrap `source`, and starts it as the manual says.
pub async fn start_shop(workplace: &Workplace, source: &str) -> Proxy {
    let file = workplace.protect(source, &Design::default().rules(), &[]);

    Proxy::start_as_documented(workplace.path(), &file.text).await
}

/// Like `start_shop`, for the default design with the native module.
pub async fn start_native_shop(workplace: &Workplace) -> Proxy {
    let design = Design::default();
    let url = format!("url: \"redis://{}\"", workplace.redis().addr());
    let rules = edit(&design.rules(), "cluster: idempotency-redis-link", &url);
    let module = native::folder().join("libidempotency.so");

    let flag = format!("--module={}", module.display());
    let file = workplace.protect(&design.source(), &rules, &[&flag]).text;
    let socket = workplace.path().join("execute.sock");
    let file = file.replace("/tmp/idempotency-execute.sock", socket.to_str().unwrap());
    Proxy::start_as_documented(workplace.path(), &file).await
}

/// Joins the unit's `ExecStop` lines to one script. As in systemd, it goes on after a failure.
fn stop_command(unit: &str, admin: SocketAddr) -> Command {
    let mut script = String::new();
    for line in unit
        .lines()
        .filter_map(|line| line.strip_prefix("ExecStop=-"))
    {
        assert!(
            !line.contains(['$', '%', '\\']),
            "systemd would change {line}"
        );

        let words = shlex::split(&line.replace("127.0.0.1:9901", &admin.to_string())).unwrap();
        script += &shlex::try_join(words.iter().map(String::as_str)).unwrap();
        script.push('\n');
    }

    let mut command = Command::new("sh");
    command.args(["-c", &script]).env("no_proxy", "127.0.0.1");
    command
}

/// Sends payments on kept connections after the port has closed, and checks that `drain` waits for
/// each. After the restart that follows it, all are replayed. Returns the drain's output.
async fn assert_stop_loses_nothing(
    workplace: &Workplace,
    mut proxy: Proxy,
    drain: Command,
) -> String {
    let ledger = workplace.ledger();
    let barrier = ledger.hold("/payments/held");
    let payments = ["/payments", "/payments", "/payments/held"].map(payment);

    let mut http1 = kept_connection(&proxy, Protocol::Http1).await;
    let mut http2 = kept_connection(&proxy, Protocol::Http2).await;
    let leaving = kept_connection(&proxy, Protocol::Http1).await;

    let clients = async {
        eventually("the port closes", async || {
            TcpStream::connect(proxy.addr()).is_err()
        })
        .await;

        // Nothing runs during this time, so only the connections can hold the drain.
        sleep(SHORTEST_DRAIN).await;
        let response = http1.send(&payments[0]).await.unwrap();
        assert!(
            response.ran() && response.header("connection") == Some("close"),
            "{response:?}"
        );
        assert!(http2.send(&payments[1]).await.unwrap().ran());
        drop((http1, http2));

        // The last client leaves in the middle of its payment. With no connection left, only that
        // payment can keep the drain waiting.
        let pending = leaving.start(&payments[2]).await.unwrap();
        barrier.wait_arrived(1, PATIENCE).await;
        pending.abort();
        sleep(SHORTEST_DRAIN).await;
    };

    let output = {
        let mut drain = std::pin::pin!(proxy.run(drain));
        tokio::select! {
            (_, output) = &mut drain => panic!("the drain has ended too early: {output}"),
            () = clients => barrier.open(),
        }

        let (status, output) = timeout(PATIENCE, drain).await.unwrap();
        assert!(status.success(), "{output}");
        output
    };

    assert_replayed_after_restart(workplace, &mut proxy, &payments).await;
    output
}

async fn assert_replayed_after_restart(
    workplace: &Workplace,
    proxy: &mut Proxy,
    payments: &[Request],
) {
    let ledger = workplace.ledger();

    proxy.terminate().await;
    proxy.start_cold().await;
    for payment in payments {
        let response = send_once(proxy.addr(), Protocol::Http1, payment)
            .await
            .unwrap();
        assert!(response.is_replay(), "{response:?}");
        assert_eq!(
            ledger.executions_of(payment.value("idempotency-key").unwrap()),
            1
        );
    }
}

/// Opens a connection, and makes a payment on it.
pub async fn kept_connection(proxy: &Proxy, protocol: Protocol) -> Client {
    let mut client = Client::connect(proxy.addr(), protocol).await;

    let response = client.send(&payment("/payments")).await.unwrap();
    assert!(response.ran(), "{response:?}");
    client
}

pub fn payment(path: &str) -> Request {
    Request::post(path).key(unique_key()).body("amount=1")
}
