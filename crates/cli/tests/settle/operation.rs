//! How `settle` behaves at its start and stop, in outages, at reloads, and when one caller has many
//! open records.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use idempotency::config::RecordFormat;
use serde_json::json;
use testkit::cli::settle::service::{SECRET, Service, noticed, paid};
use testkit::cli::settle::settling::Settling;
use testkit::cli::settle::stock::{FLOOD, Is, Record, Stock, name_of, number_of};
use testkit::cli::{Cli, Config, run, seal};
use testkit::exit;
use testkit::process::heed_hangups;
use testkit::{Process, RawReply, RedisServer, eventually};

pub fn payments() -> Config {
    Config::payments(json!({"labels": ["key", "caller"]}))
}

/// Ten records are each completed once, despite a killed instance, an outage and a second instance.
/// `mod.rs` calls this for Redis and PostgreSQL. `set_open(false)` makes the store unusable, and
/// `set_open(true)` brings it back.
pub async fn each_record_is_completed_once(stock: &Stock, mut set_open: impl FnMut(bool)) {
    let (config, address, numbers) = (payments(), stock.address(), 0..10);
    stock.add(numbers.clone().map(Record::new));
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

    // The first instance is killed after a question that the service can't answer yet.
    let killed = Settling::start(&address, &config, &service).await;
    service.wait_asked(0, 1).await;
    drop(killed);

    let first = Settling::start(&address, &config, &service).await;
    first.wait_metric("open_records", 10).await;

    // During the outage the service learns the outcomes, and a second instance starts.
    set_open(false);
    knows.store(true, Ordering::SeqCst);
    let second = Settling::start(&address, &config, &service).await;
    for settling in [&first, &second] {
        settling.wait_metric("store_up", 0).await;
    }

    // The first keeps its last count, and the second has none yet.
    assert_eq!(
        (
            first.metric("open_records").await,
            second.metric("open_records").await
        ),
        (Some(10), None)
    );

    set_open(true);

    // Between them, the two instances complete each record once.
    let mut audited = Vec::new();
    for settling in [&first, &second] {
        settling.wait_metric("open_records", 0).await;
    }
    for settling in [first, second] {
        let confirmed = settling
            .events("audit")
            .into_iter()
            .filter(|line| line["confirmed"] == true);
        audited.extend(confirmed.map(|line| number_of(line["redis_key"].as_str().unwrap())));
        assert!(settling.stop().await.contains("warning: "));
    }

    audited.sort_unstable();
    assert!(
        audited == numbers.collect::<Vec<_>>() && audited == stock.numbers("completed"),
        "{audited:?}"
    );

    // All instances have given a record's question the same ID.
    let asked = service.about(0);
    assert!(asked.len() >= 2 && asked.iter().all(|query| query.id == asked[0].id));
}

/// One caller, `FLOOD`, has 100 records, and `settle` asks at most four questions about a caller at
/// a time.
#[tokio::test(flavor = "multi_thread")]
async fn a_caller_whose_questions_hang_holds_up_neither_another_nor_the_stop() {
    let (stock, config) = (Stock::Redis(RedisServer::start()), payments());
    stock.add((1..=100).map(|number| Record::for_caller(FLOOD, number)));
    let service = Service::start(|query, _| {
        if query.number == 0 {
            paid()
        } else {
            RawReply::hang()
        }
    })
    .await;

    let settling = Settling::start(&stock.address(), &config, &service).await;
    eventually("four questions hang", async || {
        service.questions().len() >= 4
    })
    .await;

    // Record 0 is another caller's. Its question comes right after the four that hang.
    stock.add([Record::new(0)]);
    settling
        .wait_metric("questions_total{outcome=\"completed\"}", 1)
        .await;
    assert_eq!(
        service
            .questions()
            .iter()
            .position(|query| query.number == 0),
        Some(4)
    );

    // The four questions time out after 10 s, and four new ones hang in their place.
    settling.wait_output("it took longer than 10 s").await;
    // The nine questions are the four that timed out, the other caller's, and the four new ones.
    eventually("the next ones hang", async || {
        service.questions().len() >= 9
    })
    .await;

    let began = Instant::now();
    settling.stop().await;
    // The stop has not waited for their 10 s.
    assert!(began.elapsed() < Duration::from_secs(8));
}

#[tokio::test(flavor = "multi_thread")]
async fn settle_waits_for_the_sqlite_file_and_follows_the_configuration() {
    let config = Config::payments(json!({"labels": ["key", "caller"], "on_abandoned": "takeover"}));
    let service = Service::start(|_, _| paid()).await;
    let file = config.path("records.db");
    let settling = Settling::start(file.to_str().unwrap(), &config, &service).await;
    settling.wait_metric("store_up", 0).await;
    assert!(!file.exists());

    let stock = Stock::database(file.to_str().unwrap());
    stock.add([
        Record {
            is: Is::Abandoned,
            ..Record::new(1)
        },
        Record::new(2),
    ]);

    // An unparsable file leaves the rules as they were. Under those, only the failed record is
    // asked about, and not the abandoned one.
    config.put("filter.json", b"{");
    settling.wait_output("it keeps the rules that it has").await;
    settling
        .wait_metric("questions_total{outcome=\"completed\"}", 1)
        .await;
    assert!(service.about(1).is_empty());

    // Under `retain`, the abandoned record is asked about too.
    let retaining = Config::payments(json!({"labels": ["key"], "on_abandoned": "retain"}));
    std::fs::copy(retaining.file(), config.file()).unwrap();
    settling
        .wait_metric("questions_total{outcome=\"completed\"}", 2)
        .await;
    assert!(
        settling
            .stop()
            .await
            .contains("rule \"payments\": its labels lack caller")
    );
    assert_eq!(stock.numbers("completed"), [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_change_of_the_file_hides_an_open_record() {
    let (stock, config) = (Stock::Redis(RedisServer::start()), payments());
    let service = Service::start(|_, _| paid()).await;
    stock.add([Record {
        is: Is::Abandoned,
        rule: "renamed",
        ..Record::new(1)
    }]);

    // An abandoned record whose rule is unknown counts as open, but is not asked about.
    let settling = Settling::start(&stock.address(), &config, &service).await;
    settling.wait_metric("open_records", 1).await;
    settling
        .wait_output("the configuration lacks its rule")
        .await;

    // Another prefix is refused, so a new record under the old one is still settled.
    let mut moved: serde_json::Value =
        serde_json::from_slice(&std::fs::read(config.file()).unwrap()).unwrap();
    moved["store"]["redis"]["key_prefix"] = json!("other:");
    config.put("filter.json", moved.to_string().as_bytes());
    settling
        .wait_output("another key_prefix needs a restart")
        .await;

    stock.add([Record::new(2)]);
    settling
        .wait_metric("questions_total{outcome=\"completed\"}", 1)
        .await;
    assert!(service.about(1).is_empty());
}

/// The other application's service knows nothing of our payments, and would cancel them if it were
/// asked.
#[tokio::test(flavor = "multi_thread")]
async fn another_application_on_the_store_is_not_asked_about_our_payments() {
    let (stock, service) = (
        Stock::Redis(RedisServer::start()),
        Service::start(|_, _| paid()).await,
    );
    let other = Config::payments(json!({"labels": ["key", "caller"], "namespace": "other"}));
    // The labels of record 1 show that its store key is not from this namespace. Record 2 has none,
    // so it could be anybody's.
    stock.add([
        Record::new(1),
        Record {
            labels: String::new(),
            ..Record::new(2)
        },
    ]);

    let settling = Settling::start(&stock.address(), &other, &service).await;
    service.wait_asked(2, 2).await;
    assert_eq!(
        (
            service.about(1).len(),
            settling.metric("open_records").await
        ),
        (0, Some(1))
    );

    assert!(
        settling
            .stop()
            .await
            .contains("those of another application")
    );
    assert_eq!(stock.numbers("failed"), [1, 2]);

    assert_resolve_warns_of_foreign_record(&stock, &other);
}

/// `resolve` with the other application's configuration also says that record 1 is not its own.
fn assert_resolve_warns_of_foreign_record(stock: &Stock, other: &Config) {
    let by_hand = [
        "resolve",
        &name_of(1),
        "--release",
        "--dry-run",
        "--store",
        &stock.address(),
        "--config",
    ];
    run(&[&by_hand[..], &[&other.file()]].concat()).expect(0, "it is another application's");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_scan_leaves_redis_idle_most_of_the_time() {
    let (redis, config, service) = (
        RedisServer::start(),
        payments(),
        Service::start(|_, _| noticed()).await,
    );
    redis.command(&[
        "EVAL",
        "for n = 1, 50000 do redis.call('SET', 'other:' .. n, '') end",
        "0",
    ]);

    let began = Instant::now();
    let settling = Settling::start(&redis.url(), &config, &service).await;
    settling.wait_metric("open_records", 0).await;

    let took = began.elapsed();
    let (calls, busy) = scan_statistics(&redis);

    // At 500 keys each, the 50,000 keys take about 100 scans, so none blocks Redis for long.
    // Together they take less than a tenth of the time.
    assert!(
        calls > 90 && busy < took / 10,
        "{calls} scans took {busy:?} of {took:?}"
    );
}

/// How often Redis has run `SCAN`, and for how long in all. It reports that in a line like
/// `cmdstat_scan:calls=100,usec=5000,…`.
fn scan_statistics(redis: &RedisServer) -> (u32, Duration) {
    let stats = redis.command(&["INFO", "commandstats"]);
    let scans = stats
        .lines()
        .find_map(|line| line.strip_prefix("cmdstat_scan:calls="))
        .unwrap();
    let (calls, rest) = scans.split_once(",usec=").unwrap();
    let busy = Duration::from_micros(rest.split(',').next().unwrap().parse().unwrap());
    (calls.parse().unwrap(), busy)
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_the_store_user_may_not_read_do_not_count_as_settled() {
    let (redis, config) = (
        RedisServer::start().writing(RecordFormat::Compact),
        payments(),
    );
    redis.failed(1);
    redis.command(&["ACL", "SETUSER", "default", "-getrange"]);
    let service = Service::start(|_, _| paid()).await;
    let settling = Settling::start(&redis.url(), &config, &service).await;
    settling.wait_output("needs the permission +getrange").await;
    assert_eq!(
        (
            settling.metric("store_up").await,
            settling.metric("open_records").await
        ),
        (Some(0), None)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_stops_settle_at_the_start_and_no_error_repeats_a_secret() {
    let (redis, service) = (RedisServer::start(), Service::start(|_, _| paid()).await);
    let (url, plain, protected) = (service.url(), payments(), seal::protected());
    // The configuration of a `run` that listens on the port of the service's URL.
    let listen = url.split('/').nth(2).unwrap();
    let of_run = Config::whole(json!({
        "run": {"upstream": "127.0.0.1:1", "listen": listen.replace("127.0.0.1", "0.0.0.0")},
        "rules": [{"name": "payments", "scope": "shared"}],
    }));

    // Each row has the URL, the secret, the configuration and the error.
    #[rustfmt::skip]
    let rows = [
        (&*url, "", &plain, "IDEMPOTENCY_SETTLE_SECRET is not set"),
        (&url, "hunter2", &plain, "is not whsec_ and base64"),
        (&url, "whsec_hunter20", &plain, "needs at least 24 random bytes"),
        (&url.replace("//", "//me:hunter2@"), SECRET, &plain, "--url: expected a URL without a user or a password"),
        (&url.replace("http://", "ftp://"), SECRET, &plain, "--url: expected a URL with http://"),
        (&url, SECRET, &protected, "the environment variable KEY_a has no key"),
        (&url, SECRET, &of_run, "is the listener of `run`"),
    ];

    for (url, secret, config, says) in rows {
        let arguments = [
            "settle",
            "--url",
            url,
            "--store",
            &redis.url(),
            "--config",
            &config.file(),
        ];
        let ended = Cli::new(&arguments)
            .env("IDEMPOTENCY_SETTLE_SECRET", secret)
            .run();
        let ended = ended.expect(exit::USAGE, says);
        assert!(
            ended.out.is_empty()
                && !ended.err.contains("hunter2")
                && !ended.err.contains("secret-"),
            "{ended:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_terminal_stops_settle_gracefully() {
    let (stock, config) = (Stock::Redis(RedisServer::start()), payments());
    let service = Service::start(|_, _| paid()).await;
    stock.add([Record::new(1)]);
    let settling = Settling::start_with(&stock.address(), &config, &service, heed_hangups).await;
    settling
        .wait_metric("questions_total{outcome=\"completed\"}", 1)
        .await;
    settling.stop_by(Process::hang_up).await;
    assert_eq!(stock.numbers("completed"), [1]);
}
