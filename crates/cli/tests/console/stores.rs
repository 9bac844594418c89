//! The console with a Redis that is down, loses a reply or denies a change, and with a cluster.

use serde_json::json;
use testkit::cli::Config;
use testkit::cli::on_call::{FORGET, OnCall, RELEASE, RESOLVE, console};
use testkit::record::{FORMATS, claim_ref, name};
use testkit::redis_cluster::three_primaries;
use testkit::{PATIENCE, Protocol, Redis, RedisServer, eventually, poll_until, send_once};

const DOWN: &str = "Redis is not available";

/// Adds these rights to the Redis user "operator", and creates the user if necessary.
fn grant(redis: &RedisServer, rights: &str) {
    let mut command = vec!["ACL", "SETUSER", "operator"];
    command.extend(rights.split(' '));
    redis.command(&command);
}

#[tokio::test]
async fn a_redis_that_is_down_gives_a_page_that_says_so_until_it_is_back() {
    let mut redis = Redis::start().await;
    let (url, key) = (redis.blocking().url(), redis.blocking().failed(1));
    let operator = OnCall::start(&url, &[]).await;
    let release = operator.preview(&key, &RELEASE).await;
    assert_eq!(operator.overview().await.records("unknown"), [&*key]);

    redis.pause();
    assert_pages_time_out(&url, &key).await;

    // Redis is gone. No page may look like an empty store.
    redis.kill();
    let started_meanwhile = OnCall::start(&url, &[]).await;
    for page in [
        operator.overview().await,
        started_meanwhile.overview().await,
        operator.search("0000").await,
        operator.record(&key).await,
        operator.submit(&release).await,
    ] {
        let text = page
            .expect(503, DOWN)
            .expect(503, "nothing accepts connections there")
            .text();
        assert!(
            !text.contains("No record") && !text.contains("0 failed"),
            "{text}"
        );
    }
    assert!(operator.audited("done").is_empty());

    // Redis restarts without its data, so the test stores the record again. The lists show it
    // again, and the form from before the outage still works.
    redis.restart().await;
    redis.blocking().failed(1);
    for (path, list) in [("/?", "unknown"), ("/search?q=0000&", "matches")] {
        operator.get(path).await.expect(200, "");
        assert_eq!(
            operator
                .filled_in(&format!("{path}poll"))
                .await
                .records(list),
            [&*key]
        );
    }
    operator.submit(&release).await.expect(200, "Released");
}

async fn assert_pages_time_out(url: &str, key: &str) {
    let hasty = OnCall::start(url, &["--timeout", "100ms"]).await;
    for page in [hasty.overview().await, hasty.record(key).await] {
        page.expect(503, "no answer within 100ms");
    }
}

#[tokio::test]
async fn a_change_in_progress_is_audited_even_if_interrupted() {
    let redis = RedisServer::start();
    let (key, mut operator) = (
        redis.failed(1),
        OnCall::start(&redis.url(), &["--timeout", "60s"]).await,
    );
    let form = operator.preview(&key, &RELEASE).await;
    let release = operator.submission(&form);
    let is_script_blocked = || {
        redis
            .command(&["INFO", "clients"])
            .contains("blocked_clients:1")
    };

    // Redis holds the release, and then cuts the connection: the audit line says "not confirmed".
    redis.command(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    let (page, ()) = tokio::join!(operator.submit(&form), async {
        eventually("the script waits", async || is_script_blocked()).await;
        redis.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    });
    let text = page.expect(503, "424 failed").text();
    assert_eq!(text.matches("the change may have been made").count(), 1);
    assert_eq!(operator.audited("confirmed"), [false]);

    // The console gets SIGTERM during a second release. It waits for Redis, and writes the line.
    let addr = operator.console.addr();
    let (page, ()) = tokio::join!(send_once(addr, Protocol::Http1, &release), async {
        eventually("the script waits", async || is_script_blocked()).await;
        operator.console.process.terminate();
    });
    assert!(page.is_err(), "{page:?}");
    redis.command(&["CLIENT", "UNPAUSE"]);
    let status = poll_until(PATIENCE, "the console ends", async || {
        operator.console.process.exited()
    })
    .await;
    // The console has ended well, and the release has removed the record.
    assert_eq!(
        (status.code(), redis.record(&key)),
        (Some(0), String::new())
    );
    assert_eq!(operator.audited("confirmed"), [false, true]);
}

/// The steps share one Redis, whose user gets more rights in each.
#[tokio::test]
async fn a_read_only_user_sees_everything_and_a_denied_change_is_not_audited() {
    for redis in RedisServer::in_each_format() {
        let config = Config::payments(json!({}));

        let (failed, completed) = (redis.failed(1), redis.completed(2, b"paid"));
        let before = [&failed, &completed].map(|key| redis.record(key));
        let mut command = console(
            &redis.url(),
            &["--redis-user", "operator", "--config", &config.file()],
        );
        command.env("REDIS_PASSWORD", "s3cret");

        let operator = OnCall::from_command(command).await;

        assert_an_unknown_user_is_refused(&operator).await;
        assert_rights_to_read_show_all_pages(&redis, &operator, &completed).await;
        assert_changes_are_denied(&redis, &operator, &failed, &completed).await;
        assert_eq!([&failed, &completed].map(|key| redis.record(key)), before);
        assert!(operator.audited("done").is_empty());

        assert_a_half_made_change_is_reported(&redis, &operator, &failed).await;
        // With all rights, a change is confirmed. The half-made one before it was not.
        grant(&redis, "+del +pexpire");
        operator
            .change(&completed, &FORGET)
            .await
            .expect(200, "Removed");
        assert_eq!(operator.audited("confirmed"), [false, true]);
    }
}

async fn assert_an_unknown_user_is_refused(operator: &OnCall) {
    // The user doesn't exist yet.
    assert!(
        !operator
            .overview()
            .await
            .expect(503, "password is refused")
            .html
            .contains("s3cret")
    );
}

async fn assert_rights_to_read_show_all_pages(
    redis: &RedisServer,
    operator: &OnCall,
    completed: &str,
) {
    grant(
        redis,
        "on >s3cret ~idem:* +hmget +hexists +pttl +time +scan +dbsize +getrange",
    );
    operator
        .overview()
        .await
        .expect(200, "1 failed 0 abandoned 0 running 1 completed");
    assert_eq!(operator.search("0000").await.records("matches").len(), 2);
    operator.record(completed).await.expect(200, "paid");
}

/// Each round adds rights, but the user still lacks one that a change needs.
async fn assert_changes_are_denied(
    redis: &RedisServer,
    operator: &OnCall,
    failed: &str,
    completed: &str,
) {
    for rights in ["-eval", "+eval", "+exists +strlen"] {
        grant(redis, rights);
        for (key, fields) in [
            (failed, &RESOLVE[..]),
            (failed, &RELEASE),
            (completed, &FORGET),
        ] {
            operator
                .change(key, fields)
                .await
                .expect(403, "Nothing was changed");
        }
    }
}

/// With these rights the script stores the response, but may not set the expiry.
async fn assert_a_half_made_change_is_reported(
    redis: &RedisServer,
    operator: &OnCall,
    failed: &str,
) {
    grant(redis, "+hset +hdel +set");
    let page = operator.change(failed, &RESOLVE).await;
    page.expect(503, "the change may have been made")
        .expect(503, "Resolved by ann");
}

#[tokio::test]
async fn each_primary_of_a_cluster_is_counted_searched_and_changed() {
    let (mut nodes, config) = (three_primaries(), Config::payments(json!({})));
    // Each node gets the records of its slots, in both formats, with the request IDs req-1, req-2
    // and so on.
    let mut keys: [Vec<String>; 3] = Default::default();
    for number in 0..30 {
        let slot = testkit::redis_cluster::slot_of(name(&claim_ref(number, 1)).as_bytes());
        // Each node has a third of the 16384 slots: up to 5460, up to 10922, and the rest.
        let at = usize::from(slot > 5460) + usize::from(slot > 10922);
        nodes[at].format = FORMATS[keys[at].len() % 2];
        keys[at].push(nodes[at].failed(number));
        nodes[at].set_fields(
            keys[at].last().unwrap(),
            &[("request", &format!("req-{}", keys[at].len()))],
        );
    }

    let url = nodes[0].url();
    let operator = OnCall::start(&url, &["--cluster", "--config", &config.file()]).await;
    assert_eq!(
        operator
            .overview()
            .await
            .expect(200, "30 failed")
            .records("unknown")
            .len(),
        30
    );
    // Each of the three nodes has one "req-2".
    assert_eq!(operator.search("req-2").await.records("matches").len(), 3);

    assert_records_change_on_each_node(&operator, &nodes, &keys).await;
    assert_a_console_without_the_flag_shows_nothing(&url, &keys[1][0]).await;

    // With one node down, each page that needs it fails. A record on another node still shows.
    nodes[2].kill();
    for page in [
        operator.overview().await,
        operator.search("req-2").await,
        operator.record(&keys[2][0]).await,
    ] {
        page.expect(503, DOWN);
    }
    operator
        .record(&keys[1][0])
        .await
        .expect(200, "Resolved by ann");
}

/// Without `--cluster`, a console would see the records of only one node.
async fn assert_a_console_without_the_flag_shows_nothing(url: &str, key: &str) {
    let unaware = OnCall::start(url, &[]).await;
    for page in [unaware.overview().await, unaware.record(key).await] {
        page.expect(503, "use --cluster");
    }
}

/// On each of three nodes, two records are resolved and one is released: 30 - 9 stay failed.
async fn assert_records_change_on_each_node(
    operator: &OnCall,
    nodes: &[RedisServer],
    keys: &[Vec<String>],
) {
    for (node, keys) in nodes.iter().zip(keys) {
        for key in &keys[..2] {
            operator.change(key, &RESOLVE).await.expect(200, "Resolved");
            assert_eq!(node.field(key, "resolved_by"), "ann");
        }
        operator
            .change(&keys[2], &RELEASE)
            .await
            .expect(200, "Released");
    }
    operator
        .overview()
        .await
        .expect(200, "21 failed 0 abandoned 0 running 6 completed");
}
