//! In a large Redis, the console and `list` read only the records that they need, and count all.

use serde_json::Value;
use testkit::cli::on_call::OnCall;
use testkit::cli::run;
use testkit::{RedisServer, eventually};

use super::batch::preview_all;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PAYMENTS: usize = 4_000;
/// Enough for each kind of record to occur after the scan's first step, which reads every record.
const RARE: usize = 20;
/// The payments, and seven rare kinds.
const ALL: usize = PAYMENTS + 7 * RARE;

/// Copies a record until there are `count`.
fn multiply(redis: &RedisServer, key: &str, count: usize) {
    let copy = "local dump = redis.call('DUMP', KEYS[1])
    for n = 2, tonumber(ARGV[1]) do
        redis.call('RESTORE', string.sub(KEYS[1], 1, -41) .. redis.sha1hex(KEYS[1] .. n), 0, dump)
    end";
    redis.command(&["EVAL", copy, "1", key, &count.to_string()]);
}

fn fill(redis: &RedisServer) {
    multiply(redis, &redis.completed(1, b"paid"), PAYMENTS);
    multiply(redis, &redis.failed(2), RARE);
    multiply(redis, &redis.abandoned(3), RARE);

    let long_rule = "r".repeat(400);
    let kinds: [&[(&str, &str)]; 5] = [
        &[("rule", "refunds"), ("created", "1000000")],
        &[("request", "Req-7"), ("trace", TRACE)],
        &[("trace", "shadow mode ")],
        &[("fingerprint_version", "9")],
        &[("rule", &long_rule), ("request", "req-8")],
    ];
    for (number, fields) in (4..).zip(kinds) {
        let key = redis.completed(number, b"paid");
        redis.set_fields(&key, fields);
        multiply(redis, &key, RARE);
    }
}

/// How often Redis has run a command since the previous call.
fn take_calls(redis: &RedisServer, command: &str) -> usize {
    let stats = redis.command(&["INFO", "commandstats"]);
    redis.command(&["CONFIG", "RESETSTAT"]);

    let Some((_, rest)) = stats.split_once(&format!("cmdstat_{command}:calls=")) else {
        return 0;
    };
    rest.split(',').next().unwrap().parse().unwrap()
}

/// Each read of a whole record has a PTTL. The first step may try 500 keys in both forms.
fn assert_few_were_read(redis: &RedisServer, what: &str) {
    let reads = take_calls(redis, "pttl");
    assert!((1..1_500).contains(&reads), "{what}: {reads}");
}

#[test]
fn list_reads_few_completed_records_and_misses_none_that_matches() {
    for redis in RedisServer::in_each_format() {
        fill(&redis);
        let url = redis.url();
        let list = |more: &[&str]| run(&[&["list", "--redis", &url], more].concat());
        take_calls(&redis, "pttl");

        for (options, matches) in [
            (["--state", "failed,abandoned"], 2 * RARE),
            (["--state", "shadow"], RARE),
            (["--rule", "refunds"], RARE),
            (["--older-than", "24h"], RARE),
            (["--find", "Req-7"], RARE),
            (["--find", "request_id=req-8"], RARE),
            (["--find", TRACE], RARE),
        ] {
            let listed = list(&[&options[..], &["--object"]].concat()).json();
            let records = listed["records"].as_array().unwrap();
            assert_eq!(records.len(), matches, "{options:?}");
            assert_eq!(listed["scanned"], ALL, "{options:?}");
            assert_eq!(listed["unreadable"], RARE, "{options:?}");
            assert_few_were_read(&redis, &options.join(" "));
        }

        let groups = list(&["--summary", "--json"]).lines();
        assert_few_were_read(&redis, "--summary");
        let count = |group: &Value| group["count"].as_u64().unwrap() as usize;
        assert_eq!(groups.iter().map(count).sum::<usize>(), ALL);
        let refunds = groups.iter().find(|group| group["rule"] == "refunds");
        assert_eq!(refunds.map(count), Some(RARE));

        let all = list(&["--json"]).lines();
        assert_eq!(all.len(), ALL);
        let limited = list(&["--json", "--limit", "30"]).expect(0, &format!("{} more", ALL - 30));
        let key = |record: &Value| record["redis_key"].to_string();
        assert!(
            limited
                .lines()
                .iter()
                .map(key)
                .eq(all[..30].iter().map(key))
        );
    }
}

#[tokio::test]
async fn the_console_reads_few_completed_records_and_counts_all() {
    for redis in RedisServer::in_each_format() {
        fill(&redis);
        let operator = OnCall::start(&redis.url(), &[]).await;
        take_calls(&redis, "pttl");

        let totals = operator.overview().await.part("survey");
        let expected = "20 failed 20 abandoned 0 running 4,060 completed 20 unreadable 20 shadow";
        assert!(totals.contains(expected), "{totals}");
        assert_few_were_read(&redis, "the overview");

        for (query, matches) in [("q=req-7", RARE), ("state=unknown", 2 * RARE)] {
            let page = operator.filled_in(&format!("/search?{query}")).await;
            assert_eq!(page.records("matches").len(), matches, "{query}");
            assert_few_were_read(&redis, query);
        }
    }
}

#[tokio::test]
async fn later_pages_of_blocked_payments_need_no_further_scan() {
    const OLDEST_FIRST: &str = "/search?state=unknown&order=oldest";
    let redis = RedisServer::start();
    // The console paces its scan, which therefore takes more than a second.
    multiply(&redis, &redis.completed(1, b"paid"), 12_000);
    multiply(&redis, &redis.failed(2), 2_100);
    let operator = OnCall::start(&redis.url(), &[]).await;
    let next_page = |html: &str| {
        let (_, rest) = html.split_once(r#"id="next-page" href=""#).unwrap();
        let address = rest.split('"').next().unwrap();
        address.replace("&#38;", "&").replace("&amp;", "&")
    };

    let first = operator.filled_in(OLDEST_FIRST).await;
    let mut listed = first.records("matches");
    // Another operator releases a record of the second page. All have the same age.
    let mut expected: Vec<String> = run(&[
        "list",
        "--redis",
        &redis.url(),
        "--state",
        "failed",
        "--json",
    ])
    .lines()
    .iter()
    .map(|record| record["redis_key"].as_str().unwrap().to_owned())
    .collect();
    redis.command(&["DEL", &expected.remove(1_500)]);
    take_calls(&redis, "scan");

    let second = operator.filled_in(&next_page(&first.html)).await;
    let third = operator.filled_in(&next_page(&second.html)).await;
    listed.extend(second.records("matches"));
    listed.extend(third.records("matches"));
    assert!(listed == expected, "{} records", listed.len());
    third.expect(200, "This page has 2,001 to 2,099.");
    assert_eq!(take_calls(&redis, "scan"), 0);

    // The console releases the whole first page, which the next records then fill.
    let release = preview_all(&operator, &first).await;
    operator.submit(&release).await.expect(200, "Released");
    let refilled = operator.filled_in(OLDEST_FIRST).await;
    assert!(refilled.records("matches") == expected[1_000..2_000]);
    assert_eq!(take_calls(&redis, "scan"), 0);

    // A reload scans again, and so finds what has failed meanwhile. On a busy machine, filling the
    // page takes so long that the console reuses it for a moment.
    redis.failed(3);
    eventually("a reload finds the new failure", async || {
        let reloaded = operator.filled_in(OLDEST_FIRST).await;
        reloaded.text().contains("1,100 records")
    })
    .await;
}
