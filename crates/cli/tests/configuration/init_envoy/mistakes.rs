//! Each mistake in a call of `init --envoy` gets an error with its remedy, and no file.
//!
//! `hunter2` is a password that no message may show.

use testkit::exit::{REFUSED, USAGE};

use super::{Folder, PAYMENTS, POSTGRES, REDIS, SHOP, with_second_listener};

/// Runs the command line beside this `envoy.yaml`, and checks that it fails, writes nothing, and
/// doesn't refer to a line of the file that it hasn't written.
#[track_caller]
fn assert_refused(bootstrap: &str, line: &str, code: i32, remedy: &str) {
    let folder = Folder::with(bootstrap);

    let ended = folder.run(line).expect(code, remedy);

    assert!(!ended.err.contains("hunter2"), "{ended:?}");
    assert!(!ended.err.contains("idempotency.yaml: line"), "{ended:?}");
    assert!(!folder.0.path().join("idempotency.yaml").exists(), "{line}");
    assert_eq!(folder.text("envoy.yaml"), bootstrap);
}

#[test]
fn each_wrong_option_gets_an_error_with_a_remedy() {
    // The options after `init --envoy envoy.yaml`, and a part of the error message.
    #[rustfmt::skip]
    let rows = [
        (PAYMENTS.to_owned(), "--envoy needs --store. Pass redis://"),
        (REDIS.to_owned(), "`init` needs --scope"),
        (format!("{REDIS} --recipe openai"), "`init` needs --scope"),
        (format!("{REDIS} --scope shared"), "even a login\n  -> pass --path"),
        (format!("{PAYMENTS} --store records.db"), "only `run` creates its file"),
        (format!("{PAYMENTS} --store mysql://127.0.0.1:1"), "expected a URL with redis://"),
        (format!("{PAYMENTS} --store redis://:hunter2@127.0.0.1:1"), "put it into a file"),
        (format!("{PAYMENTS} --store postgres://shop:hunter2@127.0.0.1:1/shop"), "put it into a file"),
        (format!("{PAYMENTS} {REDIS} --redis 127.0.0.1:2"), "leave out one"),
        (format!("{PAYMENTS} {REDIS} --store-limit 1GiB"), "not for Redis or the embedded store. Leave it out, and pass --rate"),
        (format!("{PAYMENTS} --store embedded --store-limit 1GiB"), "only for PostgreSQL"),
        (format!("{PAYMENTS} --store embedded --cluster"), "nothing was written"),
        (format!("{PAYMENTS} {POSTGRES} --store-limit 1T"), "a power of 1000 or of 1024"),
        (format!("{PAYMENTS} {REDIS} --rate 0.5"), "expected a whole number of at least 1"),
        (format!("{PAYMENTS} {REDIS} --rate 0"), "expected a whole number of at least 1"),
        (format!("{PAYMENTS} {REDIS} --rate 99999999999"), "no store sustains this rate"),
        (format!("{PAYMENTS} {POSTGRES} --store-limit 1GiB --rate 5"), "leave out one"),
        (format!("{PAYMENTS} {REDIS} --rate 100000"), "Lower --rate"),
        (format!("{PAYMENTS} {REDIS} --inline --timeout 5s"), "the timeout of its route"),
        (format!("{PAYMENTS} {REDIS} --redis-client-cert a --redis-client-key b"), "log in with a password"),
        (format!("{PAYMENTS} {REDIS} --upstream http://127.0.0.1:1"), "cannot be used with '--upstream"),
        (format!("{PAYMENTS} {REDIS} --listen 127.0.0.1:1"), "cannot be used with '--listen"),
        (format!("{PAYMENTS} {REDIS} --jwks keys.json"), "cannot be used with '--jwks"),
        (format!("{PAYMENTS} {REDIS} envoy.yaml --force"), "Specify another file to write"),
    ];

    for (options, remedy) in rows {
        assert_refused(
            SHOP,
            &format!("init --envoy envoy.yaml {options}"),
            USAGE,
            remedy,
        );
    }
}

#[test]
fn listener_and_rate_are_refused_without_the_option_envoy() {
    assert_refused(SHOP, "init --listener ingress", USAGE, "--envoy <FILE>");
    assert_refused(
        SHOP,
        &format!("init {REDIS} --rate 5"),
        USAGE,
        "unless you also pass --envoy",
    );
}

#[test]
fn a_wrong_file_or_listener_gets_an_error_with_a_remedy() {
    let init = |more: &str| format!("init {REDIS} {PAYMENTS} --envoy {more}");
    let two_listeners = with_second_listener();

    // This folder provides a bootstrap that has the filter already.
    let earlier = Folder::with(SHOP);
    earlier.settings(&format!("{REDIS} {PAYMENTS}"));
    earlier.protect();

    // The text of envoy.yaml, what follows `--envoy`, the exit code, and the remedy.
    #[rustfmt::skip]
    let rows = [
        (SHOP, "missing.yaml", USAGE, "give the file that Envoy gets with -c"),
        (SHOP, "-", USAGE, "can't be standard input"),
        ("services: { envoy: {} }", "envoy.yaml", REFUSED, "give the file that Envoy gets with -c"),
        (&earlier.text("protected.yaml"), "envoy.yaml", REFUSED, "Use your original file"),
        (&two_listeners, "envoy.yaml", USAGE, "choose with --listener, among ingress (line 4), public"),
        (SHOP, "envoy.yaml --listener other", USAGE, "the listeners for HTTP are ingress"),
    ];

    for (bootstrap, more, code, remedy) in rows {
        assert_refused(bootstrap, &init(more), code, remedy);
    }
}

/// The top-level `store` is the filter's own setting, which has no `postgres`.
#[test]
fn postgres_among_the_filters_settings_is_told_where_it_belongs() {
    let folder = Folder::with(SHOP);
    folder.settings(&format!("{POSTGRES} {PAYMENTS}"));
    let valid_settings = folder.text("idempotency.yaml");
    folder.0.put(
        "idempotency.yaml",
        &format!("{valid_settings}store: {{ postgres: {{ url: x }} }}\n"),
    );

    for line in ["protect --offline", "validate idempotency.yaml"] {
        let ended = folder.run(line);

        let told = format!("{}{}", ended.out, ended.err);
        assert!(
            ended.code != 0 && told.contains("envoy.store or run.store"),
            "{told}"
        );
    }
}
