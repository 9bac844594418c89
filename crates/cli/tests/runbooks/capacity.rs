//! Each limit raises an alert before it refuses a payment. The tests fill small limits of `run`,
//! and feed its metrics to the shipped alerts. `protect::growth` follows the runbook.

use serde_json::{Value, json};
use testkit::alerts::{Scrape, Timeline};
use testkit::cli::{Running, url};
use testkit::scratch::Scratch;
use testkit::{
    Envoy, FakeService, PATIENCE, Postgres, Protocol, Redis, Reply, Response, Rng, burst,
    new_payment, plugin_with, poll_until, refusal,
};

use super::AlertCase;

const QUOTA_FILLING: &str = "IdempotencyQuotaFilling";
const QUOTA_RUNNING_OUT: &str = "IdempotencyQuotaRunningOut";
const STORE_FILLING: &str = "IdempotencyStoreFilling";
const RESPONSES_DROPPED: &str = "IdempotencyResponsesDropped";
const MEMORY_FILLING: &str = "IdempotencyExecutionMemoryFilling";

#[rustfmt::skip]
pub const ALERTS: [AlertCase; 5] = [
    AlertCase { name: QUOTA_FILLING, exit_code: 0, output: "" },
    AlertCase { name: QUOTA_RUNNING_OUT, exit_code: 0, output: "" },
    AlertCase { name: STORE_FILLING, exit_code: 0, output: "" },
    AlertCase { name: RESPONSES_DROPPED, exit_code: 0, output: "" },
    AlertCase { name: MEMORY_FILLING, exit_code: 0, output: "" },
];

const STORE_LIMIT_BYTES: u64 = 16 << 20;

enum Store {
    Redis(Redis),
    Postgres(Postgres),
    Sqlite,
}

impl Store {
    async fn redis() -> Self {
        let limit = STORE_LIMIT_BYTES.to_string();
        Self::Redis(Redis::start_with(&["--appendonly", "yes", "--maxmemory", &limit]).await)
    }

    fn flags(&self) -> Vec<String> {
        let limit = format!("--store-limit={}MiB", STORE_LIMIT_BYTES >> 20);
        match self {
            Self::Redis(redis) => vec![format!("--store=redis://{}", redis.addr())],
            Self::Postgres(postgres) => vec![format!("--store={}", postgres.url()), limit],
            Self::Sqlite => vec!["--store=records.db".to_owned(), limit],
        }
    }
}

/// `run` in front of a service with one caller, whose share is three quarters of each quota.
struct MonitoredProxy {
    proxy: Running,
    service: FakeService,
    timeline: Timeline,
    _folder: Scratch,
}

impl MonitoredProxy {
    async fn start(store: &Store, mut settings: Value, response_bytes: usize) -> Self {
        let service = FakeService::start().await;
        service.respond("/pay", Reply::ok(Rng::new(1).bytes(response_bytes)));

        settings["metrics"] = json!({"per_rule": true});
        settings["rules"] = json!([{
            "name": "payments", "scope": [{"header": "x-account-id"}], "execution": "detached",
            "record_ttl": "1h",
        }]);
        let folder = Scratch::with_files(&[("settings.json", &settings.to_string())]);
        let flags = [
            "--config=settings.json",
            "--same-application",
            "--admin-listen=127.0.0.1:0",
            "--json",
        ];
        let proxy = Running::start_with(&url(&service), &flags, |command| {
            command.args(store.flags()).current_dir(folder.path());
        })
        .await;

        Self {
            timeline: Timeline::starting_with(&scrape(&proxy).await),
            proxy,
            service,
            _folder: folder,
        }
    }

    /// Sends new payments, each of which must run once and be replayed.
    async fn pay(&self, count: u64) {
        for _ in 0..count {
            let (key, payment) = new_payment("/pay");
            let first = self.proxy.ask(&payment).await;
            let retry = self.proxy.ask(&payment).await;

            assert!(
                retry.replays(&first),
                "{:?}, then {:?}",
                first.kind(),
                retry.kind()
            );
            assert_eq!(self.service.executions_of(&key), 1);
        }
    }

    /// Returns the first refusal of a payment or of its retry, and how often that payment has run.
    async fn pay_until_refused(&self) -> (Response, usize) {
        for _ in 0..100 {
            let (key, payment) = new_payment("/pay");
            for _ in 0..2 {
                let answer = self.proxy.ask(&payment).await;
                if answer.status != 200 {
                    return (answer, self.service.executions_of(&key));
                }
            }
        }
        panic!("the limit was never reached");
    }

    /// Waits for metrics that meet `condition`, and adds them to the timeline after `minutes`.
    async fn observe(&mut self, minutes: u32, condition: impl Fn(&Scrape) -> bool) -> Scrape {
        let metrics = poll_until(PATIENCE, "the metrics show the traffic", async || {
            let metrics = scrape(&self.proxy).await;
            let have_all_workers_reported =
                metrics.get("capacity.record_seconds") == metrics.get("executed") * 3600;
            (have_all_workers_reported && condition(&metrics)).then_some(metrics)
        })
        .await;

        self.timeline.advance(minutes, &metrics);
        metrics
    }

    /// Fills a quota that holds a hundred payments: half of it slowly, and then more in a rush.
    async fn assert_quota_alerts_in_time(&mut self, gauge: &str) {
        self.pay(50).await;
        self.observe(60, |metrics| metrics.percent_full(gauge) >= 65)
            .await;
        self.timeline.assert_fired(60, &[]);

        self.pay(22).await;
        self.observe(6, |metrics| metrics.percent_full(gauge) >= 94)
            .await;
        self.timeline
            .assert_fired(1, &[QUOTA_FILLING, QUOTA_RUNNING_OUT]);
        self.proxy.wait_output("% full. At 100 %").await;
    }
}

async fn scrape(proxy: &Running) -> Scrape {
    Scrape::parse(&proxy.probe("/metrics").await.text())
}

fn quotas(max_records: u64, max_bytes: &str) -> Value {
    json!({"store": {"redis": {"max_records": max_records, "max_bytes": max_bytes}}})
}

async fn fill_max_records(store: &Store) {
    let mut shop = MonitoredProxy::start(store, quotas(100, "1GiB"), 10).await;
    shop.assert_quota_alerts_in_time("records").await;

    let (answer, runs) = shop.pay_until_refused().await;
    assert_eq!((answer.kind(), runs), (refusal(429, "over-share"), 0));
}

async fn fill_max_bytes(store: &Store) {
    let mut shop = MonitoredProxy::start(store, quotas(100_000, "1MiB"), 10_400).await;
    shop.assert_quota_alerts_in_time("response_bytes").await;

    let (answer, runs) = shop.pay_until_refused().await;
    assert_eq!(
        (answer.kind(), runs),
        (refusal(409, "response-not-kept"), 1)
    );

    shop.proxy.wait_output("a response was dropped").await;
    shop.observe(1, |metrics| metrics.get("capacity.responses_dropped") == 1)
        .await;
    shop.timeline
        .assert_fired(1, &[QUOTA_FILLING, QUOTA_RUNNING_OUT, RESPONSES_DROPPED]);
}

async fn fill_store(store: &Store) {
    // Just below a size class of Redis's allocator, so that all stores need about the same.
    const RESPONSE_BYTES: u64 = 63_000;
    let mut shop =
        MonitoredProxy::start(store, quotas(100_000, "1GiB"), RESPONSE_BYTES as usize).await;

    shop.pay(1).await;
    let metrics = shop
        .observe(10, |metrics| metrics.get("capacity.store_bytes") > 0)
        .await;
    assert_eq!(metrics.get("capacity.store_bytes_limit"), STORE_LIMIT_BYTES);
    shop.timeline.assert_fired(10, &[]);

    let missing_bytes = STORE_LIMIT_BYTES * 82 / 100 - metrics.get("capacity.store_bytes");
    shop.pay(missing_bytes / RESPONSE_BYTES).await;
    let metrics = shop
        .observe(10, |metrics| metrics.percent_full("store_bytes") >= 80)
        .await;
    shop.timeline.advance(2, &metrics);
    shop.timeline.assert_fired(1, &[STORE_FILLING]);

    // At its limit, Redis may still have room for a small claim, so it is put above the limit.
    if let Store::Redis(redis) = store {
        let used = metrics.get("capacity.store_bytes") * 9 / 10;
        redis
            .ask(&["CONFIG", "SET", "maxmemory", &used.to_string()])
            .await;
    }
    let (answer, runs) = shop.pay_until_refused().await;
    assert_eq!(
        (answer.kind(), runs),
        (refusal(503, "store-unavailable"), 0)
    );

    shop.observe(1, |metrics| metrics.get("by_rule.store_full.payments") > 0)
        .await;
    shop.timeline
        .assert_fired(1, &[STORE_FILLING, "IdempotencyStoreFull"]);
}

async fn fill_each_limit(store: &Store) {
    fill_max_records(store).await;
    fill_max_bytes(store).await;
    fill_store(store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_limit_of_redis_alerts_before_it_refuses() {
    fill_each_limit(&Store::redis().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_limit_of_sqlite_alerts_before_it_refuses() {
    fill_each_limit(&Store::Sqlite).await;
}

mod postgres {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn each_limit_alerts_before_it_refuses() {
        fill_each_limit(&Store::Postgres(Postgres::start())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_for_detached_executions_alerts_before_it_refuses() {
    // The caller's share has room for 24 responses of the largest size.
    let mut plugin = plugin_with(
        json!({"execution": "detached_direct", "execute_timeout": "60s", "max_response_body_bytes": "128KiB"}),
    );
    plugin["limits"] = json!({"detached_bytes": "4MiB"});
    let (envoy, service) = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .with_service()
        .await;
    let mut timeline = Timeline::starting_with(&envoy.scrape().await);

    let barrier = service.hold("/slow");
    let payments = (0..21).map(|_| new_payment("/slow").1).collect();
    let answers = tokio::spawn(burst(envoy.addr(), Protocol::Http1, payments));
    envoy
        .wait_metric("capacity.detached_percent", 80, PATIENCE)
        .await;
    timeline.advance(1, &envoy.scrape().await);
    barrier.open();

    for answer in answers.await.unwrap() {
        assert_eq!(answer.unwrap().status, 200);
    }
    assert_eq!(barrier.arrived(), 21);
    timeline.assert_fired(1, &[MEMORY_FILLING]);
}
