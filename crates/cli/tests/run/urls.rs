//! `envoy-snippet` accepts the same URLs for Redis and the service as `run` does, and gives advice
//! on a password file and on the module. `sesame` is the password, which no message may repeat.

use std::process::Command;

use testkit::cli::{Ended, run};
use testkit::exit;
use testkit::scratch::Scratch;
use testkit::{Wasm, process};

/// A configuration of the filter with one rule, and with its records in Redis.
const PLUGIN: &str = r#"{"store": {"redis": {"cluster": "link"}}, "rules": [{"name": "p", "scope": [{"header": "x-account-id"}]}]}"#;

/// Prints a whole bootstrap for `PLUGIN`, with these further options.
fn snippet(scratch: &Scratch, options: &[&str]) -> Ended {
    run(&[
        &[
            "envoy-snippet",
            "--whole",
            &scratch.put("plugin.json", PLUGIN),
        ],
        options,
    ]
    .concat())
}

/// The output without the line of its heading that repeats the arguments.
fn without_command(ended: &Ended) -> Vec<&str> {
    let is_command = |line: &&str| line.starts_with("#   idempotency envoy-snippet ");

    ended.out.lines().filter(|line| !is_command(line)).collect()
}

#[test]
fn a_url_means_what_its_parts_mean_as_options() {
    let scratch = Scratch::new();
    let password_file = &scratch.put("password", "sesame");
    // Each row has a URL, and the options that must give the same bootstrap. `%40` is `@`.
    #[rustfmt::skip]
    let rows = [
        (&["--redis", "redis://redis.test/0"][..], &["--redis", "redis.test:6379"][..]),
        (&["--upstream", "http://api.test/"], &["--upstream", "api.test:80"]),
        (&["--upstream", "http://[::1]:81"], &["--upstream", "[::1]:81"]),
        (
            &[
                "--redis",
                "rediss://a%40b@redis.test:6380",
                "--password-file",
                password_file,
            ],
            &[
                "--redis",
                "redis.test:6380",
                "--tls",
                "--user",
                "a@b",
                "--password-file",
                password_file,
            ],
        ),
    ];

    for (url, options) in rows {
        let with_url = snippet(&scratch, url).expect(0, "");
        let with_options = snippet(&scratch, options).expect(0, "");
        assert_eq!(without_command(&with_url), without_command(&with_options));
        assert!(!with_url.err.contains("warning"), "{with_url:?}");
    }
}

#[test]
fn a_url_with_a_password_a_user_alone_or_another_database_is_refused() {
    let scratch = Scratch::new();

    for (url, advice) in [
        ("redis://idem:sesame@redis.test:6379", "use --password-file"),
        ("idem:sesame@redis.test:6379", "expected HOST:PORT"),
        ("redis://idem@redis.test", "add --password-file"),
        ("redis://redis.test/1", "database 0"),
    ] {
        let ended = snippet(&scratch, &["--redis", url]).expect(exit::USAGE, advice);
        assert!(
            ended.out.is_empty() && !ended.err.contains("sesame"),
            "{ended:?}"
        );
    }
}

#[test]
fn a_host_may_be_a_placeholder() {
    let options = ["--redis", "${REDIS_HOST}:6379", "--upstream", "${APP}:8080"];
    let whole = snippet(&Scratch::new(), &options).expect(0, "").out;
    assert!(
        whole.contains("address: ${REDIS_HOST},") && whole.contains("address: ${APP},"),
        "{whole}"
    );
}

#[test]
fn envoy_takes_a_service_with_tls() {
    let (scratch, tls, module) = (
        Scratch::new(),
        testkit::Tls::new("DNS:api.test"),
        Wasm::Dist.path(),
    );
    let options = [
        "--upstream",
        "https://api.test",
        "--ca",
        &tls.certificate(),
        "--module",
        module.to_str().unwrap(),
    ];

    // The URL gives the port, the name in the handshake, the name that the certificate must have,
    // and `Host`.
    let whole = snippet(&scratch, &options).expect(0, "").out;
    for line in [
        "port_value: 443",
        "sni: api.test",
        "exact: api.test",
        "host_rewrite_literal: \"api.test\"",
    ] {
        assert!(whole.contains(line), "{line}");
    }

    // A real Envoy accepts the file.
    let file = scratch.put("envoy.yaml", &whole);
    process::run(Command::new(testkit::envoy::binary()).args(["--mode", "validate", "-c", &file]));
}

/// The text between the last two backticks of the line that has `advice`.
fn suggested_command<'a>(messages: &'a str, advice: &str) -> &'a str {
    let line = messages.lines().find(|line| line.contains(advice)).unwrap();
    let (before_last_backtick, _) = line.rsplit_once('`').unwrap();
    let (_, command) = before_last_backtick.rsplit_once('`').unwrap();
    command
}

#[test]
fn a_password_file_from_echo_is_named_with_the_command_that_mends_it() {
    let scratch = Scratch::new();
    // The space in the name needs quotes in the command.
    let file = scratch.put("pass word", "sesame\r\n");

    let warning = snippet(&scratch, &["--password-file", &file])
        .expect(0, "ends with a line break")
        .err;
    assert!(!warning.contains("sesame"));

    // The command in the warning removes the line break.
    let mend = suggested_command(&warning, "ends with a line break");
    process::run(Command::new("sh").args(["-c", mend]));
    assert_eq!(std::fs::read_to_string(file).unwrap(), "sesame");
}

#[test]
fn without_a_module_the_snippet_says_how_to_get_one() {
    snippet(&Scratch::new(), &[]).expect(0, "`idempotency module FILE`");
}
