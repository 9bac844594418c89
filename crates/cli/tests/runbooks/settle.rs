//! The alerts on the metrics of `idempotency settle`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use testkit::cli::settle::service::{Service, noticed, paid};
use testkit::cli::settle::settling::Settling;
use testkit::cli::settle::stock::Record;
use testkit::cli::{Config, run};
use testkit::prometheus::{History, Prometheus};
use testkit::{RawReply, RawService, Redis, eventually};

use super::{AlertCase, fast_alert_rules, first_command};

#[rustfmt::skip]
pub const ALERTS: [AlertCase; 3] = [
    AlertCase { name: "IdempotencyRecordsStayOpen", exit_code: 0, output: "caller=secret-caller-1" },
    AlertCase { name: "IdempotencySettleWithoutStore", exit_code: 3, output: "nothing accepts connections there" },
    AlertCase { name: "IdempotencySettleAbsent", exit_code: 0, output: "" },
];

#[tokio::test(flavor = "multi_thread")]
async fn an_old_record_and_a_lost_store_alert_until_they_are_fixed() {
    let (mut redis, config) = (
        Redis::start().await,
        Config::payments(json!({"labels": ["key", "caller"]})),
    );
    // A failed payment of `secret-caller-1`, which is made to date from 1970.
    let (url, record) = (redis.blocking().url(), Record::new(1));
    record.put(redis.blocking());
    redis
        .blocking()
        .set_fields(&record.name(), &[("created", "1")]);
    let knows = Arc::new(AtomicBool::new(false));
    let answers = Arc::clone(&knows);
    let service = Service::start(move |_, _| {
        if answers.load(Ordering::SeqCst) {
            paid()
        } else {
            noticed()
        }
    })
    .await;
    let settling = Settling::start(&url, &config, &service).await;

    // The test's Prometheus scrapes only Envoy's path, so a mock serves it a copy of the metrics.
    // `until_firing` refreshes that copy until exactly these alerts fire.
    let copy = RawService::start(RawReply::whole(503, &[], b"")).await;
    let prometheus = Prometheus::with_rules(
        &History::default(),
        &[copy.addr()],
        &fast_alert_rules(&config.path("")),
    )
    .await;
    let until_firing = async |alerts: &[&str]| {
        eventually(&format!("only {alerts:?} fire"), async || {
            let text = [("content-type", idempotency_settle::PROMETHEUS.as_bytes())];
            copy.set(RawReply::whole(
                200,
                &text,
                settling.metrics().await.as_bytes(),
            ));
            prometheus.firing().await.iter().eq(alerts.iter().copied())
        })
        .await;
    };

    // Waits for an alert, and runs its runbook's first command, without the word `idempotency`.
    let check_runbook = async |alert: AlertCase| {
        until_firing(&[alert.name]).await;
        let command = first_command(alert.name);
        run(&command
            .split_whitespace()
            .skip(1)
            .chain(["--redis", &url])
            .collect::<Vec<_>>())
        .expect(alert.exit_code, alert.output);
    };

    let [stay_open, without_store, absent] = ALERTS;

    // The old record alerts until the service knows its outcome.
    check_runbook(stay_open).await;
    knows.store(true, Ordering::SeqCst);
    until_firing(&[]).await;

    // The lost store alerts until it is back.
    redis.kill();
    check_runbook(without_store).await;
    redis.restart().await;
    until_firing(&[]).await;

    // A `settle` that no longer answers alerts until it is back.
    copy.set(RawReply::whole(503, &[], b""));
    eventually("the absence alerts", async || {
        prometheus.firing().await.contains(absent.name)
    })
    .await;
    until_firing(&[]).await;
}
