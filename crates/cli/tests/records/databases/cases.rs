//! What the record commands and the console must do on SQLite and on PostgreSQL. Each case takes
//! the address of an empty database.
//!
//! The fixtures have the rule `payments` and the request ID `req-7`. The store key of record `n`
//! begins with `n` as 16 hexadecimal digits, so the key of `3 << 60` begins with 3000.

use std::time::{Duration, SystemTime};

use idempotency::record::Reason;
use idempotency::record::row::{Reply, Request, Writer};
use idempotency::store::Write;
use serde_json::{Value, json};
use testkit::cli::database::{Database, claim, complete, fail, writer};
use testkit::cli::on_call::{FORGET, OnCall, RELEASE, RESOLVE};
use testkit::cli::{Cli, Config, Ended, Running, command, run, run_in, seal, url};
use testkit::record::{LEASE, LIFE, claim_ref, name, response};
use testkit::scratch::Scratch;
use testkit::{FakeService, Operator, RedisServer, exit, new_payment, refusal};

use crate::records::search;

/// The sorted keys in the output of `list --json`.
fn keys(ended: &Ended) -> Vec<String> {
    let mut keys: Vec<_> = ended
        .lines()
        .iter()
        .map(|line| line["redis_key"].as_str().unwrap().to_owned())
        .collect();
    keys.sort();
    keys
}

/// Replaces each time in the record with whether it is null, since two stores never have equal
/// times.
fn timeless(mut record: Value) -> Value {
    for (_, value) in record
        .as_object_mut()
        .unwrap()
        .iter_mut()
        .filter(|(name, _)| name.ends_with("_ms"))
    {
        *value = json!(value.is_null());
    }
    record
}

pub fn records_look_as_in_redis(address: &str) {
    no_command_makes_a_store_of_the_database(address);

    // The same four records are in both stores, and `inspect` shows them alike but for the times.
    let (database, redis) = (
        Database::create(address),
        RedisServer::in_each_format().next().unwrap(),
    );
    let names = [
        database.in_flight(1 << 60),
        database.abandoned(2 << 60),
        database.failed(3 << 60),
        database.completed(4 << 60, b"paid"),
    ];
    redis.in_flight(1 << 60);
    redis.abandoned(2 << 60);
    redis.failed(3 << 60);
    redis
        .write(
            &claim_ref(4 << 60, 1),
            Write::Complete {
                response: response(b"paid").into(),
                record_ttl: LIFE,
            },
        )
        .unwrap();
    for name in &names {
        redis.set_fields(name, &[("rule", "payments"), ("request", "req-7")]);
        let inspect = [
            "inspect",
            "--json",
            "--show-body",
            &name["idem:".len()..][..8],
        ];
        let in_redis = run(&[&inspect[..], &["--redis", &redis.url()]].concat()).json();
        assert_eq!(timeless(database.run(&inspect).json()), timeless(in_redis));
    }

    times_count_from_1970(&database, &names[0]);
    expired_and_foreign_records_are_not_listed(&database, &names);
    a_record_of_a_newer_version_stays(&database);
    a_response_of_a_megabyte_is_shown_whole(&database);
}

fn no_command_makes_a_store_of_the_database(address: &str) {
    for arguments in [
        &["list"][..],
        &["inspect", "eb19260d"],
        &["forget", "--yes", "eb19260d"],
    ] {
        run(&[arguments, &["--store", address]].concat()).expect(exit::UNREACHABLE, "");
    }
}

/// The record is new, so by the Unix epoch it must be younger than its life of an hour.
fn times_count_from_1970(database: &Database, name: &str) {
    let claimed = database.run(&["inspect", "--json", name]).json()["created_ms"]
        .as_u64()
        .unwrap();
    assert!(
        (SystemTime::UNIX_EPOCH + Duration::from_millis(claimed))
            .elapsed()
            .unwrap()
            < LIFE
    );
}

/// `names` are the records in flight, abandoned, failed and completed, which begin with 1 to 4.
fn expired_and_foreign_records_are_not_listed(database: &Database, names: &[String; 4]) {
    // One record expires at once, and another has the prefix `idem:eu:`.
    let expired = database.make(5 << 60, [claim(1, LEASE), fail(Duration::ZERO)]);
    let other = expired.replace("idem:", "idem:eu:");
    database.execute(&other, fail(LIFE));

    assert_eq!(
        keys(
            &database
                .run(&["list", "--json"])
                .expect(0, "4 of 4 records")
        ),
        *names
    );

    // These are the abandoned and the failed record.
    assert_eq!(
        keys(
            &database
                .run(&["list", "--json", "--state", "failed,abandoned"])
                .expect(0, "2 of 4 records\n")
        ),
        names[1..3]
    );
    assert_eq!(
        keys(&database.run(&["list", "--json", "--key-prefix", "idem:eu:"])),
        [other]
    );

    database
        .run(&["list", "--key-prefix", ""])
        .expect(0, "0 of 0 records");
    database
        .run(&["list", "300"])
        .expect(0, "failed (status 500)");
    database
        .run(&["list", "5000"])
        .expect(exit::FINDINGS, "no record's key begins with 5000");
    database
        .run(&["inspect", &expired])
        .expect(exit::FINDINGS, "no record");
    database
        .run(&["inspect", "probe"])
        .expect(exit::FINDINGS, "no record");
}

fn a_record_of_a_newer_version_stays(database: &Database) {
    let newer = Request::Fail {
        error: String::new(),
        writer: Writer {
            fingerprint_version: 99,
            ..writer()
        },
        life: LIFE,
        reason: Reason::Reset,
    };
    database
        .run(&["forget", "--yes", "--force", &database.make(6, [newer])])
        .expect(exit::REFUSED, "unreadable");
}

fn a_response_of_a_megabyte_is_shown_whole(database: &Database) {
    let large = "0123456789".repeat(100_000);
    let shown = database
        .run(&[
            "inspect",
            "--json",
            "--show-body",
            &database.completed(7, large.as_bytes()),
        ])
        .json();
    assert!(shown["response"]["body"] == large);
}

pub fn records_are_found_by_what_people_know(address: &str) {
    let database = Database::create(address);
    let store = search::Store::Database(&database);
    search::check_all(&store);

    // More than a page of records, so that only the index of the open ones is read.
    database.complete_all(1_000..3_000);
    let found = database
        .run(&["list", "--find", "ORD-1", "--object"])
        .json();
    assert_eq!(found["records"].as_array().unwrap().len(), 1);
    // The search has read only the few open records, and none of the 2,000 completed ones.
    assert!(found["scanned"].as_u64().unwrap() < 20, "{found}");
    database.run(&["list", "--find", "req-paid"]).expect(
        exit::FINDINGS,
        "not searched: completed records, which have no labels",
    );
    database
        .run(&["list", "--find", "req-paid", "--state", "completed"])
        .expect(0, "request_id=req-paid");
}

/// A change must apply only to the record as the operator saw it.
pub fn changes_are_fenced(address: &str) {
    let (database, config) = (Database::create(address), Config::payments(json!({})));
    let file = config.file();

    running_and_completed_records_are_protected(&database);

    let resolve = [
        "resolve", "--config", &file, "--status", "201", "--data", "booked", "--by", "ada",
    ];
    a_record_that_changes_during_the_prompt_is_not_resolved(&database, &resolve);
    a_resolved_record_is_closed_to_its_old_owner(&database, &resolve);
    a_batch_releases_the_short_ids_that_have_a_record(&database);
    an_operators_response_is_encrypted(&database);
}

/// Neither can be released, and only `--force` removes a running one.
fn running_and_completed_records_are_protected(database: &Database) {
    let (running, completed) = (database.in_flight(1), database.completed(2, b"paid"));
    for (name, why) in [
        (&running, "its lease holds"),
        (&completed, "it is completed"),
    ] {
        database
            .run(&["resolve", "--yes", "--release", name])
            .expect(exit::REFUSED, why);
    }
    database
        .run(&["forget", "--yes", &running])
        .expect(exit::REFUSED, "--force");
    database
        .run(&["forget", "--yes", "--force", &running])
        .expect(0, "Removed");
    assert_eq!(
        database.execute(&running, claim(2, LEASE)),
        Reply::Claimed { attempt: 1 }
    );
}

fn a_record_that_changes_during_the_prompt_is_not_resolved(database: &Database, resolve: &[&str]) {
    let renew = Request::Renew {
        writer: writer(),
        lock_ttl: LEASE,
        life: LIFE,
    };
    #[rustfmt::skip]
    let rows = [
        // The record's number, what happens to it while the command waits for "yes", and the
        // message.
        (3, renew, "its lease was renewed"),
        (4, claim(2, Duration::ZERO), "no longer the one that was shown"),
        (5, complete(b"late"), "no longer the one that was shown"),
        (6, Request::Release { owner: writer().owner }, "the record is gone"),
    ];
    for (number, meanwhile, why) in rows {
        let name = database.abandoned(number);
        let asking = Cli::new(&database.arguments(&[resolve, &[&name]].concat())).ask();
        database.execute(&name, meanwhile);
        asking.answer("yes").expect(exit::CHANGED, why);
        assert_eq!(
            database.run(&["inspect", "--json", &name]).json()["resolved"],
            Value::Null
        );
    }
}

/// A first try, with a note that is too long, is refused.
fn a_resolved_record_is_closed_to_its_old_owner(database: &Database, resolve: &[&str]) {
    let name = database.abandoned(7);
    database
        .run(&[resolve, &["--yes", "--note", &"x".repeat(70_000), &name]].concat())
        .expect(exit::USAGE, "--note");
    database
        .run(&[resolve, &["--yes", &name]].concat())
        .expect(0, "Resolved");
    assert_eq!(database.execute(&name, complete(b"late")), Reply::Stale);
    database
        .run(&["inspect", "--show-body", &name])
        .expect(0, "by ada; it was: abandoned")
        .expect(0, "booked");
}

fn a_batch_releases_the_short_ids_that_have_a_record(database: &Database) {
    let failed = [0xaaaa_aaaa << 32, 0xbbbb_bbbb << 32].map(|number| database.failed(number));
    let release = database.arguments(&["resolve", "--yes", "--release", "-"]);
    Cli::new(&release)
        .input(b"aaaaaaaa\nbbbbbbbb\ncccccccc\n")
        .run()
        .expect(exit::REFUSED, "2 of 3 records changed");
    for name in &failed {
        assert_eq!(
            database.execute(name, claim(2, LEASE)),
            Reply::Claimed { attempt: 1 }
        );
    }
}

/// The configuration encrypts with the key 2026-12, which is in the variable `KEY_a`.
fn an_operators_response_is_encrypted(database: &Database) {
    let (config, name) = (seal::protected(), database.failed(8));
    let with_keys = |arguments: &[&str]| {
        Cli::new(&database.arguments(&[arguments, &["--config", &config.file(), &name]].concat()))
            .envs(["KEY_a", "KEY_b"].map(|name| (name, seal::key(name).unwrap())))
            .run()
    };
    with_keys(&["resolve", "--yes", "--status", "201", "--data", "card 4111"])
        .expect(0, "Resolved");
    let sealed = database
        .run(&["inspect", "--show-body", &name])
        .expect(0, "201, encrypted with the key 2026-12");
    assert!(!sealed.out.contains("card 4111"));
    with_keys(&["inspect", "--reveal", "--show-body"]).expect(0, "card 4111");
}

/// It has more records than a page, so the open ones come from their index.
pub async fn the_console_serves_many_records(address: &str, kind: &str) {
    let config = Config::payments(json!({}));
    let operator = OnCall::from_command(command(&[
        "console",
        "--store",
        address,
        "--config",
        &config.file(),
    ]))
    .await;
    // The console starts before the database is a store, and needs no restart afterwards.
    operator
        .overview()
        .await
        .expect(503, &format!("{kind} is not available"));

    let address = address.to_owned();
    // The driver of PostgreSQL has a runtime of its own.
    let (database, [failed, abandoned, running]) = std::thread::spawn(move || {
        let database = Database::create(&address);
        database.complete_all(10..4_510);
        let open = [
            database.failed(0xeb19_260d << 32),
            database.abandoned(1),
            database.in_flight(2),
        ];
        (database, open)
    })
    .join()
    .unwrap();

    // A summary reads all 4,500 + 3 records, and a list of failed ones only the three open ones.
    database
        .run(&["list", "--summary"])
        .expect(0, "4503 of 4503 records");
    let listed = database
        .run(&["list", "--json", "--state", "failed"])
        .expect(0, "1 of 3 records that are not completed");
    assert_eq!(keys(&listed), [&*failed]);

    let page = operator
        .overview()
        .await
        .expect(200, "1 failed 1 abandoned 1 running 4,500 completed");
    assert_eq!(
        (page.records("unknown").len(), page.records("running")),
        (2, vec![running])
    );
    assert_eq!(operator.find("key=eb19260d").await, failed);
    // The three open records have this request ID.
    assert_eq!(operator.search("req-7").await.records("matches").len(), 3);

    the_console_changes_records_and_audits_that(&operator, &database, &failed, &abandoned).await;
}

async fn the_console_changes_records_and_audits_that(
    operator: &OnCall,
    database: &Database,
    failed: &str,
    abandoned: &str,
) {
    // The second change submits a preview from before the first. No page speaks of Redis.
    let stale = operator.preview(failed, &RELEASE).await;
    let completed = name(&claim_ref(10, 1));
    #[rustfmt::skip]
    let pages = [
        operator.change(failed, &RESOLVE).await.expect(200, "Resolved"),
        operator.submit(&stale).await.expect(409, "changed meanwhile"),
        operator.change(abandoned, &RELEASE).await.expect(200, "Released"),
        operator.change(&completed, &FORGET).await.expect(200, "Removed"),
        operator.search("record=ffff").await.expect(200, "No record matches"),
    ];

    assert!(pages.iter().all(|page| !page.html.contains("Redis")));
    assert_eq!(
        operator.audited("done"),
        ["resolved", "released", "forgotten"]
    );
    assert_eq!(
        operator.audited("redis_key"),
        [failed, abandoned, &completed]
    );

    database
        .run(&["inspect", "--show-body", failed])
        .expect(0, "pay-7");
    database
        .run(&["inspect", abandoned])
        .expect(exit::FINDINGS, "no record");
}

/// Under `run`, a payment fails and is resolved: once with the command, and once in the console.
pub async fn failed_payments_are_resolved_and_replayed(address: &str) {
    // The command stores the same body as the console's form does.
    let (_, body_of_form) = RESOLVE[3];
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    service.respond("/pay", testkit::Reply::status(500));
    let config = json!({
        "run": { "store": address },
        "rules": [{ "name": "pay", "scope": [{ "header": "x-account-id" }], "execution": "detached",
            "labels": ["key", "caller", { "name": "order", "from": { "header": "x-order" } }] }],
    });
    let file = scratch.put("idempotency.yaml", &config.to_string());
    let folder = std::path::Path::new(&file).parent().unwrap();
    let running = Running::start(&url(&service), &["--config", &file, "--console", "--json"]).await;
    let operator =
        Operator::sign_in(running.events("listening")[0]["console"].as_str().unwrap()).await;

    for in_console in [false, true] {
        let (key, payment) = new_payment("/pay");
        let order = format!("ORD-{in_console}");
        let payment = payment.header("x-order", &order);
        assert_eq!(running.ask(&payment).await.status, 500);
        let refused = running.ask(&payment).await;
        assert_eq!(refused.kind(), refusal(424, "failed"));

        // The record is found by the pasted refusal, its state, its order and its request ID.
        let record = operator.find(&refused.text()).await;
        assert_eq!(
            keys(&run_in(folder, &["list", "--state", "failed", "--json"])),
            [&*record]
        );
        let shown = run_in(folder, &["inspect", "--find", &order, "--json"]).json();
        assert_eq!(
            (&shown["redis_key"], &shown["status"]),
            (&json!(record), &json!(500))
        );
        assert_eq!(
            shown["labels"],
            json!({ "key": key, "caller": "alice", "order": order })
        );
        let problem: Value = serde_json::from_str(&refused.text()).unwrap();
        let request_id = problem["request_id"].as_str().unwrap();
        assert_eq!(
            keys(&run_in(folder, &["list", "--find", request_id, "--json"])),
            [&*record]
        );

        if in_console {
            operator.change(&record, &RESOLVE).await.expect(200, "Done");
            assert_eq!(running.events("audit")[0]["redis_key"], record);
        } else {
            run_in(
                folder,
                &[
                    "resolve",
                    &record["idem:".len()..][..8],
                    "--yes",
                    "--status",
                    "201",
                    "--data",
                    body_of_form,
                ],
            )
            .expect(0, "Resolved");
        }

        let retry = running.ask(&payment).await;
        assert_eq!((retry.status, retry.text().as_str()), (201, body_of_form));
        assert_eq!(service.executions_of(&key), 1);

        // The completed record has no labels, but its key and its caller still lead to it.
        let completed = run_in(
            folder,
            &["inspect", "--find", &key, "--find", "alice", "--json"],
        )
        .json();
        assert_eq!(
            (&completed["redis_key"], &completed["labels"]),
            (&json!(record), &json!({}))
        );
    }
}
