//! `protect` and SIGHUP give the running Envoy a change, or leave it as it is.

mod private_copy;
mod rules;

use std::fs::{self};
use std::time::Duration;

use testkit::cli::command;
use testkit::envoy::binary;
use testkit::{
    Client, FakeService, PATIENCE, Pending, Process, Protocol, Redis, Request, START_PATIENCE,
    eventually, poll_until, send_once, unique_key,
};

use super::{Shop, child, payment, ready, stop, wait_for_output};

const SETTINGS: &str = "idempotency.yaml";
const LIVE: &str = "the change is live";
const NOT_LIVE: &str = "isn't live yet";
const ENFORCE: &str = "mode: enforce";
const SHADOW: &str = "mode: shadow";
const REFUNDS: &str = "- { name: refunds, match: { path: { prefix: /refunds } }, scope: shared, execution: detached }\n";
const LAST_ROUTE: &str = "              - match: { prefix: / }\n";
const SEARCH_ROUTE: &str = "              - match: { prefix: /search }\n";
/// An Envoy whose validation finds no fault.
const LENIENT_ENVOY: &str = r#"#!/bin/sh
[ "$1" = --mode ] || exec "$ENVOY" "$@"
"#;

/// An Envoy whose validation leaves the file `validating`, and doesn't end.
const STUCK_ENVOY: &str = r#"#!/bin/sh
[ "$1" = --mode ] || exec "$ENVOY" "$@"
touch validating
exec sleep 600
"#;

impl Shop {
    async fn embedded() -> Self {
        Self::new("embedded", false).await
    }

    /// Starts `run` with a script in place of Envoy, which finds the real one in `$ENVOY`.
    async fn start_with_script(&self, script: &str) -> Process {
        let envoy = self.folder.0.put_program("envoy", script);

        let mut command = self.command(&[]);
        command.env("ENVOY", binary()).env("ENVOY_PATH", envoy);
        ready(self.spawn(command)).await
    }

    fn protect_in_shadow_mode(&self) {
        self.folder.edit(SETTINGS, ENFORCE, SHADOW);
        fs::remove_file(self.folder.0.path().join("protected.yaml")).unwrap();
        self.protect();
    }

    fn add_rule_for_refunds(&self) {
        let settings = self.folder.text(SETTINGS) + REFUNDS;
        self.folder.0.put(SETTINGS, &settings);
    }

    /// Lets the route that begins with this line set a header of the request.
    fn set_header(&self, route: &str, name: &str) {
        let header = format!("[{{ header: {{ key: '{name}', value: new }} }}]");
        let changed = format!("{route}                request_headers_to_add: {header}\n");
        self.folder.edit("envoy.yaml", route, &changed);
    }

    /// Sends a request twice, and returns how often the service has run it.
    async fn runs_of_retried(&self, path: &str) -> usize {
        let key = unique_key();
        let request = Request::post(path).key(&key).body("amount=1");

        for _ in 0..2 {
            assert_eq!(self.ask(&request).await.status / 100, 2);
        }
        self.service.executions_of(&key)
    }

    async fn ask_admin(&self, request: &Request) -> String {
        let response = send_once(self.admin.addr(), Protocol::Http1, request).await;
        response.unwrap().text()
    }

    async fn begin_payment(&self, key: &str) -> Pending {
        let client = Client::connect(self.ingress.addr(), Protocol::Http1).await;
        client.start(&payment(key)).await.unwrap()
    }

    /// Begins a payment, and returns once the pause holds it as one of `count`.
    async fn begin_waiting_payment(&self, key: &str, count: usize) -> Pending {
        let pending = self.begin_payment(key).await;

        let gauge = format!("wasmcustom.idempotency.waiting_for_service: {count}\n");
        eventually("the payment waits", async || {
            let stats = Request::get("/stats?filter=waiting_for_service");
            self.ask_admin(&stats).await.contains(&gauge)
        })
        .await;
        pending
    }
}

async fn hang_up(run: &Process, answer: &str) {
    let before = run.output().matches(answer).count();
    run.signal(libc::SIGHUP);

    poll_until(START_PATIENCE, answer, async || {
        (run.output().matches(answer).count() > before).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_the_step_to_enforcing_a_retry_on_an_idle_connection_runs_once() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    shop.protect_in_shadow_mode();
    let run = shop.start(&["--", "--concurrency", "3"]).await;
    let envoy = child(&run, "--config-path");
    assert_eq!(shop.runs_of_retried("/payments").await, 2);

    let mut connections = Vec::new();
    for protocol in [Protocol::Http1, Protocol::Http2].repeat(8) {
        let mut client = Client::connect(shop.ingress.addr(), protocol).await;
        client.send(&Request::get("/catalog")).await.unwrap();
        connections.push(client);
    }

    shop.folder.edit(SETTINGS, SHADOW, ENFORCE);
    shop.folder.run("protect").expect(0, LIVE);

    for client in &mut connections {
        let key = unique_key();
        let first = client.send(&payment(&key)).await.unwrap();
        assert!(client.send(&payment(&key)).await.unwrap().replays(&first));
        assert_eq!(shop.service.executions_of(&key), 1);
    }
    assert_eq!(child(&run, "--config-path"), envoy);
    wait_for_output(&run, "reloaded protected.yaml: the filter enforces").await;
    eventually("the store has the new settings", async || {
        let note = redis.command("HGET idem:run-configurations note").await;
        note.contains(r#""mode":"enforce""#)
    })
    .await;

    shop.folder.run("protect").expect(0, "already has");
    drop(connections);
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_payment_the_pause_and_embedded_records_survive_a_changed_route() {
    let shop = Shop::embedded().await;
    let waits = format!("{ENFORCE}\n  wait_for_service: 25s");
    shop.folder.edit(SETTINGS, ENFORCE, &waits);
    shop.set("admin_layer: true");
    let run = shop.start(&[]).await;
    let first = shop.pay("done").await;

    let pause = "/runtime_modify?idempotency.pause.shop=";
    shop.ask_admin(&Request::post(&format!("{pause}100"))).await;
    let earlier = shop.begin_waiting_payment("earlier", 1).await;

    shop.set_header(LAST_ROUTE, "x-route");
    shop.add_rule_for_refunds();
    shop.folder.run("protect").expect(0, LIVE);

    let later = shop.begin_waiting_payment("later", 2).await;
    assert!(shop.ask(&payment("done")).await.replays(&first));
    assert_eq!(shop.service.requests().len(), 1);

    shop.ask_admin(&Request::post(pause)).await;
    for (pending, key, header) in [(earlier, "earlier", None), (later, "later", Some("new"))] {
        assert!(pending.finish().await.unwrap().ran(), "{key}");
        let runs = shop.service.runs_of(key);
        assert_eq!((runs.len(), runs[0].header("x-route")), (1, header));
    }
    assert_eq!(shop.runs_of_retried("/refunds").await, 1);
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_rule_gets_its_new_route_and_cluster() {
    let shop = Shop::embedded().await;
    let bank = FakeService::start().await;
    let run = shop.start(&[]).await;

    let route = "              - { match: { prefix: /refunds }, route: { cluster: bank } }\n";
    shop.folder
        .edit("envoy.yaml", LAST_ROUTE, &format!("{route}{LAST_ROUTE}"));
    let cluster = format!(
        "  clusters:
  - name: bank
    type: STRICT_DNS
    load_assignment:
      cluster_name: bank
      endpoints: [{{ lb_endpoints: [{{ endpoint: {{ address: {{ socket_address: {{ address: 127.0.0.1, port_value: {} }} }} }} }}] }}]
",
        bank.addr().port()
    );
    shop.folder.edit("envoy.yaml", "  clusters:\n", &cluster);
    shop.add_rule_for_refunds();

    // Refunds meet each step of the reload.
    let ingress = shop.ingress.addr();
    let (done, mut is_done) = tokio::sync::oneshot::channel();
    let load = tokio::spawn(async move {
        let mut answers = Vec::new();
        let mut ticks = tokio::time::interval(Duration::from_millis(20));
        while is_done.try_recv().is_err() {
            let key = unique_key();
            let refund = Request::post("/refunds").key(&key).body("amount=1");
            let response = send_once(ingress, Protocol::Http1, &refund).await.unwrap();
            answers.push((key, response.ran()));
            ticks.tick().await;
        }
        answers
    });
    shop.folder.run("protect").expect(0, LIVE);
    done.send(()).unwrap();
    for (key, has_run) in load.await.unwrap() {
        let runs = shop.service.executions_of(&key) + bank.executions_of(&key);
        assert_eq!((has_run, runs), (true, 1));
    }

    let refund = Request::post("/refunds").key("refund").body("amount=1");
    let first = shop.ask(&refund).await;
    assert!(shop.ask(&refund).await.replays(&first));
    assert_eq!(bank.executions_of("refund"), 1);
    assert_eq!(shop.runs_of_retried("/payments").await, 1);
    stop(run).await;
}

/// Only the routes for clients have the fault, so Envoy has taken the filter by then.
#[tokio::test(flavor = "multi_thread")]
async fn after_a_rejected_route_table_the_earlier_rules_and_routes_serve() {
    for is_validated in [true, false] {
        let shop = Shop::embedded().await;
        let run = if is_validated {
            shop.start(&[]).await
        } else {
            shop.start_with_script(LENIENT_ENVOY).await
        };
        let bootstrap = shop.folder.text("envoy.yaml");

        shop.set_header(SEARCH_ROUTE, "host");
        shop.set_header(LAST_ROUTE, "x-route");
        shop.add_rule_for_refunds();
        let reason = if is_validated {
            "may not be modified"
        } else {
            "it has refused the routes"
        };
        shop.folder.run("protect").expect(2, reason);

        assert_eq!(shop.runs_of_retried("/refunds").await, 2);
        assert_eq!(shop.runs_of_retried("/payments").await, 1);
        let requests = shop.service.requests();
        assert!(requests.iter().all(|seen| seen.header("x-route").is_none()));

        shop.folder.0.put("envoy.yaml", &bootstrap);
        shop.folder.run("protect").expect(0, LIVE);
        assert_eq!(shop.runs_of_retried("/refunds").await, 1);
        stop(run).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_needs_a_restart_applies_nothing() {
    let shop = Shop::embedded().await;
    let module = shop.folder.0.path().join("idempotency.wasm");
    // An empty custom section makes it the module of another version.
    let other_module = [fs::read(&module).unwrap(), b"\0\x02\x01x".to_vec()].concat();
    let run = shop.start(&[]).await;
    let bootstrap = shop.folder.text("envoy.yaml");

    shop.add_rule_for_refunds();
    let slower = "    connect_timeout: 9s\n    load_assignment:\n";
    shop.folder
        .edit("envoy.yaml", "    load_assignment:\n", slower);
    shop.folder.run("protect").expect(0, NOT_LIVE);
    wait_for_output(&run, "the cluster shop").await;
    assert_eq!(shop.runs_of_retried("/refunds").await, 2);

    // Envoy would read the module's file again for the new rule.
    shop.folder.0.put("envoy.yaml", &bootstrap);
    shop.protect();
    fs::write(&module, other_module).unwrap();
    // Without the user's file, `run` can't make the output again, and put the module back.
    fs::rename(
        shop.folder.0.path().join("envoy.yaml"),
        shop.folder.0.path().join("away.yaml"),
    )
    .unwrap();
    hang_up(&run, "the module has changed").await;
    assert_eq!(shop.runs_of_retried("/refunds").await, 2);
    assert_eq!(shop.runs_of_retried("/payments").await, 1);
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_goes_live_although_the_file_has_no_admin_interface() {
    let shop = Shop::embedded().await;
    let admin = format!("  admin: {}\n", shop.admin.addr());
    shop.folder.edit(SETTINGS, &admin, "");
    shop.protect();
    let _run = shop.start(&[]).await;

    shop.add_rule_for_refunds();
    shop.folder.run("protect").expect(0, "the change is live");

    assert_eq!(shop.runs_of_retried("/refunds").await, 1);
    assert_eq!(shop.runs_of_retried("/payments").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_drain_lets_a_change_through() {
    let shop = Shop::embedded().await;
    let barrier = shop.service.hold("/payments");
    let mut run = shop.start(&[]).await;
    let pending = shop.begin_payment("held").await;
    shop.service.wait_executions_of("held", 1, PATIENCE).await;
    shop.add_rule_for_refunds();

    // `run` knows nothing of this drain, which ends with an error while the payment runs.
    let drain = format!("drain http://{} --timeout 1s", shop.admin.addr());
    shop.folder.run(&drain).expect(1, "");
    shop.folder.run("protect").expect(0, NOT_LIVE);

    run.terminate();
    wait_for_output(&run, "stopping").await;
    shop.folder.run("protect").expect(0, NOT_LIVE);
    let dump = shop.ask_admin(&Request::get("/config_dump")).await;
    assert!(dump.contains("/payments") && !dump.contains("/refunds"));

    barrier.open();
    assert!(pending.finish().await.unwrap().ran());
    assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
    assert_eq!(shop.service.executions_of("held"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_waits_as_long_as_the_reloaded_rules_let_a_payment_run() {
    let shop = Shop::embedded().await;
    let barrier = shop.service.hold("/payments");
    let mut run = shop.start(&[]).await;
    let longer = format!("{ENFORCE}\n  execute_timeout: 200s");
    shop.folder.edit(SETTINGS, ENFORCE, &longer);
    shop.folder.run("protect").expect(0, LIVE);
    let log = run.output();
    let limits = log
        .lines()
        .filter_map(|line| line.split_once("A stop waits up to "));
    let [(_, first), (event, raised)] = Vec::from_iter(limits)[..] else {
        panic!("{log}");
    };
    assert!(event.starts_with("reloaded") && raised != first, "{log}");
    let pending = shop.begin_payment("held").await;
    shop.service.wait_executions_of("held", 1, PATIENCE).await;

    run.terminate();
    wait_for_output(&run, "waiting up to ").await;
    let log = run.output();
    let (_, rest) = log.split_once("waiting up to ").unwrap();
    let seconds: u64 = rest.split(' ').next().unwrap().parse().unwrap();
    assert!(seconds > 150, "{log}");

    barrier.open();
    assert!(pending.finish().await.unwrap().ran());
    assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
    assert_eq!(shop.service.executions_of("held"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_does_not_wait_for_a_validation() {
    let shop = Shop::embedded().await;
    let run = shop.start_with_script(STUCK_ENVOY).await;
    shop.add_rule_for_refunds();
    let mut protect = command(&["protect"]);
    protect.current_dir(shop.folder.0.path());
    let mut protect = Process::start(protect, shop.folder.0.put("protect.log", ""));

    let sign = shop.folder.0.path().join("validating");
    eventually("Envoy validates", async || sign.exists()).await;
    assert_eq!(shop.runs_of_retried("/payments").await, 1);
    let log = stop(run).await;

    assert!(!log.contains("reloaded"), "{log}");
    assert_eq!(protect.exit_code().await, Some(0));
    assert!(protect.output().contains(NOT_LIVE), "{}", protect.output());
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_applies_a_safe_output_but_not_an_older_one_that_git_has_put_back() {
    let shop = Shop::embedded().await;
    shop.protect_in_shadow_mode();
    let older = [SETTINGS, "protected.yaml"].map(|name| (name, shop.folder.text(name)));
    let run = shop.start(&[]).await;

    shop.folder.edit(SETTINGS, SHADOW, ENFORCE);
    shop.protect();
    assert_eq!(shop.runs_of_retried("/payments").await, 2);
    hang_up(&run, "reloaded protected.yaml").await;
    assert_eq!(shop.runs_of_retried("/payments").await, 1);

    for (name, text) in older {
        shop.folder.0.put(name, &text);
    }
    hang_up(&run, "[changed-coverage]").await;
    assert_eq!(shop.runs_of_retried("/payments").await, 1);
    stop(run).await;
}
