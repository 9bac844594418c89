//! A shop outgrows its quota. It is warned first, by an alert or by `shadow`, and follows the
//! advice.

use std::process::Command;

use testkit::alerts::Timeline;
use testkit::files::read;
use testkit::{
    Envoy, FakeService, PATIENCE, Port, Postgres, Protocol, Redis, Reply, Request, Response, ask,
    assert_replayed, eventually, exit, new_payment, poll_until,
};

use super::Folder;
use super::capacity::add_quotas;

const RUNBOOK: &str = "docs/runbooks/store-full.md";

struct GrowingShop {
    folder: Folder,
    service: FakeService,
    envoy: Envoy,
    timeline: Timeline,
    payments: Vec<(Request, Response)>,
}

impl GrowingShop {
    async fn start(folder: Folder) -> Self {
        let service = FakeService::start().await;
        let envoy = folder.start_envoy(&service).await;
        envoy
            .wait_metric("capacity.records_limit", 1, PATIENCE)
            .await;

        Self {
            timeline: Timeline::starting_with(&envoy.scrape().await),
            folder,
            service,
            envoy,
            payments: Vec::new(),
        }
    }

    /// Sends payments, none of which may be refused. On the timeline, they take `minutes`.
    async fn pay(&mut self, count: u64, minutes: u32) {
        for _ in 0..count {
            let (_, payment) = new_payment("/payments");
            let answer = ask(&self.envoy, Protocol::Http1, &payment).await;
            assert!(answer.status == 200 && answer.ran(), "{answer:?}");
            self.payments.push((payment, answer));
        }

        let metrics = poll_until(PATIENCE, "the metrics show the payments", async || {
            let metrics = self.envoy.scrape().await;
            let executed = metrics.get("executed");
            let is_current = metrics.get("capacity.records") == executed
                && metrics.get("capacity.record_seconds") == executed * 3600;
            is_current.then_some(metrics)
        })
        .await;
        self.timeline.advance(minutes, &metrics);
    }

    /// Grows from half of the rate that the quota sustains to twice that rate. Returns the quota.
    async fn grow_until_the_alert(&mut self) -> u64 {
        let quota = self.envoy.metric("capacity.records_limit").await;
        self.pay(quota / 4, 30).await;
        self.timeline.assert_fired(30, &[]);

        self.pay(quota / 3, 10).await;
        self.timeline
            .assert_fired(10, &["IdempotencyQuotaRunningOut"]);

        let admin = self.envoy.admin_addr().to_string();
        let printed = run_runbook_command("curl ", "127.0.0.1:9901", &admin);
        assert!(
            printed.contains(&format!("records_limit{{}} {quota}\n")),
            "{printed}"
        );
        quota
    }

    fn drain_envoy(&mut self) {
        self.envoy.expect_death();
        let command = format!("drain http://{} --stop", self.envoy.admin_addr());
        self.folder.run(&command).expect(0, "drained");
    }

    /// Goes on at the higher rate, with more payments than the `old_quota` holds.
    async fn restart_and_outgrow(&mut self, old_quota: u64) {
        self.envoy = self.folder.start_envoy(&self.service).await;
        self.timeline.advance(1, &self.envoy.scrape().await);

        self.pay(old_quota * 4 / 3, 40).await;
        self.timeline.assert_fired(41, &[]);

        for (payment, first) in &self.payments {
            assert_replayed(&self.envoy, &self.service, Protocol::Http1, payment, first).await;
        }
    }
}

/// Runs the line of the runbook that begins with `program`, with the test's address in it.
fn run_runbook_command(program: &str, placeholder: &str, address: &str) -> String {
    let page = read(RUNBOOK);
    let line = page
        .lines()
        .find(|line| line.trim_start().starts_with(program))
        .unwrap();
    assert!(line.contains(placeholder), "{line}");

    let command = line.replace(placeholder, address);
    let output = Command::new("sh").args(["-c", &command]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn folder_with_ttl_of_an_hour(settings: &[&str]) -> Folder {
    let folder = Folder::new(settings);
    folder.edit("idempotency.yaml", "mode:", "record_ttl: 1h\n  mode:");
    folder
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shop_on_redis_follows_the_runbook_and_loses_no_payment() {
    let redis = Redis::start_with(&["--appendonly", "yes", "--maxmemory", "100mb"]).await;
    let url = format!("redis://{}", redis.addr());
    let folder = folder_with_ttl_of_an_hour(&[&format!("store: {url}")]);
    add_quotas(&folder, "max_records: 120, max_bytes: 1MiB");
    folder.run("protect").expect(0, "");
    let mut shop = GrowingShop::start(folder).await;

    let quota = shop.grow_until_the_alert().await;

    assert_eq!(
        run_runbook_command("redis-cli ", "$IDEMPOTENCY_REDIS_URL", &url),
        "OK\n"
    );
    shop.folder.edit(
        "idempotency.yaml",
        "120, max_bytes: 1MiB",
        "360, max_bytes: 3MiB",
    );
    shop.folder.run("protect").expect(0, "sustains");
    shop.drain_envoy();
    shop.restart_and_outgrow(quota).await;
}

mod postgres {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_shop_follows_the_runbook_and_loses_no_payment() {
        let postgres = Postgres::start();
        let port = Port::new();
        let folder = folder_with_ttl_of_an_hour(&[
            &format!("store: {}", postgres.url()),
            &format!("store_service: {}", port.addr()),
            "store_limit: 1MiB",
        ]);
        folder.run("protect").expect(0, "");
        let mut store_service = folder.serve_store().await;
        let mut shop = GrowingShop::start(folder).await;

        let quota = shop.grow_until_the_alert().await;

        shop.folder.edit("idempotency.yaml", "1MiB", "3MiB");
        shop.folder.run("protect").expect(0, "sustains");
        shop.drain_envoy();
        store_service.stop().await;
        let _store_service = shop.folder.serve_store().await;
        shop.restart_and_outgrow(quota).await;
    }
}

/// Starts an Envoy with the folder's settings, and sends it payments with responses of 20 kB.
async fn shadow_run(folder: &Folder, payments: u64) -> Envoy {
    let service = FakeService::start().await;
    service.respond("/payments", Reply::ok(vec![b'x'; 20_000]));
    folder.run("protect").expect(0, "");
    let envoy = folder.start_envoy(&service).await;

    for _ in 0..payments {
        ask(&envoy, Protocol::Http1, &new_payment("/payments").1).await;
    }
    eventually("the metrics show the payments", async || {
        let metrics = envoy.scrape().await;
        metrics.get("capacity.response_byte_seconds") > payments * 20_000 * 3600
            && metrics.get("capacity.observed_seconds") > 0
    })
    .await;
    envoy
}

#[tokio::test(flavor = "multi_thread")]
async fn shadow_passes_only_once_the_quota_holds_the_responses() {
    let redis = Redis::start().await;
    let folder = folder_with_ttl_of_an_hour(&[&format!("store: redis://{}", redis.addr())]);
    folder.edit("idempotency.yaml", "mode: enforce", "mode: shadow");
    add_quotas(&folder, "max_bytes: 1MiB");

    let envoy = shadow_run(&folder, 100).await;
    let shadow = format!("shadow http://{}", envoy.admin_addr());
    folder
        .run(&shadow)
        .expect(exit::FINDINGS, "NOT YET")
        .expect(
            exit::FINDINGS,
            "before compression, and the quota holds 0.9 MiB",
        );
    folder
        .run(&format!("{shadow} --accept capacity"))
        .expect(0, "accepted: capacity");

    folder.edit("idempotency.yaml", "1MiB", "8GiB");
    let envoy = shadow_run(&folder, 100).await;
    folder
        .run(&format!("shadow http://{}", envoy.admin_addr()))
        .expect(0, "PASS");
}
