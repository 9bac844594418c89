//! `idempotency.yaml` with a `run` section: how the subcommands find the file, and how `init`,
//! `validate`, `explain` and the help treat its options. Nothing listens at `127.0.0.1:1`.

use std::path::Path;

use testkit::cli::{Cli, Ended, Running, run_in, url};
use testkit::exit;
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::{FakeService, Redis, RedisServer, Reply, Request, Tls, new_payment, refusal};

/// The ID of a user who doesn't run the tests.
const NOBODY: u32 = 65534;
/// What a subcommand says when it has found the file by itself.
const USING: &str = "using idempotency.yaml in this folder";
const RULES: &str = "rules: [{ name: pay, scope: [{ header: x-user }] }]\n";

/// `run` without an Envoy, which it looks for after all its checks.
fn start(folder: &Path, arguments: &[&str]) -> Ended {
    Cli::new(&[&["run"], arguments].concat())
        .current_dir(folder)
        .env("ENVOY_PATH", "/nowhere/envoy")
        .run()
}

/// The checks share one `run`, which was started with the file of `init`.
#[tokio::test(flavor = "multi_thread")]
async fn after_init_and_run_a_424_is_resolved_without_a_flag() {
    let (service, scratch, redis) = (
        FakeService::start().await,
        Scratch::new(),
        Redis::start().await,
    );
    let running = Running::init(
        scratch.path(),
        &url(&service),
        &["--redis", &redis.addr().to_string()],
    )
    .await;

    assert_record_commands_need_no_flag(&running, &service, &scratch).await;
    assert_boundary_may_differ(&running, &service).await;
    assert_options_of_run_are_not_reloaded(&running, &scratch).await;
}

/// Lets a payment fail. Each command then finds the store and the rule in the folder's file.
async fn assert_record_commands_need_no_flag(
    running: &Running,
    service: &FakeService,
    scratch: &Scratch,
) {
    let run = |arguments: &[&str]| run_in(scratch.path(), arguments);

    service.respond("/pay", Reply::status(500));
    let (key, payment) = new_payment("/pay");
    running.ask(&payment).await;
    let failed = running.ask(&payment).await;
    assert_eq!(failed.kind(), refusal(424, "failed"));
    let instance = failed.json()["instance"].as_str().unwrap().to_owned();

    assert!(run(&["list"]).expect(0, "failed").err.contains(USING));
    run(&["inspect", "--key", &key, "--scope", "x-account-id=alice"]).expect(0, "failed");
    let by_key = ["--key", &key, "--scope", "x-account-id=alice"];
    run(&[&["resolve", "--status=201", "--dry-run"], &by_key[..]].concat()).expect(0, USING);
    run(&["resolve", &instance, "--status", "201", "--yes"]).expect(0, USING);
    assert_eq!(
        (
            running.ask(&payment).await.status,
            service.executions_of(&key)
        ),
        (201, 1)
    );
    run(&["forget", &instance, "--dry-run"]).expect(0, "completed");
}

async fn assert_options_of_run_are_not_reloaded(running: &Running, scratch: &Scratch) {
    let file = scratch.path().join("idempotency.yaml");
    std::fs::write(
        &file,
        read(&file).replace("transparent: true", "transparent: false"),
    )
    .unwrap();
    running
        .wait_output("a change under `run` needs a new Envoy")
        .await;
}

/// A retry may have another multipart boundary.
async fn assert_boundary_may_differ(running: &Running, service: &FakeService) {
    let upload = |boundary: &str| {
        let body = format!(
            "--{boundary}\r\nContent-Disposition: form-data; name=\"f\"; filename=\"a\"\r\n\r\nab\r\n--{boundary}--\r\n"
        );
        Request::post("/upload")
            .key("upload")
            .header(
                "content-type",
                format!("multipart/form-data; boundary={boundary}"),
            )
            .body(body)
    };
    let first = running.ask(&upload("one")).await;
    assert!(
        running.ask(&upload("other")).await.replays(&first) && service.executions_of("upload") == 1
    );
}

#[test]
fn the_file_is_looked_for_only_where_an_argument_is_missing() {
    let (scratch, redis) = (Scratch::new(), RedisServer::start());
    let run = |line: &str| run_in(scratch.path(), &line.split(' ').collect::<Vec<_>>());
    let redis = redis.url();
    let incomplete = [
        "run",
        "run --upstream 127.0.0.1:1",
        "validate",
        "explain --path /",
        "list",
        "inspect ab",
        "forget ab",
        "resolve ab --release",
        "console",
        &format!("resolve ab --status 201 --redis {redis}"),
        &format!("inspect --key k --redis {redis}"),
    ];

    // First the folder has no file.
    for line in incomplete {
        run(line).expect(exit::USAGE, "this folder has no idempotency.yaml");
    }

    // Then it has one with a mistake, whose message shows that it was read.
    let file = scratch.put(
        "idempotency.yaml",
        &format!("run: {{ upstream: 7 }}\n{RULES}"),
    );
    for line in incomplete {
        let code = if line == "validate" {
            exit::FINDINGS
        } else {
            exit::USAGE
        };
        let ended = run(line).expect(code, "run.upstream: expected HOST:PORT");
        assert!(
            ended.err.contains(USING) && !ended.out.contains(USING),
            "{ended:?}"
        );
    }

    // These have all their arguments, so the broken file is not read. The exit code 1 only says
    // that the store has no record `ab`.
    for (line, code) in [
        ("list", 0),
        ("inspect ab", 1),
        ("forget ab", 1),
        ("resolve ab --release", 1),
    ] {
        assert!(
            !run(&format!("{line} --redis {redis}"))
                .expect(code, "")
                .err
                .contains(USING)
        );
    }

    // Options of the rule on the command line mean that the file is not used.
    run("run --scope shared").expect(exit::USAGE, "--upstream: missing");
    run("run --inline").expect(exit::USAGE, "--scope is missing");

    // A file of another user is refused. Root can make one with `chown`. Any other user gets a
    // link to a file that root owns.
    if std::os::unix::fs::chown(&file, Some(NOBODY), None).is_err() {
        std::fs::remove_file(&file).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", &file).unwrap();
    }
    for line in incomplete {
        run(line).expect(exit::USAGE, "belongs to another user");
    }
}

#[test]
fn a_store_on_the_command_line_overrides_the_files_and_gets_none_of_its_credentials() {
    let (scratch, redis) = (Scratch::new(), RedisServer::start());
    let run = |line: &str| run_in(scratch.path(), &line.split(' ').collect::<Vec<_>>());
    let redis = redis.url();

    scratch.put("password", "sesame");
    // The file names no store, the default one, and a Redis with a password.
    for options in [
        "",
        " --upstream 127.0.0.1:1",
        " --upstream 127.0.0.1:1 --redis 127.0.0.1:1 --redis-password-file password",
    ] {
        run(&format!(
            "init --force --scope header:x-account-id{options}"
        ))
        .expect(0, "wrote");
        run(&format!("list --config idempotency.yaml --redis {redis}")).expect(0, "0 of 0 records");
        run(&format!("resolve abcdef12 --status 201 --redis {redis}"))
            .expect(exit::FINDINGS, "no record's key begins");
        let explained = run(&format!(
            "explain --json --path / -H idempotency-key:k -H x-account-id:a --redis {redis}"
        ));
        assert!(explained.expect(0, "").json()["claim"]["redis_key"].is_string());
        assert!(
            !run(&format!("validate --strict --redis {redis}"))
                .expect(0, "ok, rule")
                .out
                .contains("embedded")
        );
        // The advice on `ENVOY_PATH` shows that the store has passed its check.
        start(
            scratch.path(),
            &[
                "--upstream",
                "127.0.0.1:1",
                "--listen",
                "0",
                "--redis",
                &redis,
            ],
        )
        .expect(exit::USAGE, "ENVOY_PATH");
    }

    // Without `--redis`, the last file's own Redis is tried.
    run("list").expect(exit::UNREACHABLE, "127.0.0.1:1");
}

#[test]
fn explain_names_the_key_after_the_store() {
    let scratch = Scratch::new();
    scratch.put(
        "a.yaml",
        &format!("run: {{ upstream: '127.0.0.1:1', store: a.db }}\n{RULES}"),
    );
    for (options, label) in [
        ("", "database key"),
        (" --store postgres://127.0.0.1:1/a", "database key"),
        (" --store redis://127.0.0.1:1", "Redis key"),
    ] {
        let explain = |format: &str| {
            let line = format!(
                "explain a.yaml --path / -H idempotency-key:k -H x-user:a{options}{format}"
            );
            run_in(scratch.path(), &line.split(' ').collect::<Vec<_>>())
        };
        let key = explain(" --json").json()["claim"]["redis_key"]
            .as_str()
            .unwrap()
            .to_owned();
        // The labels of `explain` are padded to 13 columns.
        explain("").expect(0, &format!("{label:<13} {key}"));
    }
}

#[test]
fn another_store_under_run_is_a_changed_store() {
    let scratch = Scratch::new();
    for (old, new, is_changed) in [
        ("a.db", "a.db", false),
        ("a.db", "b.db", true),
        ("a.db", "postgres://127.0.0.1:1/a", true),
        ("postgres://127.0.0.1:1/a", "postgres://127.0.0.1:1/b", true),
        ("redis://127.0.0.1:1", "redis://127.0.0.1:2", true),
    ] {
        for (name, store) in [("old.yaml", old), ("new.yaml", new)] {
            scratch.put(
                name,
                &format!("{RULES}run:\n  upstream: '127.0.0.1:1'\n  store: '{store}'\n"),
            );
        }

        let checked = run_in(
            scratch.path(),
            &["validate", "--json", "new.yaml", "--against", "old.yaml"],
        )
        .json();
        let findings = checked["files"][0]["findings"].as_array().unwrap().iter();
        let places: Vec<_> = findings
            .filter(|it| it["code"] == "changed-store")
            .map(|it| (it["path"].as_str().unwrap(), it["line"].as_u64().unwrap()))
            .collect();
        // The finding points at `store`, which is line 4 of the file.
        assert_eq!(
            places,
            Vec::from_iter(is_changed.then_some(("run.store", 4))),
            "{old}, {new}: {checked}"
        );
    }
}

#[test]
fn validate_and_run_find_the_same_mistakes() {
    let (scratch, tls, other) = (Scratch::new(), Tls::new("DNS:a"), Tls::new("DNS:a"));

    // The configuration is in `sub`, and its paths are relative to that folder.
    std::fs::create_dir(scratch.path().join("sub")).unwrap();
    for (name, text) in [
        ("chain", read(tls.certificate())),
        ("key", read(tls.key())),
        ("other", read(other.key())),
        ("keys", r#"{"keys":[{"kty":"oct","k":"YQ"}]}"#.into()),
    ] {
        scratch.put(&format!("sub/{name}"), &text);
    }

    let (tokens, claim) = (
        "jwt_issuer: i, jwt_audience: a, jwks:",
        "rules: [{ name: a, scope: [{ jwt_claim: sub, metadata_key: k }] }]",
    );
    let scope = |part: &str| format!("rules: [{{ name: a, scope: [{part}] }}]");
    let in_memory = format!("store: {{ shared_data: {{}} }}\n{RULES}");

    // Each row has members of `run`, the rules, and the mistake, if there is one.
    #[rustfmt::skip]
    let rows = [
        ("tls_cert: chain, tls_key: key, trusted_proxy: [10.0.0.0/8, '::1'], timeout: 2m", RULES, ""),
        (&format!("{tokens} keys"), claim, ""),
        ("admin_listen: 0", "rules: [{ name: a, scope: [{ header: x-user }], execution: detached, max_request_body_bytes: 8MiB }]", ""),
        ("tls-cert: chain", RULES, "run.tls-cert: unknown field, did you mean tls_cert?"),
        ("tls_cert: chain", RULES, "run.tls_key: missing"),
        ("tls_cert: chain, tls_key: other", RULES, "sub/other: it is not the key"),
        ("tls_cert: key, tls_key: key", RULES, "expected certificates as PEM"),
        ("trusted_proxy: [none, 10.0.0.1]", RULES, "stands alone"),
        ("trusted_proxy: 10.0.0.0/33", RULES, "run.trusted_proxy: expected an IP address"),
        ("timeout: 30", RULES, "run.timeout: expected a number and a unit"),
        ("timeout: 1m, execute_timeout: 5s", RULES, "run.execute_timeout: got 5s, expected at least"),
        ("timeout: 5s, execute_timeout: 1m", "rules: [{ name: a, scope: [{ header: x-user }], execution: detached }]", ""),
        ("transparent: ", RULES, "run.transparent: expected a value"),
        ("redis: 'redis://:sesame@127.0.0.1'", RULES, "run.redis: a password doesn't belong"),
        ("redis_user: a", RULES, "need its address"),
        ("console: true", &in_memory, "run.console: it can't read"),
        ("settle: 'http://127.0.0.1:1/'", &in_memory, "run.settle: it can't read"),
        ("store: a.db, settle: 'http://me:sesame@127.0.0.1:1/'", RULES, "run.settle: expected a URL without a user"),
        ("store: a.db, settle: 'http://localhost:0/'", RULES, "run.settle: http://localhost:0 is the listener"),
        ("jwks: keys", claim, "run.jwt_issuer: missing"),
        (&format!("{tokens} 'http://keys.test/'"), claim, "the network could replace the keys"),
        (&format!("{tokens} chain"), claim, "expected a JSON Web Key Set"),
        (&format!("{tokens} keys"), RULES, "no token would be checked"),
        ("timeout: 1s", claim, "no token is verified"),
        ("timeout: 1s", &scope("{ peer_certificate: subject }"), "asks no client for a certificate"),
        ("timeout: 1s", &scope("{ header: x-envoy-peer }"), "removes the x-envoy-* headers"),
        ("timeout: 1s", &scope("{ property: [filter_state, user] }"), "no filter of `run` sets"),
        ("timeout: 1s", &format!("store: {{ redis: {{}} }}\n{RULES}"), "add --redis URL"),
    ];
    for (run, rules, mistake) in rows {
        scratch.put(
            "sub/a.yaml",
            &format!("run: {{ upstream: 127.0.0.1:1, listen: 0, {run} }}\n{rules}"),
        );

        // Without a mistake, `run` gets as far as its search for Envoy.
        let checked = run_in(scratch.path(), &["validate", "--strict", "sub/a.yaml"])
            .expect(i32::from(!mistake.is_empty()), mistake);
        let started = start(scratch.path(), &["--config", "sub/a.yaml"]).expect(
            exit::USAGE,
            if mistake.is_empty() {
                "ENVOY_PATH"
            } else {
                mistake
            },
        );
        // Two rows have the password `sesame`.
        assert!(!format!("{checked:?}{started:?}").contains("sesame"));
    }
}

#[test]
fn init_writes_every_option_and_no_secret_and_the_snippet_leaves_them_out() {
    let scratch = Scratch::new();
    let run = |line: &str| run_in(scratch.path(), &line.split(' ').collect::<Vec<_>>());

    run("init --upstream 127.0.0.1:8080 --scope header:x-account-id --path /api/ --path /api --path /")
        .expect(0, "next: idempotency run\n");
    let yaml = read(scratch.path().join("idempotency.yaml"));
    assert!(
        yaml.lines().count() < 70 && yaml.contains("on_abandoned: retain"),
        "{yaml}"
    );
    assert!(
        yaml.contains(r#"store: "records.db""#) && !yaml.contains("shared_data"),
        "{yaml}"
    );

    run("validate --strict").expect(
        0,
        "ok, rules api, api.put-delete, api.2, api.2.put-delete, default",
    );

    assert_snippet_leaves_out_the_options_of_run(&scratch);
    assert_no_password_of_the_environment_is_written();
}

/// The user's own Envoy can't open an SQLite file, so `envoy-snippet` needs `--store-service`.
fn assert_snippet_leaves_out_the_options_of_run(scratch: &Scratch) {
    let run = |line: &str| run_in(scratch.path(), &line.split(' ').collect::<Vec<_>>());
    run("envoy-snippet idempotency.yaml")
        .expect(exit::USAGE, "`serve-store --store`")
        .expect(exit::USAGE, "add --store-service");
    let whole = run("envoy-snippet idempotency.yaml --whole --store-service 127.0.0.1:9000")
        .expect(0, "`run` is left out")
        .out;
    assert!(!whole.contains("transparent"));
    run(&format!(
        "validate --strict --allow scope-forgeable {}",
        scratch.put("envoy.yaml", &whole)
    ))
    .expect(0, "ok, rules");
}

#[test]
fn a_file_in_another_folder_names_the_certificate_of_the_folder_where_init_ran() {
    let scratch = Scratch::new();
    let run = |line: &str| run_in(scratch.path(), &line.split(' ').collect::<Vec<_>>());

    std::fs::create_dir(scratch.path().join("sub")).unwrap();
    run("init sub/a.yaml --scope shared --upstream 127.0.0.1:8080 --tls-cert chain --tls-key key")
        .expect(0, "run --config sub/a.yaml");
    // The certificate doesn't exist, so the finding shows where it was looked for.
    run("validate sub/a.yaml").expect(exit::FINDINGS, "run.tls_cert: sub/../chain");
}

/// Runs `init -`, which prints the file instead of writing it.
fn print_init(scratch: &Scratch, options: &str) -> Ended {
    let line = format!("init - --upstream 127.0.0.1:8080 {options}");
    run_in(scratch.path(), &line.split(' ').collect::<Vec<_>>())
}

#[test]
fn options_of_init_combine_with_recipes() {
    let scratch = &Scratch::new();
    print_init(scratch, "--recipe stripe --path /hooks/s")
        .expect(0, r#"path: { prefix: "/hooks/s" } }"#)
        .expect(0, "on_abandoned: takeover");
    print_init(
        scratch,
        "--recipe checkout --scope shared --optional-key --max-body 2MB",
    )
    .expect(0, "on_abandoned: retain")
    .expect(0, "missing_key: pass");
    print_init(
        scratch,
        "--recipe mcp --scope shared --path /rpc --timeout 2m",
    )
    .expect(0, r#"exact: "/rpc""#)
    .expect(0, r#"timeout: "2m""#);
}

#[test]
fn wrong_options_of_init_are_refused() {
    let scratch = &Scratch::new();
    for (options, mistake) in [
        (
            "--recipe stripe --recipe github --path /hooks",
            "a recipe has one path",
        ),
        ("--path /api/*", "no wildcard"),
        ("--path api", "such as /api/"),
        ("--max-body 17MiB", "at most 16MiB"),
        ("--max-body 5M", "write KB, MB or GB"),
        ("--scope jwt:sub", "needs --jwks"),
        (
            "--scope shared --redis redis://:sesame@127.0.0.1",
            "a password doesn't belong",
        ),
    ] {
        assert!(
            !print_init(scratch, options)
                .expect(exit::USAGE, mistake)
                .err
                .contains("sesame")
        );
    }

    run_in(
        scratch.path(),
        &["init", "-", "--scope=shared", "--listen", "80"],
    )
    .expect(exit::USAGE, "--upstream: missing");
}

fn assert_no_password_of_the_environment_is_written() {
    let ended = Cli::new(&[
        "init",
        "-",
        "--scope=shared",
        "--upstream",
        "127.0.0.1:8080",
    ])
    .env("IDEMPOTENCY_REDIS_URL", "redis://:sesame@127.0.0.1")
    .env("REDIS_PASSWORD", "sesame")
    .run();
    assert!(!ended.expect(0, "records.db").out.contains("sesame"));
}

/// What the command prints for these arguments.
fn help(line: &str) -> String {
    run_in(".".as_ref(), &line.split(' ').collect::<Vec<_>>())
        .expect(0, "")
        .out
}

#[test]
fn the_help_leads_with_what_most_people_need() {
    for subcommand in ["run", "init", "list", "resolve", "validate", "serve-store"] {
        let help = help(&format!("{subcommand} --help"));
        // The long options before the examples, in their order.
        let flags = help
            .split("Example")
            .next()
            .unwrap()
            .lines()
            .filter_map(|line| line.strip_prefix("      --")?.split(' ').next());
        let flags: Vec<&str> = flags.collect();

        assert!(flags.ends_with(&["json", "color"]), "{flags:?}");
        assert!(
            !["run", "init"].contains(&subcommand)
                || flags.starts_with(&["upstream", "scope", "path"]),
            "{flags:?}"
        );
    }
}

#[test]
fn completion_offers_sentinel_only_where_it_works() {
    let completions = help("completions fish");
    let offers = |name: &str| {
        completions.lines().any(|line| {
            line.contains(&format!("subcommand {name}\"")) && line.contains("-l sentinel")
        })
    };
    assert!(offers("list") && !offers("run"));
}
