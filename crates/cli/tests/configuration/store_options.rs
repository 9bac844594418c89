//! No option of the store is silently ignored: each has an effect, or gets a warning.
//!
//! Each case is a command line and a text that its output must contain. An error about a missing
//! file counts too, since it shows that the option was read. Two further tests check `--redis` on
//! real Envoys, and the store's address under `--against`.

use std::collections::BTreeSet;

use serde_json::Value;
use testkit::cli::{command, listed_subcommands, run, run_in};
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::{
    Envoy, FakeService, Operator, PATIENCE, Port, Process, Protocol, Redis, ask, first_payment,
    new_payment, poll_until, unique_key,
};

const RULES: &str = "rules: [{ name: pay, scope: shared }]\n";
/// `validate --json` gives this figure only for a store in Envoy's memory, so `null` shows that
/// another store was chosen.
const NOT_IN_MEMORY: &str = "\"sustained_keys_per_second\": null";
const RECORD: &str = "idem:0000000000000000000000000000000000000000000000000000000000000000";

/// The arguments, and the expected text for the last option. `REDIS` is the address of a running
/// Redis, and nothing listens at `NOWHERE`. `write_named_files` writes the files that exist.
type Case = (&'static str, &'static str);

/// For each subcommand that connects to a store.
#[rustfmt::skip]
const OF_EVERY_CLIENT: &[Case] = &[
    ("--store missing/own.db", "own.db"),
    ("--store postgres://u@NOWHERE/d --store-password-file no-password", "no-password"),
    ("--redis REDIS --store-password-file no-password", "no-password"),
    ("--redis REDIS --redis-password-file no-password", "no-password"),
    ("--redis REDIS --redis-password-file password --store-password-file password", "--store-password-file: has no effect"),
    ("--redis REDIS --redis-password-file password --redis-user nobody", "check --redis-user"),
    ("--redis redis://REDIS/1 --cluster", "database 0"),
    ("--redis rediss://REDIS --redis-ca no-authority", "no-authority"),
    ("--redis rediss://REDIS --redis-client-key password --redis-client-cert no-certificate", "no-certificate"),
    ("--redis rediss://REDIS --redis-client-cert password --redis-client-key no-key", "no-key"),
    ("--redis REDIS --store-limit 1MiB", "not for Redis"),
    ("--redis-user nobody --store own.db", "need its address"),
];
/// For the subcommands that read or change records.
const OF_READERS: &[Case] = &[(
    "--store missing/own.db --store-limit 1MiB",
    "--store-limit: has no effect",
)];
/// For the subcommands that connect to Redis themselves.
const OF_OWN_CLIENT: &[Case] = &[("--redis REDIS --sentinel primary", "SENTINEL")];
/// For `run`, in which Envoy connects to Redis.
const OF_ENVOY: &[Case] = &[
    ("--store own.db --store-limit 3MiB", "up to 3 MiB"),
    ("--redis REDIS --sentinel primary", "can't ask Sentinels"),
];
/// For `run`, with a file that names a store.
const OF_RUN: &[Case] = &[
    (
        "--config login.yaml --redis NOWHERE",
        "run.redis_user: has no effect",
    ),
    ("--config both.yaml", "store.shared_data: has no effect"),
];
/// Whole command lines, mostly of subcommands that only read or write files.
#[rustfmt::skip]
const OF_FILES: &[Case] = &[
    ("init - --scope shared --upstream NOWHERE --store own.db", "store: \"own.db\""),
    ("init - --scope shared --upstream NOWHERE --store-limit 3MiB", "store_limit: \"3MiB\""),
    ("init - --scope shared --upstream NOWHERE --redis REDIS --store-password-file own", "store_password_file: \"own\""),
    ("init - --scope shared --upstream NOWHERE --redis REDIS --redis-password-file own", "redis_password_file: \"own\""),
    ("init - --scope shared --upstream NOWHERE --redis REDIS --redis-user own", "redis_user: \"own\""),
    ("init - --scope shared --upstream NOWHERE --redis REDIS --cluster", "cluster: true"),
    ("init - --scope shared --upstream NOWHERE --redis REDIS --redis-ca own", "redis_ca: \"own\""),
    ("init - --scope shared --upstream NOWHERE --redis REDIS --redis-client-cert one --redis-client-key own", "redis_client_key: \"own\""),
    ("init - --scope shared --upstream NOWHERE --redis REDIS --sentinel primary", "can't ask Sentinels"),
    ("IDEMPOTENCY_STORE_URL=own.db init - --scope shared --upstream NOWHERE", "IDEMPOTENCY_STORE_URL: has no effect"),
    ("validate --json memory.yaml --redis REDIS", NOT_IN_MEMORY),
    ("validate --json memory.yaml --store own.db", NOT_IN_MEMORY),
    ("validate envoy.yaml --redis REDIS", "--redis has no effect"),
    ("validate --strict login.yaml --store own.db", "run.redis_user: has no effect"),
    ("validate both.yaml", "has no effect, because run.store names the store"),
    ("explain --path /payments -H idempotency-key:0123456789abcdef memory.yaml --store own.db", "database key"),
    ("explain --path /payments -H idempotency-key:0123456789abcdef memory.yaml --redis REDIS", "Redis key"),
    ("explain --path /payments envoy.yaml --store own.db", "--store has no effect"),
    ("explain --path /payments both.yaml", "store.shared_data: has no effect"),
    ("explain --path /payments limit.yaml", "its store is left out: --store-limit"),
    ("IDEMPOTENCY_REDIS_URL=REDIS explain --path /payments login.yaml", "IDEMPOTENCY_REDIS_URL: has no effect"),
    ("list --config both.yaml", "store.shared_data: has no effect"),
    ("list --config login.yaml --redis REDIS", "run.redis_user: has no effect"),
    ("envoy-snippet memory.yaml --redis redis.test:6379", "redis.test"),
    ("envoy-snippet memory.yaml --redis one.test:6379,two.test:6379", "envoy.clusters.redis"),
    ("envoy-snippet envoy.yaml --redis redis.test:6379", "redis.test"),
    ("envoy-snippet both.yaml --redis redis.test:6379", "redis.test"),
    ("envoy-snippet memory.yaml --redis redis.test:6379 --host native", "store.redis.url"),
    ("envoy-snippet memory.yaml --redis redis.test:6379 --tls --ca own.pem", "own.pem"),
    ("envoy-snippet memory.yaml --redis redis.test:6379 --password-file own --user someone", "someone"),
    ("envoy-snippet memory.yaml --redis redis.test:6379 --topology redis-cluster", "envoy.clusters.redis"),
    ("envoy-snippet memory.yaml --redis redis.test:6379 --topology embedded", "--redis has no effect"),
    ("envoy-snippet memory.yaml --tls", "--tls has no effect"),
    ("envoy-snippet memory.yaml --ca own.pem", "--ca has no effect"),
    ("envoy-snippet memory.yaml --password-file own --user someone", "--user has no effect"),
    ("envoy-snippet native.yaml --redis redis.test:6379", "--redis has no effect"),
    ("envoy-snippet native.yaml --topology redis", "--topology has no effect"),
    ("envoy-snippet both.yaml --store-service store.test:9000", "store.test"),
    ("envoy-snippet login.yaml", "the field `run` is left out"),
    ("IDEMPOTENCY_REDIS_URL=REDIS envoy-snippet memory.yaml", "IDEMPOTENCY_REDIS_URL: has no effect"),
];

#[tokio::test(flavor = "multi_thread")]
async fn each_option_of_the_store_has_an_effect_or_a_warning_in_each_subcommand() {
    let (redis, nowhere, scratch) = (Redis::start().await, Port::new(), Scratch::new());

    write_named_files(&scratch, &nowhere);
    let cases = all_cases();
    assert_covers_the_help(&cases);

    for (line, expected) in cases {
        let line = with_addresses(&line, &redis, &nowhere);
        assert_output_contains(&scratch, &line, expected).await;
    }
}

/// Replaces the placeholders `REDIS` and `NOWHERE` in a command line.
fn with_addresses(line: &str, redis: &Redis, nowhere: &Port) -> String {
    line.replace("=REDIS", "=redis://REDIS")
        .replace(" REDIS", " redis://REDIS")
        .replace("//REDIS", &format!("//{}", redis.addr()))
        .replace("NOWHERE", &nowhere.addr().to_string())
}

/// Runs a command line in `scratch`, and waits until its output has `expected`.
async fn assert_output_contains(scratch: &Scratch, line: &str, expected: &str) {
    // A line may begin with a variable, as in a shell.
    let mut words: Vec<&str> = line.split(' ').collect();
    let variable = words[0].split_once('=');
    if variable.is_some() {
        words.remove(0);
    }
    let mut command = command(&words);
    command
        .current_dir(scratch.path())
        .envs(variable)
        .env("ENVOY_PATH", testkit::envoy::binary());
    command.env("TMPDIR", scratch.path()).env(
        "IDEMPOTENCY_SETTLE_SECRET",
        format!("whsec_{}", "a".repeat(44)),
    );

    // Some subcommands keep running, so wait for the expected text and not for their end.
    let mut process = Process::start(command, scratch.path().join(unique_key()));
    poll_until(PATIENCE, &format!("{line}: {expected}"), async || {
        let (has_ended, mut said) = (process.exited().is_some(), process.output());
        // The console connects to its store only for a page, so fetch one.
        if let Some((_, url)) = said
            .trim_end()
            .split_once("The console is at ")
            .filter(|_| !said.contains(expected))
        {
            said = Operator::sign_in(url).await.get("/").await.html;
        }
        assert!(
            said.contains(expected) || !has_ended,
            "{line}: expected {expected:?}:\n{said}"
        );
        said.contains(expected).then_some(())
    })
    .await;

    process.kill();
}

/// Writes the files that the cases name.
fn write_named_files(scratch: &Scratch, nowhere: &Port) {
    let with_run = |more: &str| {
        format!(
            "run: {{ upstream: \"{}\", listen: 0, {more} }}\n{RULES}",
            nowhere.addr()
        )
    };

    scratch.put("password", "sesame");
    scratch.put(
        "memory.yaml",
        &format!("store: {{ shared_data: {{}} }}\n{RULES}"),
    );
    scratch.put(
        "native.yaml",
        &format!("store: {{ redis: {{ url: \"redis://127.0.0.1:1\" }} }}\n{RULES}"),
    );
    scratch.put(
        "both.yaml",
        &(with_run("store: both.db") + "store: { shared_data: {} }\n"),
    );
    scratch.put(
        "login.yaml",
        &with_run("redis: \"127.0.0.1:1\", redis_user: own"),
    );
    scratch.put(
        "limit.yaml",
        &with_run("redis: \"127.0.0.1:1\", store_limit: 1MiB"),
    );
    scratch.put("envoy.yaml", &read("envoy/minimal.yaml"));
}

/// Returns each whole command line with its expected text.
fn all_cases() -> Vec<(String, &'static str)> {
    let readers = [
        "list".to_owned(),
        format!("inspect {RECORD}"),
        format!("forget --yes {RECORD}"),
        format!("resolve --yes --release {RECORD}"),
        "console".to_owned(),
        "settle --url http://NOWHERE/settle --config memory.yaml".to_owned(),
    ];
    let mut cases: Vec<(String, &str)> = OF_FILES
        .iter()
        .map(|(line, expected)| ((*line).to_owned(), *expected))
        .collect();
    let mut add = |subcommand: &str, own: &'static [Case]| {
        cases.extend(
            own.iter()
                .map(|(options, expected)| (format!("{subcommand} {options}"), *expected)),
        );
    };

    for reader in &readers {
        add(reader, OF_EVERY_CLIENT);
        add(reader, OF_OWN_CLIENT);
        add(reader, OF_READERS);
    }
    add("serve-store --listen 127.0.0.1:0", OF_EVERY_CLIENT);
    add("serve-store --listen 127.0.0.1:0", OF_OWN_CLIENT);
    add(
        "run --upstream NOWHERE --listen 0 --config memory.yaml",
        OF_EVERY_CLIENT,
    );
    add(
        "run --upstream NOWHERE --listen 0 --config memory.yaml",
        OF_ENVOY,
    );
    add("run", OF_RUN);

    cases
}

/// Fails if the help of a subcommand has an option of the store that no case tries.
fn assert_covers_the_help(cases: &[(String, &str)]) {
    let help = run(&["--help"]).out;

    for subcommand in listed_subcommands(&help) {
        // In a case, the subcommand is the first word, or the second after a variable.
        let own = cases
            .iter()
            .map(|(line, _)| line)
            .filter(|line| line.split(' ').take(2).any(|word| word == subcommand));
        let tried: BTreeSet<&str> = own.flat_map(|line| line.split(' ')).collect();

        for line in run(&[subcommand, "--help"])
            .out
            .lines()
            .filter(|line| line.starts_with("      --"))
        {
            let flag = line.split_whitespace().next().unwrap();
            let is_of_store = ["--store", "--redis", "--cluster", "--sentinel"]
                .iter()
                .any(|start| flag.starts_with(start));
            assert!(
                !is_of_store || flag == "--redis-key" || tried.contains(flag),
                "{subcommand} {flag} has no case"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_envoys_from_the_file_of_init_and_redis_run_a_payment_once() {
    let (fake_service, redis, scratch) = (
        FakeService::start().await,
        Redis::start().await,
        Scratch::new(),
    );
    run_in(scratch.path(), &["init", "--scope=header:x-account-id"]).expect(0, "wrote");

    let (service, store, module) = (
        fake_service.addr().to_string(),
        redis.addr().to_string(),
        testkit::Wasm::Dist.path(),
    );
    let line = [
        "envoy-snippet",
        "idempotency.yaml",
        "--whole",
        "--redis",
        &store,
        "--upstream",
        &service,
        "--module",
    ];
    let snippet = run_in(
        scratch.path(),
        &[&line[..], &[module.to_str().unwrap()]].concat(),
    )
    .expect(0, "listeners:");

    let bootstrap: Value =
        testkit::documents_of(&scratch.put("envoy.yaml", &snippet.out)).remove(0);
    let (one, other) = tokio::join!(
        Envoy::shipped(bootstrap.clone()).start(),
        Envoy::shipped(bootstrap).start()
    );

    // Wait until both have reached Redis.
    tokio::join!(first_payment(&one), first_payment(&other));

    let (key, payment) = new_payment("/pay");
    let payment = payment.authority("shop.test");
    let first = ask(&one, Protocol::Http1, &payment).await;
    let retry = ask(&other, Protocol::Http1, &payment).await;

    assert_eq!(fake_service.executions_of(&key), 1);
    assert!(retry.replays(&first), "{retry:?}");
}

#[test]
fn against_compares_where_the_store_is_and_not_how_it_is_written() {
    let scratch = Scratch::new();
    std::fs::create_dir(scratch.path().join("old")).unwrap();
    let absolute = format!("store: {}/records.db", scratch.path().display());
    let (redis, postgres) = (
        "redis: \"redis://one.test:6379\"",
        "store: \"postgres://u@one.test/d\"",
    );

    // The old store, the new one, and the setting that has moved the records, if any has.
    #[rustfmt::skip]
    let rows = [
        (redis, "redis: \"redis://two.test:6379\"", Some("run.redis")),
        (redis, "redis: \"redis://one.test:6380\"", Some("run.redis")),
        (redis, "store: \"redis://two.test\"", Some("run.store")),
        (redis, "store: records.db", Some("run.store")),
        ("store: records.db", redis, Some("run.redis")),
        ("store: records.db", "store: other.db", Some("run.store")),
        (postgres, "store: \"postgres://u@one.test/other\"", Some("run.store")),
        (postgres, "store: \"postgres://other@one.test/d\"", Some("run.store")),
        (redis, "redis: \"ONE.test:6379\"", None),
        (redis, "store: \"rediss://one.test\"", None),
        ("store: records.db", "store: ./records.db", None),
        ("store: records.db", &absolute, None),
        // The old file is in `old/`, so both paths lead to the same file.
        ("store: ../records.db", "store: records.db", None),
        (postgres, "store: \"postgresql://u@one.test:5432/d?sslmode=require\"", None),
    ];
    for (old, new, moved) in rows {
        for (name, store) in [("old/idempotency.yaml", old), ("idempotency.yaml", new)] {
            scratch.put(
                name,
                &format!("run: {{ upstream: \"127.0.0.1:1\", {store} }}\n{RULES}"),
            );
        }

        let ended = run_in(
            scratch.path(),
            &[
                "validate",
                "--strict",
                "--allow=scope",
                "--against",
                "old/idempotency.yaml",
            ],
        );
        let says = moved.map_or("0 warnings".to_owned(), |setting| {
            format!("another {setting} would lose the records")
        });
        // With `--strict`, the warning makes the exit code 1.
        assert!(
            ended.code == i32::from(moved.is_some()) && ended.out.contains(&says),
            "{old}, then {new}: {ended:#?}"
        );

        // With a store on the command line, no change of the store is reported.
        let with_flag = [
            "validate",
            "--against",
            "old/idempotency.yaml",
            "--store",
            "given.db",
        ];
        assert!(
            !run_in(scratch.path(), &with_flag)
                .expect(0, "")
                .out
                .contains("changed-store"),
            "{old}, then {new}"
        );
    }
}
