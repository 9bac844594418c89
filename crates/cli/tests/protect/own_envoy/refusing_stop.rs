//! A stop refuses new payments, so it cuts off none, whatever the file and the machine are like.

use std::fs;
use std::time::Duration;

use testkit::{
    Client, PATIENCE, Port, Process, Protocol, Redis, Reply, Request, all_at_once, eventually,
    send_once, unique_key,
};

use super::{Shop, payment, ready, stop, wait_for_output};

const CLIENTS: usize = 6;

async fn new_shop() -> (Shop, Redis) {
    let redis = Redis::start().await;
    (Shop::on_redis(&redis.blocking().url()).await, redis)
}

impl Shop {
    /// Adds copies of the listener, each with a name, a port and perhaps further fields, and protects all.
    fn add_listeners(&self, copies: &[(&str, &Port, &str)]) {
        let bootstrap = self.folder.text("envoy.yaml");
        let (_, listener) = bootstrap.split_once("  listeners:\n").unwrap();
        let (listener, _) = listener.split_once("\n  clusters:").unwrap();

        let (mut all, mut names) = (listener.to_owned(), "ingress".to_owned());
        for (name, port, fields) in copies {
            all += &listener
                .replace(
                    &format!("port_value: {} }}", self.ingress.number()),
                    &format!("port_value: {} }}{fields}", port.number()),
                )
                .replace("ingress", name);
            names += &format!(", {name}");
        }
        self.folder
            .0
            .put("envoy.yaml", &bootstrap.replace(listener, &all));
        self.set(&format!("listeners: [{names}]"));
    }

    /// Pays again and again, until Envoy's port is closed.
    /// Returns the keys.
    async fn pay_steadily(&self) -> Vec<String> {
        let mut keys = Vec::new();
        let mut pace = tokio::time::interval(Duration::from_millis(50));

        loop {
            pace.tick().await;
            let key = unique_key();
            let answer = send_once(self.ingress.addr(), Protocol::Http1, &payment(&key)).await;
            keys.push(key);
            if answer.is_err() {
                return keys;
            }
        }
    }

    /// Stops `run` while payments overlap, and then retries each with a new `run`.
    async fn assert_stop_harms_no_payment(&self, run: Process) {
        let slow = Reply::ok("paid").after(Duration::from_millis(700));
        self.service.respond("/payments", slow);
        self.pay("first").await;

        let clients = (0..CLIENTS).map(async |index| {
            // They take turns, so that there is no moment without a payment.
            eventually("its turn", async || self.service.requests().len() > index).await;
            self.pay_steadily().await
        });
        let operator = async {
            eventually("payments overlap", async || {
                self.service.requests().len() > CLIENTS + 2
            })
            .await;
            stop(run).await
        };
        let (keys, log) = tokio::join!(all_at_once(clients), operator);

        self.service.respond("/payments", Reply::ok("paid"));
        let run = self.start(&["--drain-timeout=0s"]).await;
        for key in keys.concat() {
            let status = self.pay(&key).await.status;
            assert_eq!(
                (status, self.service.executions_of(&key)),
                (200, 1),
                "{log}"
            );
        }
        drop(run);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_listeners_without_a_direction_and_a_deleted_admin_socket() {
    let (shop, _redis) = new_shop().await;
    let ports = [Port::new(), Port::new()];
    shop.add_listeners(&[("second", &ports[0], ""), ("third", &ports[1], "")]);
    shop.use_admin_socket();

    let run = shop.start(&[]).await;
    fs::remove_file(shop.folder.0.path().join("admin.sock")).unwrap();
    shop.assert_stop_harms_no_payment(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admin_interface_that_allows_only_statistics() {
    let (shop, _redis) = new_shop().await;
    shop.add_to_bootstrap(&format!(
        "admin: {{ address: {{ socket_address: {{ address: 127.0.0.1, port_value: {} }} }}, allow_paths: [{{ prefix: /stats }}] }}",
        shop.admin.number()
    ));

    shop.assert_stop_harms_no_payment(shop.start(&[]).await)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stats_matcher_that_keeps_only_the_filters_statistics() {
    let (shop, _redis) = new_shop().await;
    shop.add_to_bootstrap("stats_config: { stats_matcher: { inclusion_list: { patterns: [{ contains: idempotency }] } } }");

    shop.assert_stop_harms_no_payment(shop.start(&[]).await)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_without_an_admin_interface() {
    let (shop, _redis) = new_shop().await;
    shop.remove_admin();
    shop.protect();

    shop.assert_stop_harms_no_payment(shop.start(&[]).await)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admin_interface_on_any_port() {
    let (shop, _redis) = new_shop().await;
    shop.add_to_bootstrap(
        "admin: { address: { socket_address: { address: 127.0.0.1, port_value: 0 } } }",
    );

    shop.assert_stop_harms_no_payment(shop.start(&[]).await)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_temporary_folder_that_a_cleaner_has_emptied() {
    for flags in [false, true] {
        let (shop, redis) = new_shop().await;
        shop.remove_admin();
        shop.protect();
        let temporary = tempfile::tempdir().unwrap();
        let mut command = shop.command(&[]);
        if flags {
            let (upstream, listen) = (shop.service.addr(), shop.ingress.addr());
            let line = format!(
                "--upstream=http://{upstream} --listen={listen} --scope=shared --store={}",
                redis.blocking().url()
            );
            command.args(line.split(' '));
        }
        command.env("TMPDIR", temporary.path());
        let mut run = shop.spawn(command);
        if flags {
            wait_for_output(&run, "listening on").await;
        } else {
            run = ready(run).await;
        }

        let barrier = shop.service.hold("/payments/held");
        shop.pay("first").await;
        let client = Client::connect(shop.ingress.addr(), Protocol::Http1).await;
        let held = Request::post("/payments/held").key("held").body("amount=1");
        let pending = client.start(&held).await.unwrap();
        shop.service.wait_executions_of("held", 1, PATIENCE).await;

        fs::remove_dir_all(temporary.path()).unwrap();
        run.terminate();
        wait_for_output(&run, " execution").await;
        barrier.open();

        assert!(pending.finish().await.unwrap().ran());
        assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
        assert_eq!(shop.service.executions_of("held"), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_connection_gets_no_claim_but_the_calls_of_a_running_payment_pass() {
    let (shop, _redis) = new_shop().await;
    let (outbound, kept) = (Port::new(), Port::new());
    shop.add_listeners(&[
        ("outbound", &outbound, "\n    traffic_direction: OUTBOUND"),
        ("kept", &kept, ""),
    ]);
    shop.folder.edit(
        "envoy.yaml",
        "- name: ingress\n",
        "- name: ingress\n    traffic_direction: INBOUND\n",
    );
    shop.protect();
    let mut run = shop
        .start(&["--keep-open=kept", "--keep-open=outbound"])
        .await;

    shop.pay("first").await;
    let mut idle = Client::connect(shop.ingress.addr(), Protocol::Http1).await;
    idle.send(&Request::get("/catalog")).await.unwrap();
    let barrier = shop.service.hold("/payments/held");
    let client = Client::connect(shop.ingress.addr(), Protocol::Http1).await;
    let held = Request::post("/payments/held").key("held").body("amount=1");
    let pending = client.start(&held).await.unwrap();
    shop.service.wait_executions_of("held", 1, PATIENCE).await;

    run.terminate();
    wait_for_output(&run, "1 running execution").await;
    assert_eq!(idle.send(&payment("late")).await.unwrap().status, 503);
    assert_eq!(shop.service.executions_of("late"), 0);
    for port in [outbound, kept] {
        let key = unique_key();
        let call = send_once(port.addr(), Protocol::Http1, &payment(&key)).await;
        assert!(call.unwrap().ran());
        assert_eq!(shop.service.executions_of(&key), 1);
    }

    barrier.open();
    assert!(pending.finish().await.unwrap().ran());
    assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
}
