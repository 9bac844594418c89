//! The ways in which the record commands reach Redis: with a password, TLS, Sentinels or a cluster,
//! and what they say if it doesn't answer.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::cli::{Cli, Config, run};
use testkit::exit;
use testkit::redis_cluster::three_primaries;

use testkit::record::{FORMATS, LEASE, claim_for, claim_ref, failure, name};
use testkit::redis::{PRIMARY, Sentinel};
use testkit::{Port, RedisServer, Tls};

/// The last hash slots of the first and of the second node of `three_primaries`.
const LAST_SLOT_OF_FIRST: u16 = 5460;
const LAST_SLOT_OF_SECOND: u16 = 10922;

#[test]
fn a_redis_that_is_gone_or_silent_is_no_answer() {
    let mut redis = RedisServer::start();
    let key = redis.failed(1);
    let url = redis.url();

    redis.pause();
    let began = Instant::now();
    let commands: [&[&str]; 3] = [
        &["list"],
        &["inspect", "--redis-key", &key],
        &["forget", "--yes", "--redis-key", &key],
    ];
    for arguments in commands {
        let arguments = [arguments, &["--redis", &url, "--timeout", "200ms"]].concat();
        run(&arguments).expect(exit::UNREACHABLE, "no answer within 200ms");
    }
    // The three timeouts take 600 ms. The rest of the limit is room for a slow machine.
    assert!(
        began.elapsed() < Duration::from_secs(20),
        "{:?}",
        began.elapsed()
    );

    redis.kill();
    for arguments in commands {
        let arguments = [arguments, &["--redis", &url]].concat();
        run(&arguments).expect(
            exit::UNREACHABLE,
            &format!(
                "Redis at {}: nothing accepts connections there",
                redis.addr()
            ),
        );
    }
}

/// Redis dies while the command waits at its prompt, so it can't know whether the change was made.
#[test]
fn redis_killed_before_the_write_is_no_success() {
    let mut redis = RedisServer::start();
    let key = redis.failed(1);
    let asking = Cli::new(&["forget", "--redis", &redis.url(), "--redis-key", &key]).ask();
    redis.kill();
    asking
        .answer("yes")
        .expect(exit::UNREACHABLE, "inspect the record again");
}

#[test]
fn a_password_comes_from_the_environment_or_a_file_and_is_never_printed() {
    let redis = RedisServer::start_with(&["--requirepass", "s3cret"]);
    let url = redis.url();
    let config = Config::payments(json!({}));

    let list_with_variable = |password: Option<&str>, more: &[&str]| {
        let arguments = [&["list", "--redis", &url], more].concat();
        let ended = Cli::new(&arguments)
            .with(|command| {
                if let Some(password) = password {
                    command.env("REDIS_PASSWORD", password);
                }
            })
            .run();
        assert!(!format!("{ended:?}").contains("s3cret"), "{ended:?}");
        ended
    };

    list_with_variable(None, &[]).expect(exit::UNREACHABLE, "REDIS_PASSWORD");
    list_with_variable(Some("wrong"), &[]).expect(exit::UNREACHABLE, "check --redis-user");
    list_with_variable(Some("s3cret"), &[]).expect(0, "0 of 0");

    // The file wins over the variable.
    let file = config.put("password", b"s3cret\n");
    list_with_variable(Some("wrong"), &["--redis-password-file", &file]).expect(0, "0 of 0");

    assert_a_password_in_a_url_is_never_printed(&redis);
}

/// A password in the URL works with a warning, and no error repeats a wrong URL.
fn assert_a_password_in_a_url_is_never_printed(redis: &RedisServer) {
    let shown = run(&[
        "list",
        "--redis",
        &format!("redis://:s3cret@{}", redis.addr()),
    ]);
    assert!(!shown.err.contains("s3cret"));
    shown.expect(0, "every user can read");

    for url in ["s3cret", "http://a:s3cret@b", "redis://:s3cret@127.0.0.1:x"] {
        let ended = run(&["list", "--redis", url]).expect(exit::USAGE, "--redis");
        assert!(!ended.err.contains("s3cret"), "{ended:?}");
    }
}

#[test]
fn tls_trusts_the_given_authority_alone() {
    // Each certificate is its own authority. Ours serves for the server and for the client.
    let (ours, stranger) = (Tls::new("IP:127.0.0.1"), Tls::new("IP:127.0.0.1"));
    let redis =
        RedisServer::start_with(&[&ours.arguments()[..], &["--tls-auth-clients", "yes"]].concat());
    let record = redis.failed(1);
    let (url, certificate, key) = (
        format!("rediss://{}", ours.addr()),
        ours.certificate(),
        ours.key(),
    );
    let client_certificate = [
        "--redis-client-cert",
        &certificate,
        "--redis-client-key",
        &key,
    ];
    let inspect = [
        "inspect",
        "--redis",
        &url,
        "--redis-key",
        &record,
        "--redis-ca",
    ];

    // The right authority works, together with the client's certificate.
    run(&[&inspect[..], &[&certificate], &client_certificate[..]].concat())
        .expect(0, "failed (status 500)");
    // A stranger's authority is not trusted.
    run(&[
        &inspect[..],
        &[&stranger.certificate()],
        &client_certificate[..],
    ]
    .concat())
    .expect(exit::UNREACHABLE, "--redis-ca");
    // Redis refuses a client without a certificate.
    run(&[&inspect[..], &[&certificate]].concat()).expect(exit::UNREACHABLE, "--redis-client-cert");
    run(&["list", "--redis", &url, "--redis-ca", &certificate])
        .expect(exit::UNREACHABLE, "--redis-client-cert");

    // TLS to a plain port, a CA without TLS, and a CA's file that is missing.
    let plain = format!("rediss://{}", redis.addr());
    run(&["list", "--redis", &plain, "--timeout", "500ms"])
        .expect(exit::UNREACHABLE, "does not speak TLS");
    run(&["list", "--redis", &redis.url(), "--redis-ca", &certificate])
        .expect(exit::USAGE, "rediss://");
    run(&[&inspect[..], &["none.crt"]].concat()).expect(exit::USAGE, "none.crt");
}

#[tokio::test(flavor = "multi_thread")]
async fn sentinels_lead_to_the_primary_while_one_of_them_is_down() {
    let redis = testkit::Redis::start().await;
    let (sentinel, nobody) = (Sentinel::watching(&redis).await, Port::new());
    let key = redis.blocking().failed(1);
    let [down, up] = [nobody.addr(), sentinel.addr()].map(|addr| format!("redis://{addr}"));

    run(&[
        "list",
        "--sentinel",
        PRIMARY,
        "--redis",
        &down,
        "--redis",
        &up,
    ])
    .expect(0, "1 of 1");

    assert_each_mistake_with_sentinels_is_named(&up, &down, &nobody, &redis);

    // A change goes through the Sentinels too, here with the URLs in a variable.
    Cli::new(&[
        "forget",
        "--yes",
        "--sentinel",
        PRIMARY,
        "--redis-key",
        &key,
    ])
    .env("IDEMPOTENCY_REDIS_URL", format!("{down},{up}"))
    .run()
    .expect(0, "Removed");
    assert_eq!(redis.ask(&["EXISTS", &key]).await, "0");
}

/// `up` is the URL of a Sentinel, and `down` the URL of `nobody`, where nothing listens.
fn assert_each_mistake_with_sentinels_is_named(
    up: &str,
    down: &str,
    nobody: &Port,
    redis: &testkit::Redis,
) {
    // The Sentinel knows no primary of this name.
    run(&["list", "--sentinel", "other", "--redis", up])
        .expect(exit::UNREACHABLE, "No such master");

    // No Sentinel is up.
    run(&["list", "--sentinel", PRIMARY, "--redis", down])
        .expect(exit::UNREACHABLE, "nothing accepts connections there");

    // Sentinels go neither with a cluster nor with a mix of plain and TLS URLs.
    run(&["list", "--sentinel", PRIMARY, "--redis", up, "--cluster"])
        .expect(exit::USAGE, "--cluster");
    run(&[
        "list",
        "--sentinel",
        PRIMARY,
        "--redis",
        &format!("{up},rediss://{}", nobody.addr()),
    ])
    .expect(exit::USAGE, "rediss://");

    // `--sentinel` is missing.
    run(&[
        "list",
        "--redis",
        &format!("{down},redis://{}", redis.addr()),
    ])
    .expect(exit::UNREACHABLE, "several URLs without --sentinel");
}

/// Stores sixty failed records in alternating formats, each on the node that has its hash slot.
/// Returns the key of each, with the index of its node.
fn fail_sixty_records(nodes: &mut [RedisServer]) -> Vec<(String, usize)> {
    let mut made = Vec::new();
    for number in 0..60 {
        let claim_ref = claim_ref(number, 1);
        let slot: u16 = nodes[0]
            .command(&["CLUSTER", "KEYSLOT", &name(&claim_ref)])
            .parse()
            .unwrap();
        let at = usize::from(slot > LAST_SLOT_OF_FIRST) + usize::from(slot > LAST_SLOT_OF_SECOND);
        let node = &mut nodes[at];
        node.format = FORMATS[number as usize % 2];
        node.claim(&claim_for(&claim_ref, LEASE)).unwrap();
        assert!(node.write(&claim_ref, failure()).is_ok());
        made.push((name(&claim_ref), at));
    }
    made
}

#[test]
fn every_primary_of_a_cluster_is_scanned_and_each_record_reached() {
    const RELEASED: usize = 12;

    let mut nodes = three_primaries();
    let made = fail_sixty_records(&mut nodes);
    let made: Vec<_> = made
        .into_iter()
        .map(|(key, at)| (key, &nodes[at]))
        .collect();
    assert!(
        nodes
            .iter()
            .all(|node| made.iter().any(|(_, at)| at.addr() == node.addr())),
        "each node must have at least one record"
    );

    // The command gets the address of one node, and finds the records of all.
    let url = nodes[1].url();
    let list = || {
        run(&["list", "--json", "--cluster", "--redis", &url])
            .expect(0, "")
            .lines()
    };
    let found = list();
    let found: Vec<&Value> = found.iter().map(|record| &record["redis_key"]).collect();
    assert!(
        found.len() == made.len() && made.iter().all(|(key, _)| found.contains(&&json!(key))),
        "{found:?}"
    );

    for (key, node) in made.iter().take(RELEASED) {
        run(&["inspect", "--cluster", "--redis", &url, "--redis-key", key]).expect(0, "failed");
        run(&[
            "resolve",
            "--release",
            "--yes",
            "--cluster",
            "--redis",
            &url,
            "--redis-key",
            key,
        ])
        .expect(0, "Released");
        assert_eq!(node.command(&["EXISTS", key]), "0");
    }
    assert_eq!(list().len(), made.len() - RELEASED);

    assert_one_of_several_urls_is_enough(&url);

    // Without `--cluster`, the command refuses to take one node for the whole store.
    run(&["list", "--redis", &url]).expect(exit::USAGE, "--cluster");
    let (elsewhere, _) = made
        .iter()
        .skip(RELEASED)
        .find(|(_, node)| node.addr() != nodes[1].addr())
        .unwrap();
    run(&["inspect", "--redis", &url, "--redis-key", elsewhere])
        .expect(exit::UNREACHABLE, "--cluster");

    assert_misuse_of_the_cluster_flag_is_named(&url);
}

/// Several URLs mean a cluster. Of its 60 records, 12 have been released.
fn assert_one_of_several_urls_is_enough(url: &str) {
    let nobody = Port::new();
    run(&[
        "list",
        "--redis",
        &format!("redis://{},{url}", nobody.addr()),
    ])
    .expect(0, "48 of 48");
}

/// A cluster has only database 0, and a single Redis is no cluster.
fn assert_misuse_of_the_cluster_flag_is_named(url: &str) {
    run(&["list", "--cluster", "--redis", &format!("{url}/1")]).expect(exit::USAGE, "database");
    let alone = RedisServer::start();
    run(&["list", "--cluster", "--redis", &alone.url()])
        .expect(exit::UNREACHABLE, "cluster support disabled");
}

#[test]
fn a_cluster_with_a_primary_that_is_gone_is_no_list() {
    let mut nodes = three_primaries();
    let slot = |number: u64| -> u16 {
        nodes[0]
            .command(&["CLUSTER", "KEYSLOT", &name(&claim_ref(number, 1))])
            .parse()
            .unwrap()
    };
    // One record on the first node, and one on the third, which is killed.
    let (here, gone) = (
        (0..).find(|number| slot(*number) <= LAST_SLOT_OF_FIRST),
        (0..).find(|number| slot(*number) > LAST_SLOT_OF_SECOND),
    );
    let (here, gone) = (
        nodes[0].failed(here.unwrap()),
        nodes[2].failed(gone.unwrap()),
    );

    nodes[2].kill();
    let inspect = |key: &str| {
        run(&[
            "inspect",
            "--cluster",
            "--redis",
            &nodes[0].url(),
            "--redis-key",
            key,
        ])
    };

    inspect(&here).expect(0, "failed");
    inspect(&gone).expect(exit::UNREACHABLE, "Redis at");
    run(&["list", "--cluster", "--redis", &nodes[0].url()]).expect(exit::UNREACHABLE, "Redis at");
}

#[test]
fn every_subcommand_reads_an_address_and_a_password_file_alike() {
    let (redis, config) = (
        RedisServer::start_with(&["--requirepass", "sesame"]),
        Config::payments(json!({})),
    );
    let (address, file) = (
        redis.addr().to_string(),
        // As an editor on Windows writes it: with a byte order mark and CRLF.
        config.put("password", "\u{feff}sesame\r\n".as_bytes()),
    );

    for address in [
        address.clone(),
        format!("redis://{address}/0"),
        format!("valkey://{address}"),
    ] {
        let options = ["--redis", &address, "--redis-password-file", &file];
        run(&[&["list"], &options[..]].concat()).expect(0, "");

        // `run` logs in before it looks for Envoy, so this error shows that the login has worked.
        let start = [
            "run",
            "--upstream",
            "127.0.0.1:1",
            "--listen",
            "0",
            "--scope",
            "shared",
        ];
        Cli::new(&[&start[..], &options].concat())
            .env("ENVOY_PATH", "/nowhere/envoy")
            .run()
            .expect(exit::USAGE, "ENVOY_PATH is /nowhere/envoy");
    }
}

fn connections_received(redis: &RedisServer) -> u64 {
    let stats = String::from_utf8(redis.call(b"INFO stats\r\n")).unwrap();
    let count = stats
        .lines()
        .find_map(|line| line.strip_prefix("total_connections_received:"));
    count.unwrap().parse().unwrap()
}

#[test]
fn a_batch_of_record_ids_does_not_connect_once_per_id() {
    let redis = RedisServer::start();
    // None of these fifty records exists.
    let names: Vec<String> = (0..50).map(|number| format!("{number:064x}")).collect();
    let before = connections_received(&redis);

    let forget = ["forget", "-", "--yes", "--redis", &redis.url()];
    Cli::new(&forget)
        .input(names.join("\n").as_bytes())
        .run()
        .expect(exit::REFUSED, "no record");

    // A few connections are needed in any case. One for each name would make fifty.
    assert!(connections_received(&redis) - before < 10);
}
