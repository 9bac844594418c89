//! `idempotency init` writes a file that every subcommand accepts. Without `--upstream`, the file
//! has the embedded store.

use testkit::cli::{Ended, run, run_in};
use testkit::exit;
use testkit::files::read;
use testkit::scratch::Scratch;

const SCOPE: &str = "--scope=header:x-account-id";
/// One caller may fill only this part of the embedded store. The rest is kept for other callers.
const SHARE_OF_ONE_CALLER: f64 = 0.75;

#[test]
fn the_file_is_short_and_valid_alone_and_in_a_bootstrap() {
    for options in [
        &[SCOPE][..],
        &[SCOPE, "--inline", "--on-abandoned", "takeover"],
        &["--timeout", "2m", "--scope", "header:On"],
    ] {
        let folder = tempfile::tempdir().unwrap();
        let run = |arguments: &[&str]| run_in(folder.path(), arguments);
        run(&[&["init"], options].concat()).expect(0, "--config idempotency.yaml");
        assert!(read(folder.path().join("idempotency.yaml")).lines().count() < 52);
        run(&["validate", "--strict", "idempotency.yaml"]).expect(0, "ok, rules default");

        let whole = run(&["envoy-snippet", "idempotency.yaml", "--whole"])
            .expect(0, "")
            .out;
        // Only detached execution needs the execution listener.
        assert_eq!(
            whole.contains("idempotency_execute"),
            !options.contains(&"--inline")
        );
        std::fs::write(folder.path().join("envoy.yaml"), whole).unwrap();
        run(&[
            "validate",
            "--strict",
            "--allow=scope-forgeable",
            "envoy.yaml",
        ])
        .expect(0, "ok, rules default");
    }
}

#[test]
fn the_quota_lets_one_caller_reach_the_rate_with_1_kib_responses() {
    let scratch = Scratch::new();
    for (rate, record_ttl) in [(1, "2m"), (10, "24h"), (145, "24h"), (3000, "1h")] {
        let yaml = run(&[
            "init",
            "-",
            SCOPE,
            "--rate",
            &rate.to_string(),
            "--record-ttl",
            record_ttl,
        ])
        .expect(0, "")
        .out;

        let checked = run(&["--json", "validate", &scratch.put("sized.yaml", &yaml)])
            .expect(0, "")
            .json();
        let filter = &checked["files"][0]["filters"][0];
        let of_one_caller =
            filter["sustained_keys_per_second"].as_f64().unwrap() * SHARE_OF_ONE_CALLER;
        assert!((of_one_caller - f64::from(rate)).abs() < 0.01, "{filter}");
        assert!(
            filter["sustained_response_bytes"].as_u64().unwrap() >= 1024,
            "{filter}"
        );
    }
}

#[test]
fn a_rate_or_a_record_ttl_that_the_store_cannot_have_is_refused() {
    // The largest table has 2²⁴ records. 145 keys per second × 86,400 s / 0.75 just fit.
    run(&["init", "-", SCOPE, "--rate", "146"]).expect(exit::USAGE, "shorten --record-ttl");
    run(&["init", "-", SCOPE, "--record-ttl", "1s"]).expect(exit::USAGE, "record_ttl");
}

#[test]
fn a_failure_is_kept_as_long_as_a_response() {
    let scratch = Scratch::new();
    for options in [&[][..], &["--recipe", "checkout"]] {
        let yaml = run(&[
            &["init", "-", SCOPE, "--record-ttl", "30d", "--rate", "1"],
            options,
        ]
        .concat())
        .out;
        assert!(
            yaml.contains("failed_ttl: 30d") || yaml.contains("failed_ttl: 720h"),
            "{yaml}"
        );
        run(&["validate", "--strict", &scratch.put("both.yaml", &yaml)]).expect(0, "ok, rule");
    }
}

#[test]
fn a_store_in_which_failures_can_be_resolved_keeps_them_for_a_week() {
    let scratch = Scratch::new();
    let upstream = "--upstream http://127.0.0.1:1";

    // Each row has the days of `failed_ttl`, or `None` if the file doesn't set it. It is never
    // below `record_ttl`.
    for (options, failed_ttl) in [
        (upstream.to_owned(), Some(7)),
        (format!("{upstream} --store redis://127.0.0.1:1"), Some(7)),
        (format!("{upstream} --record-ttl 2d"), Some(7)),
        (format!("{upstream} --record-ttl 30d"), Some(30)),
        (format!("{upstream} --recipe checkout"), None),
        ("--inline".to_owned(), Some(1)),
        (format!("{upstream} --store embedded"), Some(1)),
    ] {
        let line = format!("init - {SCOPE} {options}");
        let yaml = run(&line.split(' ').collect::<Vec<_>>()).expect(0, "").out;
        let days = yaml
            .lines()
            .find_map(|line| line.trim().strip_prefix("failed_ttl: "))
            .map(|text| idempotency::config::parse_duration(text).unwrap().as_secs() / 86_400);

        assert_eq!(days, failed_ttl, "{options}");
        run(&["validate", "--strict", &scratch.put("week.yaml", &yaml)]).expect(0, "ok, rule");
    }
}

#[test]
fn init_says_that_it_enforces_and_how_to_begin_in_shadow_mode() {
    let scratch = Scratch::new();
    let path = scratch.path().join("idempotency.yaml");

    run_in(
        scratch.path(),
        &["init", "--upstream", "http://127.0.0.1:1", SCOPE],
    )
    .expect(0, "without an Idempotency-Key header will get 400")
    .expect(0, "add the line `mode: shadow` to `defaults`");

    let as_advised = read(&path).replace("\ndefaults:\n", "\ndefaults:\n  mode: shadow\n");
    let checked = run(&["validate", &scratch.put("shadow.yaml", &as_advised)]);
    checked.expect(0, "shadow");
}

#[test]
fn a_shared_store_gets_advice_and_settle_gets_a_caller_that_is_no_secret() {
    let scratch = Scratch::new();
    let init = |options: &str| {
        let line = format!("init --force --upstream http://127.0.0.1:1 {options}");
        run_in(scratch.path(), &line.split(' ').collect::<Vec<_>>()).expect(0, "wrote")
    };
    let written = || read(scratch.path().join("idempotency.yaml"));

    // Only a store that other services can share gets the advice, and the file doesn't change for
    // it.
    assert!(
        !init("--scope shared --store records.db")
            .out
            .contains("namespace")
    );
    init("--scope shared --store postgres://a@127.0.0.1:1/a")
        .expect(0, "give each its own `namespace`");
    assert!(!written().contains("namespace"));

    // An API key is a secret, so `init` doesn't store the caller as a label by itself.
    let settle = "--settle http://127.0.0.1:1/open --scope";
    init(&format!("{settle} header:x-api-key"))
        .expect(0, "--labels method,path,key,caller adds them");
    assert!(written().contains("  labels: [method, path, key]\n"));

    // The subject of a token is no secret, so it becomes a label.
    let tokens = init(&format!(
        "{settle} jwt:sub --jwks http://127.0.0.1:1/keys --jwt-issuer a --jwt-audience b"
    ));
    assert!(
        written().contains("key, caller]") && !tokens.err.contains("--settle"),
        "{tokens:?}"
    );
}

#[test]
fn a_file_is_only_replaced_on_request() {
    let scratch = Scratch::new();
    let file = scratch.put("idempotency.yaml", "mine");
    run(&["init", &file, SCOPE]).expect(exit::REFUSED, "would erase your edits");
    // Not even `--force` replaces it if an option is wrong.
    run(&["init", &file, "--force", "--scope", "header:two words"])
        .expect(exit::USAGE, "two words");
    assert_eq!(read(&file), "mine");

    run(&["init", &file, "--force", SCOPE]).expect(0, "wrote");
    assert!(
        read(&file).contains("execution: detached") && read(&file).contains("on_abandoned: retain")
    );
}

/// Adds a scope to the options, unless they name a webhook's recipe, which has its own.
fn with_scope(options: &str) -> String {
    let is_webhook = envoy_templates::recipe::WEBHOOKS
        .iter()
        .any(|recipe| options.contains(recipe.name));
    if is_webhook {
        options.to_owned()
    } else {
        format!("{SCOPE} {options}")
    }
}

/// The Envoy bootstrap that `envoy-snippet` prints for this configuration.
fn snippet(scratch: &Scratch, yaml: &str) -> Ended {
    run(&["envoy-snippet", &scratch.put("own.yaml", yaml), "--whole"]).expect(0, "")
}

#[test]
fn the_routes_of_the_bootstrap_allow_the_time_that_the_file_says() {
    let scratch = Scratch::new();

    // A detached route ends just before `execute_timeout`, which is 2 min by default. An inline one
    // gets `--timeout`, but at least Envoy's default of 15 s.
    for (options, timeout) in [
        (&[][..], "119.9s"),
        (&["--execute-timeout=5s"], "4.9s"),
        (&["--timeout=2m", "--grpc"], "239.9s"),
        (&["--recipe=checkout", "--timeout=500ms"], "0.45s"),
        (&["--inline", "--timeout=2m"], "120s"),
        (&["--inline", "--timeout=5s"], "15s"),
    ] {
        let yaml = run(&[&["init", "-", SCOPE], options].concat())
            .expect(0, "")
            .out;
        let whole = snippet(&scratch, &yaml).out;
        let timeouts: Vec<_> = whole
            .lines()
            .filter_map(|line| line.trim().strip_prefix("timeout: "))
            .collect();
        assert!(
            !timeouts.is_empty() && timeouts.iter().all(|it| *it == timeout),
            "{timeouts:?}"
        );

        run(&[
            "validate",
            "--strict",
            "--allow=on_failure",
            "--allow=scope-forgeable",
            &scratch.put("envoy.yaml", &whole),
        ])
        .expect(0, "ok, rule");
    }

    // The snippet without `--whole` names the default limit too.
    let usual = scratch.put("usual.yaml", &run(&["init", "-", SCOPE]).out);
    run(&["envoy-snippet", &usual]).expect(0, " timeout: 119.9s");
}

#[test]
fn the_route_has_the_time_of_the_rule_that_needs_the_longest() {
    let scratch = Scratch::new();
    let slow =
        "rules:\n- { name: slow, match: { path: { prefix: /slow } }, execute_timeout: 5m }\n";
    snippet(
        &scratch,
        &run(&["init", "-", SCOPE]).out.replace("rules:\n", slow),
    )
    .expect(0, " timeout: 299.9s");
}

#[test]
fn a_request_outlasts_its_client_and_only_a_durable_store_gets_labels_and_no_recipe_labels_its_key()
{
    let scratch = Scratch::new();
    // Each row has the options, and all lines of the file that are labels or time limits.
    #[rustfmt::skip]
    let rows = [
        ("", "execute_timeout: 2m, respond_timeout: 30s, wait_timeout: 30s"),
        ("--execute-timeout 10s", "execute_timeout: 10s, wait_timeout: 10s"),
        ("--execute-timeout 5m", "execute_timeout: 5m, respond_timeout: 30s, wait_timeout: 30s"),
        ("--upstream UP", "execute_timeout: 2m, respond_timeout: 30s, wait_timeout: 30s, labels: [method, path, key]"),
        (
            "--upstream UP --timeout 5m --labels error,caller --labels error",
            "execute_timeout: 10m, respond_timeout: 5m, wait_timeout: 5m, labels: [caller, error]",
        ),
        ("--upstream UP --timeout 5s --execute-timeout 5s", "execute_timeout: 5s, wait_timeout: 5s, labels: [method, path, key]"),
        ("--upstream UP --timeout 1h", "execute_timeout: 1h, wait_timeout: 5m, labels: [method, path, key]"),
        ("--upstream UP --inline", "wait_timeout: 30s, labels: [method, path, key]"),
        ("--recipe slack", "execute_timeout: 30s"),
        ("--recipe slack --timeout 2s --execute-timeout 1m", "execute_timeout: 1m, respond_timeout: 2s"),
        ("--upstream UP --recipe paypal-ipn", "labels: [method, path], execute_timeout: 2m, respond_timeout: 1m"),
        ("--upstream UP --recipe checkout --labels error", "labels: [error], execute_timeout: 2m, respond_timeout: 30s"),
        ("--upstream UP --recipe github", "labels: [method, path], wait_timeout: 8s"),
    ];

    for (options, expected) in rows {
        let line = format!(
            "init - {}",
            with_scope(&options.replace("UP", "127.0.0.1:1"))
        );

        let yaml = run(&line.split_whitespace().collect::<Vec<_>>())
            .expect(0, "")
            .out;

        let is_wanted = |line: &&str| line.starts_with("labels: ") || line.contains("_timeout: ");
        assert_eq!(
            yaml.lines()
                .map(str::trim)
                .filter(is_wanted)
                .collect::<Vec<_>>()
                .join(", "),
            expected,
            "{options}"
        );
        run(&["validate", "--strict", &scratch.put("own.yaml", &yaml)]).expect(0, "ok, rule");
    }
}

#[test]
fn a_detached_rule_waits_for_two_thirds_of_its_shorter_timeout_and_at_most_10_seconds() {
    for (options, expected) in [
        ("", Some("10s")),
        ("--timeout 5m", Some("10s")),
        ("--timeout 9s", Some("6s")),
        ("--execute-timeout 1s", Some("666ms")),
        ("--recipe slack --timeout 3s", Some("2s")),
        ("--inline", None),
    ] {
        let line = format!("init - --upstream 127.0.0.1:1 {}", with_scope(options));
        let yaml = run(&line.split_whitespace().collect::<Vec<_>>())
            .expect(0, "")
            .out;

        let written = yaml
            .lines()
            .find_map(|line| line.trim().strip_prefix("wait_for_service: "));
        assert_eq!(written, expected, "{options}");
    }
}

#[test]
fn time_limits_and_labels_that_contradict_other_options_are_refused() {
    #[rustfmt::skip]
    let rows = [
        ("init - --timeout 1m --execute-timeout 5s", "--execute-timeout: got 5s, expected at least the timeout of 1m"),
        ("run --upstream 127.0.0.1:1 --scope shared --timeout 1m --execute-timeout 5s", "--execute-timeout: got 5s"),
        ("init - --inline --execute-timeout 1m", "cannot be used with"),
        ("init - --scope shared --recipe mcp --execute-timeout 1m", "recipes are inline"),
        ("init - --recipe stripe --labels path,key", "can hold a token"),
        ("init - --scope shared --recipe checkout --labels caller", "can hold a token"),
        ("init - --labels order", "expected method, path, key, caller or error"),
        ("run --config own.yaml --labels key", "cannot be used with"),
        ("run --labels key", "edit its rules"),
    ];
    for (line, mistake) in rows {
        run(&line.split(' ').collect::<Vec<_>>()).expect(exit::USAGE, mistake);
    }
}

#[test]
fn explain_names_both_limits_and_the_labels_that_are_stored() {
    let scratch = Scratch::new();
    let explain = |run_member: &str| {
        let rule = "{ name: a, scope: [{ authorization: true }], execution: detached, labels: [key, caller] }";
        let file = scratch.put(
            "own.yaml",
            &format!("run: {{ upstream: 127.0.0.1:1, {run_member} }}\nrules: [{rule}]"),
        );
        run(&[
            "explain",
            &file,
            "--path=/",
            "-H",
            "idempotency-key: k",
            "-H",
            "authorization: a",
        ])
    };

    explain("store: records.db, timeout: 5s, execute_timeout: 1m")
        .expect(
            0,
            "as attempt 1, for at most 1m (after 5s the client is told to retry, and it goes on)",
        )
        .expect(0, " key, until the request has completed");

    // Records in Envoy's memory have no labels.
    let out = explain("timeout: 5s")
        .expect(0, "as attempt 1, for at most 5s\n")
        .out;
    assert!(!out.contains("until the request has completed"), "{out}");
}

/// `settle` stores an answer only for a record whose labels have the key and the caller.
#[test]
fn init_says_when_settle_could_store_no_answer() {
    let init = [
        "init",
        "-",
        "--upstream",
        "127.0.0.1:1",
        "--settle",
        "http://127.0.0.1:1/settle",
    ];

    assert!(
        run(&[&init[..], &[SCOPE]].concat())
            .expect(0, "")
            .err
            .contains("its labels lack caller")
    );

    assert_eq!(
        run(&[&init[..], &[SCOPE, "--labels", "key,caller"]].concat())
            .expect(0, "")
            .err,
        ""
    );

    // A cookie is a credential, so the advice can't be to add the label.
    let said = run(&[&init[..], &["--scope", "cookie:session"]].concat())
        .expect(0, "")
        .err;
    assert!(
        said.contains("never a label") && !said.contains("[key, caller]"),
        "{said}"
    );
}
