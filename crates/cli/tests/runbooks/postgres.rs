//! The alerts on a real PostgreSQL that restarts, stays down, or stops waiting for its standby.

use std::process::Command;
use std::time::Duration;

use testkit::alerts::{Scrape, Timeline};
use testkit::cli::{Running, url};
use testkit::prometheus::{History, Prometheus};
use testkit::scratch::Scratch;
use testkit::{
    FakeService, PATIENCE, Postgres, Protocol, RawReply, RawService, Request, Response, eventually,
    new_payment, poll_until, process, retry_until,
};

use super::{AlertCase, fast_alert_rules, first_command, runbook};

pub const ALERT: AlertCase = AlertCase {
    name: "IdempotencyCommitsNotSynchronous",
    exit_code: 0,
    output: "idempotency_synchronous_commits{} 0",
};

async fn start(service: &FakeService, postgres: &Postgres) -> Running {
    let store = format!("--store={}", postgres.url());
    let flags = [
        &store,
        "--scope=shared",
        "--admin-listen=127.0.0.1:0",
        "--json",
    ];
    Running::start(&url(service), &flags).await
}

/// Retries a payment until it has run, which it must do once.
async fn pay(proxy: &Running, service: &FakeService, (key, payment): (String, Request)) {
    retry_until(proxy.addr, Protocol::Http1, &payment, Response::ran).await;
    assert_eq!(service.executions_of(&key), 1);
}

async fn scrape_when(proxy: &Running, condition: impl Fn(&Scrape) -> bool) -> Scrape {
    poll_until(PATIENCE, "the metrics meet a condition", async || {
        let metrics = Scrape::parse(&proxy.probe("/metrics").await.text());
        condition(&metrics).then_some(metrics)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_pages_nobody_and_a_lasting_outage_pages_after_a_single_payment() {
    let (mut postgres, service) = (Postgres::start(), FakeService::start().await);
    let proxy = start(&service, &postgres).await;
    pay(&proxy, &service, new_payment("/pay")).await;
    let before = scrape_when(&proxy, |_| true).await;

    postgres.kill();
    let (key, payment) = new_payment("/pay");
    assert_eq!(proxy.ask(&payment).await.status, 503);
    assert_eq!(service.executions_of(&key), 0);

    let errors = before.get("store_errors") + 5;
    let mut during = scrape_when(&proxy, |metrics| metrics.get("store_errors") >= errors).await;
    let mut lasting = Timeline::starting_with(&before);
    lasting.advance(5, &before);
    lasting.advance(1, &during);

    // The errors go on without any further request.
    for _ in 0..3 {
        let errors = during.get("store_errors");
        during = scrape_when(&proxy, |metrics| metrics.get("store_errors") > errors).await;
        lasting.advance(1, &during);
    }

    postgres.restart();
    pay(&proxy, &service, (key, payment)).await;
    let after = scrape_when(&proxy, |metrics| metrics.get("outbox") == 0).await;
    pay(&proxy, &service, new_payment("/pay")).await;
    let later = scrape_when(&proxy, |_| true).await;

    // At worst a scrape falls into the restart, so that two in a row find new errors.
    let mut restart = Timeline::starting_with(&before);
    restart.advance(5, &before);
    restart.advance(1, &during);
    restart.advance(1, &after);
    restart.advance(8, &later);

    restart.assert_fired(15, &[]);
    lasting.assert_fired(9, &["IdempotencyStoreUnreachable"]);
}

/// Runs the first command of the alert's runbook with this proxy's metrics.
fn check_runbook(proxy: &Running) {
    let metrics = format!("{}/metrics", proxy.probes());
    let command = first_command(ALERT.name).replace("127.0.0.1:9901/stats/prometheus", &metrics);
    let output = process::run(Command::new("sh").args(["-c", &command]));
    assert!(output.contains(ALERT.output), "{output}");
}

/// Runs the statements with which the alert's runbook makes commits synchronous again.
fn follow_runbook(primary: &Postgres) {
    let text = runbook(ALERT.name);
    for line in text.lines().map(str::trim) {
        if line.starts_with("ALTER SYSTEM ") || line.starts_with("SELECT pg_reload_conf") {
            primary.sql(line);
        }
    }
}

mod longest {
    use super::*;

    /// A proxy under an address of its own. The test's Prometheus scrapes only Envoy's path, so a
    /// mock serves it a copy of the proxy's metrics.
    struct Pod<'a> {
        proxy: Running,
        service: &'a FakeService,
        copy: &'a RawService,
    }

    impl<'a> Pod<'a> {
        async fn start(
            postgres: &Postgres,
            service: &'a FakeService,
            copy: &'a RawService,
        ) -> Self {
            Self {
                proxy: start(service, postgres).await,
                service,
                copy,
            }
        }

        /// Pays until the query has a result. Only a worker with traffic refreshes the gauge.
        async fn pay_until(&self, prometheus: &Prometheus, query: &str) {
            let text = [("content-type", idempotency_settle::PROMETHEUS.as_bytes())];
            let mut pace = tokio::time::interval(Duration::from_millis(100));

            eventually(query, async || {
                pace.tick().await;
                pay(&self.proxy, self.service, new_payment("/pay")).await;

                let metrics = self.proxy.probe("/metrics").await.text();
                self.copy
                    .set(RawReply::whole(200, &text, metrics.as_bytes()));
                !prometheus.query(query, None).await.is_empty()
            })
            .await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_cleared_standby_setting_alerts_also_for_a_new_pod_until_it_is_set_again() {
        let (primary, service) = (Postgres::start(), FakeService::start().await);
        let _standby = primary.standby();
        primary.set("synchronous_standby_names", "*");

        let absent = || RawReply::whole(503, &[], b"");
        let old_copy = RawService::start(absent()).await;
        let new_copy = RawService::start(absent()).await;
        let folder = Scratch::new();
        let prometheus = Prometheus::with_rules(
            &History::default(),
            &[old_copy.addr(), new_copy.addr()],
            &fast_alert_rules(folder.path()),
        )
        .await;
        let firing = format!("ALERTS{{alertname='{}',alertstate='firing'}}", ALERT.name);
        let synchronous = format!("idempotency_synchronous_commits > 0 unless on () {firing}");

        let old_pod = Pod::start(&primary, &service, &old_copy).await;
        old_pod.pay_until(&prometheus, &synchronous).await;

        primary.set("synchronous_standby_names", "");
        old_pod.pay_until(&prometheus, &firing).await;
        check_runbook(&old_pod.proxy);

        drop(old_pod);
        old_copy.set(absent());
        eventually("the old pod is gone", async || {
            prometheus.query(&firing, None).await.is_empty()
        })
        .await;

        let new_pod = Pod::start(&primary, &service, &new_copy).await;
        new_pod.pay_until(&prometheus, &firing).await;

        follow_runbook(&primary);
        new_pod.pay_until(&prometheus, &synchronous).await;
    }
}
