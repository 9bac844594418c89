//! The console doesn't start with a wrong argument, and names it.
//!
//! `s3cret` stands for a secret, which no message may show.

use serde_json::json;
use testkit::RedisServer;
use testkit::cli::{Cli, Config, run};
use testkit::exit;

/// The checks share one Redis.
#[test]
fn a_wrong_argument_is_named() {
    let (redis, config) = (RedisServer::start(), Config::payments(json!({})));

    assert_each_wrong_flag_is_named(&redis, &config);
    run(&["console"]).expect(exit::USAGE, "--redis");
    assert_a_piped_configuration_is_refused(&redis, &config);
}

fn assert_each_wrong_flag_is_named(redis: &RedisServer, config: &Config) {
    // Redis listens on `taken`, so the console can't.
    let (url, taken, file) = (redis.url(), redis.addr().to_string(), config.file());
    let embedded = testkit::files::project("envoy/embedded.yaml")
        .display()
        .to_string();
    let (broken, missing) = (
        config.put("broken.json", b"{\"rules\": 1}"),
        format!("{file}.d/missing"),
    );

    // Two files with tokens: one of 15 characters, and one of three words.
    let (short, words) = (
        config.put("short", b"s3cret-s3cret-s\n"),
        config.put("words", b"s3cret s3cret s3cret"),
    );
    #[rustfmt::skip]
    let rows = [
        (&["--token-file", &short][..], "at least 16"),
        (&["--token-file", &words], "one word"),
        (&["--token-file", &missing], "missing"),
        (&["--listen", "127.0.0.1:99999"], "expected HOST:PORT"),
        (&["--listen", &taken], "--listen"),
        (&["--config", &missing], "missing"),
        (&["--config", &broken], "rules"),
        (&["--config", &embedded], "shared_data"),
        (&["--config", &file, "--key-prefix", "a:"], "cannot be used with"),
        (&["--filter", "a"], "--config"),
        (&["--admin", &format!("https://{taken}")], "expected http://HOST:PORT"),
        (&["--admin", &format!("http://ann:s3cret@{taken}")], "expected http://HOST:PORT"),
        (&["--trace-url", "javascript:{trace_id}"], "expected http:// or https://"),
        (&["--allow-host", "console.internal:8080"], "without a port"),
        (&["--audit-log", &missing], "--audit-log"),
        (&["--timeout", "0s"], "--timeout"),
    ];
    for (arguments, says) in rows {
        let ended =
            run(&[&["console", "--redis", &url], arguments].concat()).expect(exit::USAGE, says);
        assert!(!ended.err.contains("s3cret"), "{ended:?}");
    }
}

/// The console reads its configuration again for each page, and a pipe can be read only once.
fn assert_a_piped_configuration_is_refused(redis: &RedisServer, config: &Config) {
    // Redis listens on `taken`, so the console exits even if it wrongly accepts the pipe.
    let (url, taken, file) = (redis.url(), redis.addr().to_string(), config.file());

    for pipe in ["-", "/dev/stdin"] {
        let arguments = [
            "console", "--redis", &url, "--listen", &taken, "--config", pipe,
        ];
        Cli::new(&arguments)
            .input(&std::fs::read(&file).unwrap())
            .run()
            .expect(exit::USAGE, "name a regular file");
    }
}
