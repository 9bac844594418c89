//! When a mistake keeps `run` from starting, it prints one sentence that says what to do.
//!
//! `run` looks for Envoy after all its other checks. So where a test has no Envoy, the advice on
//! `ENVOY_PATH` shows that those have passed. `sesame` is the secret that no message may repeat.

use std::net::TcpListener;

use serde_json::{Value, json};
use testkit::cli::{Cli, Ended};
use testkit::exit;
use testkit::scratch::Scratch;
use testkit::{Port, RedisServer};

/// Runs the command without an Envoy, with this `REDIS_PASSWORD`. It adds `--upstream`, `--listen`
/// and `--scope` unless the arguments have them, and no `--scope` beside `--config`.
fn run(arguments: &[&str], password: &str) -> Ended {
    let upstream = Port::new();
    let upstream = format!("http://{}", upstream.addr());
    let mut all = vec!["run"];
    for default in [
        ["--upstream", &upstream],
        ["--listen", "0"],
        ["--scope", "shared"],
    ] {
        let is_replaced = arguments.contains(&default[0])
            || (default[0] == "--scope" && arguments.contains(&"--config"));
        all.extend(default.iter().filter(|_| !is_replaced));
    }

    Cli::new(&[&all, arguments].concat())
        .env("ENVOY_PATH", "/nowhere/envoy")
        .env("REDIS_PASSWORD", password)
        .run()
}

#[test]
fn each_mistake_gets_one_line_without_a_secret() {
    let (scratch, redis) = (
        Scratch::new(),
        RedisServer::start_with(&["--requirepass", "other"]),
    );
    let (listener, free) = (TcpListener::bind("127.0.0.1:0").unwrap(), Port::new());
    let busy = listener.local_addr().unwrap().to_string();
    let free = free.addr().to_string();
    let redis = redis.url();
    let with_password = redis.replace("://", "://idem:sesame@");
    let repeated = scratch.put(
        "repeated.json",
        r#"{"rules": [{"name": "a", "name": "b", "scope": "shared"}]}"#,
    );
    let native = r#"{"store": {"redis": {"url": "redis://127.0.0.1"}}, "rules": [{"name": "a", "scope": "shared"}]}"#;
    let native = scratch.put("native.json", native);

    // Each row has arguments, the password, the exit code and the advice.
    #[rustfmt::skip]
    let rows = [
        (&[][..], "", exit::USAGE, "ENVOY_PATH"),
        (&["--listen", &busy], "", exit::USAGE, "choose another port with --listen"),
        (&["--admin", &busy], "", exit::USAGE, "choose another port with --admin"),
        (&["--listen", &free, "--upstream", &free], "", exit::USAGE, "choose another --listen"),
        (&["--upstream", "http://idem:sesame@127.0.0.1"], "", exit::USAGE, "leave out the user and the password"),
        (&["--upstream", "http://127.0.0.1/api"], "", exit::USAGE, "leave out the path"),
        (&["--upstream", "ftp://127.0.0.1"], "", exit::USAGE, "expected HOST:PORT, http://"),
        (&["--scope", "header:two words"], "", exit::USAGE, "--scope: got \"two words\""),
        (&["--redis", &redis], "sesame", exit::UNREACHABLE, "the password is refused: check"),
        (&["--redis", &redis], "", exit::UNREACHABLE, "set REDIS_PASSWORD"),
        (&["--redis", &free], "", exit::UNREACHABLE, "whether Redis runs"),
        (&["--redis", &with_password], "", exit::USAGE, "put it into REDIS_PASSWORD"),
        (&["--redis", "idem:sesame@127.0.0.1:1"], "", exit::USAGE, "expected HOST:PORT, redis://"),
        (&["--redis", &format!("{redis}/2")], "other", exit::USAGE, "only use database 0"),
        (&["--redis", &redis, "--redis-password-file", &scratch.put("empty", "\n")], "", exit::USAGE, "is empty"),
        (&["--redis", "unix:///redis.sock"], "", exit::USAGE, "expected HOST:PORT, redis://"),
        (&["--redis", &redis, "--sentinel", "main"], "", exit::USAGE, "can't ask Sentinels"),
        (&["--redis", &redis, "--redis", &redis], "", exit::USAGE, "give one address"),
        (&["--redis-user", "idem"], "", exit::USAGE, "add --redis URL"),
        (&["--console", "--store=embedded"], "", exit::USAGE, "--console: it can't read the records in Envoy's memory: add --store records.db"),
        (&["--redis", &redis, "--console", &busy], "other", exit::USAGE, "choose another port with --console"),
        (&["--config", &repeated], "", exit::USAGE, "line 1: rules[0].name"),
        (&["--config", &native], "", exit::USAGE, "name the server with --redis URL"),
    ];

    for (arguments, password, code, advice) in rows {
        let ended = run(arguments, password).expect(code, advice);
        assert!(
            ended.out.is_empty() && ended.err.lines().count() == 1,
            "{ended:?}"
        );
        assert!(!ended.err.contains("sesame"), "{ended:?}");
    }
}

#[test]
fn with_json_a_mistake_is_one_event() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let busy = listener.local_addr().unwrap().to_string();

    let failed = run(&["--json", "--listen", &busy], "")
        .expect(exit::USAGE, "already in use")
        .lines();
    assert_eq!(
        (failed.len(), failed[0]["event"].as_str()),
        (1, Some("error"))
    );
}

/// A compact record is a string in Redis, and needs four commands that a hash doesn't.
#[test]
fn a_missing_right_for_compact_records_is_named_and_nothing_is_written() {
    let (scratch, redis) = (Scratch::new(), RedisServer::start());
    let url = redis.url().replace("://", "://idem@");
    // Gives the user these rights, and starts with these settings of `store.redis`.
    let start = |rights: &str, settings: Value| {
        let user = format!("ACL SETUSER idem reset on >sesame +eval +time +info {rights}");
        redis.command(&user.split(' ').collect::<Vec<_>>());
        let config =
            json!({"store": {"redis": settings}, "rules": [{"name": "a", "scope": "shared"}]});
        run(
            &[
                "--redis",
                &url,
                "--config",
                &scratch.put("config.json", &config.to_string()),
            ],
            "sesame",
        )
    };

    // Each right is taken away in turn. `~idem:*` gives access to the keys with that prefix.
    let all = "+set +getrange +setrange +strlen";
    for right in all.split(' ') {
        let others = format!("~idem:* {all} {}", right.replace('+', "-"));
        start(&others, json!({})).expect(
            exit::UNREACHABLE,
            &format!("lacks {right} for compact records"),
        );
    }

    start("~idem:*", json!({}))
        .expect(exit::UNREACHABLE, &format!("lacks {all} for"))
        .expect(exit::UNREACHABLE, "format: hash");
    start(&format!("~idem:* {all}"), json!({"key_prefix": "shop:"}))
        .expect(exit::UNREACHABLE, "lacks ~shop:* for");

    // These pass the check, and end at the search for Envoy.
    start("~idem:*", json!({"format": "hash"})).expect(exit::USAGE, "ENVOY_PATH");
    start(&format!("~shop:* {all}"), json!({"key_prefix": "shop:"}))
        .expect(exit::USAGE, "ENVOY_PATH");

    // The check also passes on a full Redis, and no start has written anything.
    redis.command(&["CONFIG", "SET", "maxmemory", "1"]);
    start(&format!("~idem:* {all}"), json!({})).expect(exit::USAGE, "ENVOY_PATH");
    assert!(
        redis
            .command(&["INFO", "persistence"])
            .contains("rdb_changes_since_last_save:0\r")
    );
}

#[test]
fn a_filter_that_envoy_rejects_ends_the_start_with_the_reason() {
    let upstream = Port::new();
    let arguments = [
        "run",
        "--upstream",
        &upstream.addr().to_string(),
        "--listen",
        "0",
        "--config",
        "-",
    ];
    // Only the filter reads the keys for encryption, and `sesame` is no valid one.
    let config =
        br#"{"protect": {"keys": [{"id": "a", "env": "KEY"}], "seal_with": "a", "hash_key_env": "HASH_KEY"},
        "rules": [{"name": "a", "scope": "shared"}]}"#;

    let ended = Cli::new(&arguments)
        .input(config)
        .env("ENVOY_PATH", testkit::envoy::binary())
        .env("KEY", "sesame")
        .env("HASH_KEY", "sesame")
        .run();

    let ended = ended.expect(exit::USAGE, "Envoy did not load the filter");
    assert!(
        !ended.err.contains("1.36"),
        "the message blames the version of Envoy: {ended:?}"
    );
    assert!(
        ended.err.contains("KEY") && !ended.err.contains("sesame"),
        "{ended:?}"
    );
}
