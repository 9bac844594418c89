//! An outcome that is stored from outside the request never shortens its record's life.
//!
//! `resolve`, the console and `settle` each keep the later of two expiries: the record's current
//! one, and the one from the rule's `record_ttl`. Each record starts with `LIFE`, one hour.

use std::time::{Duration, SystemTime};

use idempotency::record::row::{self, Request};
use serde_json::{Value, json};
use testkit::cli::database::{Database, writer};
use testkit::cli::on_call::{OnCall, RESOLVE};
use testkit::cli::settle::service::{Service, paid};
use testkit::cli::settle::settling::Settling;
use testkit::cli::settle::stock::{Is, Record, Stock, name_of};
use testkit::cli::{Cli, Config, Ended, Running, command, run, url};
use testkit::record::{LIFE, claim_ref, response};
use testkit::scratch::Scratch;
use testkit::{FakeService, Postgres, RedisServer, Reply, eventually, new_payment};

/// Shorter than `LIFE`, with which the records begin.
const SHORT: &str = "10m";
const DAY: Duration = Duration::from_hours(24);
/// Far more than a test takes.
const SLACK: Duration = Duration::from_mins(5);

fn config(record_ttl: &str) -> Config {
    Config::payments(json!({"record_ttl": record_ttl, "labels": ["key", "caller"]}))
}

/// Resolves with status 201, under a rule with this `record_ttl`.
fn resolve(stock: &Stock, record_ttl: &str, more: &[&str], input: &str) -> Ended {
    let config = config(record_ttl);
    let (address, file) = (stock.address(), config.file());
    let arguments = [
        "resolve", "--yes", "--status", "201", "--store", &address, "--config", &file,
    ];

    Cli::new(&[&arguments[..], more].concat())
        .input(input.as_bytes())
        .run()
        .expect(0, "")
}

/// The moment that follows "expires at" in a message.
fn stated_in(message: &str) -> SystemTime {
    let (_, rest) = message.split_once("expires at ").expect(message);
    rest.split_inclusive('Z')
        .next()
        .unwrap()
        .parse::<jiff::Timestamp>()
        .map(|time| std::time::SystemTime::try_from(time).unwrap())
        .unwrap()
}

/// The expiry that an audit line names.
fn stated_by(audit: &Value) -> SystemTime {
    audit["expires"]
        .as_str()
        .unwrap()
        .parse::<jiff::Timestamp>()
        .map(|time| std::time::SystemTime::try_from(time).unwrap())
        .unwrap()
}

/// Asserts that the record is completed, has about `life` left, and expires when it was `stated`.
#[track_caller]
fn assert_life(stock: &Stock, number: u64, life: Duration, stated: SystemTime) {
    let record = stock.inspect(&name_of(number));
    assert_eq!(record["state"], "completed");

    let stored = Duration::from_millis(record["expires_in_ms"].as_u64().unwrap());
    let stated = stated.duration_since(SystemTime::now()).unwrap();
    for left in [stored, stated] {
        assert!(left.abs_diff(life) < SLACK, "{stored:?} {stated:?}");
    }
}

async fn each_tool_keeps_the_later_expiry(stock: Stock) {
    // The records 0 to 4 have failed, and 5 is abandoned.
    let abandoned = Record {
        is: Is::Abandoned,
        ..Record::new(5)
    };
    stock.add([abandoned]);
    stock.add((0..5).map(Record::new));

    assert_resolve_keeps_the_later_expiry(&stock);

    let short = config(SHORT);
    let _console = resolve_in_the_console_and_assert_the_hour_is_kept(&stock, &short).await;
    assert_settle_keeps_the_hour(&stock, &short).await;
}

/// Resolves record 3, and returns the console, which is still running.
async fn resolve_in_the_console_and_assert_the_hour_is_kept(
    stock: &Stock,
    short: &Config,
) -> OnCall {
    let (address, file) = (stock.address(), short.file());
    let operator = OnCall::from_command(command(&[
        "console", "--store", &address, "--config", &file,
    ]))
    .await;
    let form = operator.form(&name_of(3), &RESOLVE).await;
    // The preview says "For 5…": nearly an hour, in minutes.
    let preview = operator.submit(&form).await.expect(200, "For 5");
    let page = operator.submit(&preview.form()).await.expect(200, "Done");
    assert_life(stock, 3, LIFE, stated_in(&page.html));
    assert_life(
        stock,
        3,
        LIFE,
        stated_by(&operator.console.audit_lines()[0]),
    );

    operator
}

/// `settle` finds record 4, the last open one, and the service answers that it was paid.
async fn assert_settle_keeps_the_hour(stock: &Stock, short: &Config) {
    let service = Service::start(|_, _| paid()).await;
    let settling = Settling::start(&stock.address(), short, &service).await;
    eventually("the audit line", async || {
        !settling.events("audit").is_empty()
    })
    .await;
    assert_life(stock, 4, LIFE, stated_by(&settling.events("audit")[0]));
}

/// Resolves the records 0, 1, 2 and 5.
fn assert_resolve_keeps_the_later_expiry(stock: &Stock) {
    // The command keeps the hour, although the rule has only ten minutes.
    let done = resolve(stock, SHORT, &[&name_of(0)], "");
    assert_life(stock, 0, LIFE, stated_in(&done.out));

    // A longer `record_ttl` extends the life, and `--replace` with the short one doesn't cut it
    // again.
    let done = resolve(stock, "24h", &[&name_of(1)], "");
    assert_life(stock, 1, DAY, stated_in(&done.out));
    let done = resolve(stock, SHORT, &[&name_of(1), "--replace", "--json"], "").json();
    let since_1970 = Duration::from_millis(done["expires_ms"].as_u64().unwrap());
    assert_life(stock, 1, DAY, SystemTime::UNIX_EPOCH + since_1970);

    // A batch from standard input keeps the hour too.
    let batch = format!("{}\n{}\n", name_of(2), name_of(5));
    let done = resolve(stock, SHORT, &["-"], &batch);
    for number in [2, 5] {
        assert_life(stock, number, LIFE, stated_in(&done.err));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_tool_keeps_the_later_expiry_in_redis() {
    for redis in RedisServer::in_each_format() {
        each_tool_keeps_the_later_expiry(Stock::Redis(redis)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_tool_keeps_the_later_expiry_in_sqlite() {
    let scratch = Scratch::new();
    let file = scratch.path().join("records.db");
    each_tool_keeps_the_later_expiry(Stock::database(file.to_str().unwrap())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_tool_keeps_the_later_expiry_in_postgres() {
    let server = Postgres::start();
    each_tool_keeps_the_later_expiry(Stock::database(&server.url())).await;
}

#[test]
fn an_expiry_that_is_changed_or_removed_during_the_prompt_is_kept() {
    for redis in RedisServer::in_each_format() {
        let (config, address) = (config(SHORT), redis.url());
        let file = config.file();
        let resolve = [
            "resolve", "--status", "201", "--store", &address, "--config", &file,
        ];

        // While the command waits for "yes", the record's life grows to 90,000 seconds, or 25
        // hours.
        let key = redis.failed(1);
        let asking = Cli::new(&[&resolve[..], &[&key]].concat()).ask();
        redis.command(&["EXPIRE", &key, "90000"]);
        asking.answer("yes").expect(0, "Resolved");
        assert!(redis.command(&["TTL", &key]).parse::<u64>().unwrap() > DAY.as_secs());

        // A record without an expiry gets none. Redis reports that as -1.
        let key = redis.failed(2);
        redis.command(&["PERSIST", &key]);
        run(&[&resolve[..], &["--yes", &key]].concat()).expect(0, "never expires");
        assert_eq!(redis.command(&["TTL", &key]), "-1");
    }
}

#[test]
fn a_row_keeps_an_expiry_that_its_owner_renewed_during_the_prompt() {
    let (scratch, config) = (Scratch::new(), config(SHORT));
    let database = Database::create(scratch.path().join("records.db").to_str().unwrap());
    let (name, file) = (database.abandoned(1), config.file());

    let resolve = ["resolve", &name, "--status", "201", "--config", &file];
    let asking = Cli::new(&database.arguments(&resolve)).ask();
    // The owner extends the record's life to a day, but not its lease, so it stays abandoned.
    let renewal = Request::Renew {
        writer: writer(),
        lock_ttl: Duration::ZERO,
        life: DAY,
    };
    assert_eq!(database.execute(&name, renewal), row::Reply::Applied);
    asking.answer("yes").expect(0, "Resolved");

    let record = database.run(&["inspect", "--json", &name]).json();
    let left = Duration::from_millis(record["expires_in_ms"].as_u64().unwrap());
    assert!(left.abs_diff(DAY) < SLACK, "{left:?}");
}

#[test]
fn a_row_keeps_its_expiry_if_the_write_asks_for_a_shorter_one() {
    let scratch = Scratch::new();
    let database = Database::create(scratch.path().join("records.db").to_str().unwrap());
    let name = database.failed(1);

    // The write goes straight to the database, and asks for only five minutes.
    let resolve = Request::Resolve {
        shown: row::Shown {
            state: "failed",
            owner: writer().owner,
            attempt: 1,
            any_lease: false,
        },
        owner: claim_ref(1, 2).owner,
        life: SLACK,
        response: response(b"paid"),
        resolution: row::Resolution {
            at: 0,
            from: "failed".into(),
            by: "ada".into(),
            note: String::new(),
        },
    };
    assert_eq!(database.execute(&name, resolve), row::Reply::Applied);

    let record = database.run(&["inspect", "--json", &name]).json();
    let left = Duration::from_millis(record["expires_in_ms"].as_u64().unwrap());
    assert!(left.abs_diff(LIFE) < SLACK, "{left:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resolved_payment_does_not_run_again_after_record_ttl() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    service.respond("/fails", Reply::status(500));
    let config = json!({
        "run": { "store": "records.db" },
        "rules": [{ "name": "pay", "scope": [{ "header": "x-account-id" }], "lock_ttl": "4s", "record_ttl": "8s", "failed_ttl": "14d" }],
        "store": { "redis": { "timeout": "1s" } },
    });
    let file = scratch.put("idempotency.yaml", &config.to_string());
    let running = Running::start(&url(&service), &["--config", &file, "--json"]).await;

    // The failed record lives for 14 days, and the resolved one must keep them.
    let (key, payment) = new_payment("/fails");
    assert_eq!(running.ask(&payment).await.status, 500);
    let problem: Value = serde_json::from_str(&running.ask(&payment).await.text()).unwrap();
    let record = problem["record"].as_str().unwrap();
    run(&[
        "resolve", record, "--yes", "--status", "201", "--config", &file,
    ])
    .expect(0, "Resolved");

    // Once a later payment has expired, `record_ttl` has passed for the resolved one, too.
    let (later_key, later) = new_payment("/pay");
    eventually("a later payment runs again", async || {
        running.ask(&later).await;
        service.executions_of(&later_key) > 1
    })
    .await;

    let retry = running.ask(&payment).await;
    assert_eq!((retry.status, service.executions_of(&key)), (201, 1));
}
