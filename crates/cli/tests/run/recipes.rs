//! `idempotency init --recipe` writes files that `validate --strict` and `run` accept.

use std::collections::BTreeSet;

use envoy_templates::recipe;
use envoy_yaml::File;
use serde_json::json;
use testkit::cli::{Running, run, url};
use testkit::exit;
use testkit::files::files;
use testkit::scratch::Scratch;
use testkit::{FakeService, Request};

/// One caller may fill only this part of the embedded store. The rest is kept for other callers.
const SHARE_OF_ONE_CALLER: f64 = 0.75;

/// The arguments of `init -` with these options, and with a scope if a recipe needs one.
fn init(options: &str) -> Vec<&str> {
    let mut arguments = vec!["init", "-"];
    arguments.extend(options.split(' '));

    let has_api = recipe::APIS.iter().any(|api| options.contains(api.name));
    if has_api && !options.contains("--scope") {
        arguments.push("--scope=header:x-account-id");
    }
    arguments
}

fn recipe_names() -> BTreeSet<String> {
    recipe::all().map(|recipe| recipe.name.to_owned()).collect()
}

#[test]
fn each_file_in_the_folder_of_recipes_is_a_recipe() {
    let names = recipe_names();
    let on_disk = files("crates/envoy/templates/recipes", "yaml");
    assert_eq!(
        names,
        on_disk
            .iter()
            .map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned())
            .collect()
    );
}

#[test]
fn every_recipe_is_short_and_valid_alone_and_with_the_others() {
    let scratch = Scratch::new();
    let names = recipe_names();

    // The help and the completions name each recipe.
    let offers = [
        run(&["init", "--help"]).expect(0, "").out,
        run(&["completions", "bash"]).expect(0, "").out,
    ];
    for name in &names {
        assert!(offers.iter().all(|text| text.contains(name)), "{name}");
        let yaml = run(&init(&format!("--recipe {name}"))).expect(0, "").out;
        assert!(yaml.lines().count() < 52, "{yaml}");
        assert_eq!(
            yaml.contains("for webhooks, use"),
            recipe::WEBHOOKS.iter().any(|it| it.name == name)
        );
        run(&["validate", "--strict", &scratch.put("one.yaml", &yaml)])
            .expect(0, &format!("ok, rule {name}"));
    }

    // Each recipe is named twice, in one file.
    let twice: Vec<String> = names
        .iter()
        .chain(&names)
        .map(|name| format!("--recipe={name}"))
        .collect();
    let all = scratch.put("all.yaml", &run(&init(&twice.join(" "))).expect(0, "").out);
    run(&["validate", "--strict", &all]).expect(0, "ok, ");
    let whole = run(&["envoy-snippet", &all, "--whole"]).expect(0, "").out;
    assert!(
        whole.contains("idempotency_execute") && whole.contains("${detail}"),
        "{whole}"
    );
}

#[test]
fn the_store_has_room_for_the_recipes_own_time() {
    // By default the store has room for 10 keys per second for a day: 864,000 keys. If records live
    // for 30 days, a thirtieth of them may be new each day. `--rate 2` gives 2 × 86,400 a day.
    for (options, keys_per_day) in [
        ("--recipe checkout", 864_000),
        ("--recipe checkout --record-ttl 30d", 28_800),
        ("--recipe checkout --record-ttl 30d --rate 2", 172_800),
    ] {
        let written = run(&[&["--json"], &init(options)[..]].concat())
            .expect(0, "")
            .json();

        assert!(
            written["yaml"]
                .as_str()
                .unwrap()
                .contains(&format!(" {keys_per_day} new keys a day")),
            "{written}"
        );
        let of_one_caller =
            written["sustained_keys_per_second"].as_f64().unwrap() * SHARE_OF_ONE_CALLER;
        assert!(
            (of_one_caller - f64::from(keys_per_day) / 86_400.0).abs() < 0.01,
            "{written}"
        );
    }
}

#[test]
fn options_apply_unless_they_contradict_a_recipe() {
    // Each row has the options, the exit code, and a part of the file or of the error.
    #[rustfmt::skip]
    let rows = [
        ("--recipe checkout --scope header:x-shop", 0, r#"scope: [{ header: "x-shop" }, { property: "#),
        ("--recipe stripe --recipe iceberg --scope authorization", 0, "scope: [{ authorization: true }]"),
        ("--recipe mcp --scope shared --inline", 0, "scope: [{ constant: shared }]"),
        ("--recipe github --recipe checkout --timeout 5s", 0, "execute_timeout: 5s"),
        ("--recipe checkout --on-abandoned takeover", 0, "30s\n  on_abandoned: takeover\n"),
        ("--recipe stripe --on-abandoned retain", exit::USAGE, "--on-abandoned: the recipe stripe"),
        ("--recipe stripe --scope shared", exit::USAGE, "--scope: a recipe for webhooks has"),
        ("--recipe stripe --record-ttl 1h", exit::USAGE, "--record-ttl: the recipe stripe keeps records for at least"),
        ("--recipe checkout --inline", exit::USAGE, "--inline: the recipe checkout is detached"),
        ("--recipe slack --timeout 5s", 0, "execute_timeout: 5s"),
        ("--recipe slack --inline --timeout 5s", exit::USAGE, "Pass --timeout to `idempotency run`"),
        ("--recipe mcp --timeout 5s", exit::USAGE, "Pass --timeout to `idempotency run`"),
        ("--recipe adyen --rate 10", exit::USAGE, "Lower --rate"),
        ("--recipe strpie", exit::USAGE, "a similar value exists: 'stripe'"),
        ("--recipe none", exit::USAGE, "possible values: stripe, github"),
    ];
    for (options, code, said) in rows {
        run(&init(options)).expect(code, said);
    }
}

#[test]
fn the_inline_rule_of_a_webhook_differs_only_in_its_execution() {
    let scratch = Scratch::new();
    for recipe in recipe::WEBHOOKS {
        let [usual, inline] = ["", " --inline"].map(|option| {
            run(&init(&format!("--recipe {}{option}", recipe.name)))
                .expect(0, "")
                .out
        });

        // The lines that are neither comments nor about the execution.
        let settings = |yaml: &str| -> BTreeSet<String> {
            let lines = yaml
                .lines()
                .filter(|line| !line.is_empty() && !line.contains('#') && !line.contains("execut"));
            lines.map(str::to_owned).collect()
        };
        assert_eq!(settings(&usual), settings(&inline));

        let of_execution: Vec<_> = inline
            .lines()
            .filter(|line| line.contains("execut"))
            .collect();
        assert_eq!(of_execution, ["  execution: inline"]);

        let (usual, inline) = (
            scratch.put("usual.yaml", &usual),
            scratch.put("inline.yaml", &inline),
        );
        run(&["validate", "--strict", &inline]).expect(0, "ok, ");
        run(&["validate", "--strict", &usual, "--against", &inline]).expect(0, "ok, ");
    }
}

/// A webhook must not inherit `retain`: after a crash its event would be refused, and so be lost.
#[test]
fn the_defaults_of_a_payment_api_do_not_change_a_webhook_that_is_copied_under_them() {
    const DEFAULTS: &str = "defaults: { on_abandoned: retain, on_failure: retain, on_unknown: retain, execution: detached, \
                            execute_timeout: 5s, key: { format: uuid, syntax: strict } }";
    for recipe in recipe::WEBHOOKS {
        // The settings of the recipe's rule that `DEFAULTS` could change.
        let rule = |defaults| {
            let yaml = format!(
                "store: {{ shared_data: {{}} }}\nexecute_cluster: a\n{defaults}\nrules:\n{}",
                recipe.yaml
            );
            let plugin = File {
                name: recipe.name.to_owned(),
                bytes: yaml.into_bytes(),
            }
            .plugin(None)
            .unwrap();

            let rule = idempotency::config::load(&plugin.json)
                .unwrap()
                .rules
                .remove(0);
            format!(
                "{:?}",
                (
                    rule.on_abandoned,
                    rule.on_failure,
                    rule.on_unknown,
                    rule.execution,
                    &rule.key
                )
            )
        };

        assert_eq!(rule(DEFAULTS), rule(""), "{}", recipe.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn run_protects_a_webhook_and_an_api_with_the_file() {
    let (scratch, service) = (Scratch::new(), FakeService::start().await);
    let file = scratch.put("recipes.yaml", "");
    run(&[
        "init",
        &file,
        "--force",
        "--recipe",
        "stripe",
        "--recipe",
        "checkout",
        "--scope=header:x-account-id",
    ])
    .expect(0, "--store records.db");
    let running = Running::start(&url(&service), &["--config", &file]).await;

    // The suggested request has its key where the rule reads it.
    running
        .wait_output(
            r#"/webhooks/stripe -H 'Content-Type: application/json' -d '{"id":"order-1"}'"#,
        )
        .await;

    let event = Request::post("/webhooks/stripe").json(&json!({"id": "order-1"}));
    let checkout = Request::post("/checkout_sessions").json(&json!({}));
    for request in [event, checkout.clone().key("k")] {
        let first = running.ask(&request).await;
        assert!(
            first.ran() && running.ask(&request).await.replays(&first),
            "{first:?}"
        );
    }

    // The recipe gives a refusal the format of its protocol.
    assert_eq!(
        running.ask(&checkout).await.json()["code"],
        "idempotency_key_required"
    );
    assert_eq!(service.requests().len(), 2);
    assert!(
        !running.output().contains("warning"),
        "the file's own comments should allow each finding, so that `run` warns of none"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn run_protects_the_suggested_form() {
    let (scratch, service) = (Scratch::new(), FakeService::start().await);
    let file = scratch.put(
        "paypal.yaml",
        &run(&["init", "-", "--recipe", "paypal-ipn"])
            .expect(0, "")
            .out,
    );
    let running = Running::start(&url(&service), &["--config", &file]).await;

    running
        .wait_output("-d 'txn_id=order-1' -d 'payment_status=order-1' -d 'verify_sign=order-1'")
        .await;
    // The start lines say that an abandoned request runs again, as a webhook needs.
    assert!(
        running.output().contains("runs it again\n"),
        "`retain` would lose events: {}",
        running.output()
    );

    let message = Request::post("/webhooks/paypal-ipn")
        .header("content-type", "application/x-www-form-urlencoded")
        .body("txn_id=order-1&payment_status=order-1&verify_sign=order-1");
    let first = running.ask(&message).await;
    assert!(running.ask(&message).await.replays(&first), "{first:?}");
    assert_eq!(service.requests().len(), 1);
}

#[test]
fn explain_takes_the_scope_of_each_recipe_from_the_request() {
    const ID: &str = "0198c5a2-7b1e-7c3d-9f00-5a1b2c3d4e5f";
    let scratch = Scratch::new();
    // The request has an ID in each place from which any recipe reads its key or its caller.
    let body = json!({"id": ID, "event_id": ID}).to_string();
    let names = [
        "idempotency-key",
        "x-account-id",
        "x-github-delivery",
        "x-shopify-webhook-id",
        "webhook-id",
    ];
    let headers = names.map(|name| format!("--header={name}: {ID}"));

    for recipe in recipe::all() {
        let file = scratch.put(
            "one.yaml",
            &run(&init(&format!("--recipe {}", recipe.name)))
                .expect(0, "")
                .out,
        );

        // The path is the one in the recipe's `match`.
        let matcher = recipe
            .yaml
            .lines()
            .find(|line| line.starts_with("  match:"))
            .unwrap();
        let path = matcher
            .split(' ')
            .find(|word| word.starts_with('/'))
            .unwrap();

        let mut arguments = vec!["explain", &file, "--path", path, "--data", &body];
        arguments.extend(headers.iter().map(String::as_str));
        run(&arguments).expect(0, recipe.name);
    }
}
