//! A recipe that is pasted beside the rule for payments leaves that rule as it was, and each
//! warning says what a retry really gets.

use std::time::Duration;

use testkit::cli::Ended;
use testkit::{
    Barrier, Behaviour, Envoy, FakeService, PATIENCE, Protocol, Redis, Reply, Request, ask,
    ask_until_decided, begin, eventually, new_payment, unique_key,
};

use super::{Folder, REDIS};

const SETTINGS: &str = "idempotency.yaml";
const H1: Protocol = Protocol::Http1;

/// The rule for payments has 2 minutes, as from `init`.
fn with_recipe(store: &str, recipe: &str) -> Folder {
    let folder = Folder::new(&[store]);
    folder.edit(SETTINGS, "mode:", "execute_timeout: 2m\n  mode:");

    paste_recipe(&folder, recipe);
    folder
}

/// Does as the reference says.
fn paste_recipe(folder: &Folder, recipe: &str) {
    let is_api = envoy_templates::recipe::APIS
        .iter()
        .any(|api| api.name == recipe);
    let scope = if is_api {
        " --scope header:x-account-id"
    } else {
        ""
    };
    let printed = folder.run(&format!("init --recipe {recipe}{scope} -")).out;
    let (_, rest) = printed.split_once("\nrules:\n").unwrap();
    let rule = rest.split("\n\n").next().unwrap();
    folder.edit(SETTINGS, "\nrules:\n", &format!("\nrules:\n{rule}\n"));
}

/// Returns the warning that has `text`.
fn warning<'e>(ended: &'e Ended, text: &str) -> &'e str {
    let mut lines = ended.err.lines();
    let found = lines.find(|line| line.starts_with("warning") && line.contains(text));

    found.unwrap_or_else(|| panic!("no warning has {text}: {ended:#?}"))
}

#[test]
fn no_recipe_shortens_the_route_of_the_payments() {
    for recipe in envoy_templates::recipe::all() {
        let folder = with_recipe(REDIS, recipe.name);

        let ended = folder.protect_offline().expect(0, "wrote protected.yaml");

        assert!(!ended.err.contains("[execute-timeout]"), "{ended:#?}");
        let output = folder.text("protected.yaml");
        assert!(output.contains("timeout: 119.9s"), "{}", recipe.name);
    }
}

#[test]
fn no_recipe_adds_a_warning_about_the_settings_to_the_files_of_init() {
    for recipe in envoy_templates::recipe::all() {
        let folder = Folder::new(&[]);
        let options = "--store redis://127.0.0.1:1 --scope header:x-account-id --path /payments";
        let settings = folder
            .run(&format!("init - --envoy envoy.yaml {options}"))
            .out;
        folder.0.put(SETTINGS, &settings);
        paste_recipe(&folder, recipe.name);

        let protected = folder.protect_offline().expect(0, "");
        let validated = folder.run("validate protected.yaml").expect(0, "");

        for said in [protected.err, validated.out] {
            assert!(!said.contains("[config]"), "{}: {said}", recipe.name);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_outlasts_the_time_limit_of_a_webhook_on_its_route() {
    let redis = Redis::start().await;
    let folder = with_recipe(&format!("store: redis://{}", redis.addr()), "stripe");
    folder.edit(SETTINGS, "execute_timeout: 30s", "execute_timeout: 1s");
    let ended = folder.protect_offline().expect(0, "");
    assert!(warning(&ended, "now fails after 1s").contains("its retry runs again"));

    let service = FakeService::start().await;
    let envoy = folder.start_envoy(&service).await;
    let held_payments = service.hold("/payments");
    let (key, payment) = new_payment("/payments");
    let running = begin(&envoy, H1, &payment).await;
    held_payments.wait_arrived(1, PATIENCE).await;

    // The webhook began later, so its end shows that the payment has outlasted that limit.
    let late = Reply::status(200).after(Duration::from_secs(60));
    let replies = Behaviour::Sequence(vec![late, Reply::status(200)]);
    service.on("/webhooks/stripe", replies);
    let event = Request::post("/webhooks/stripe").json(&serde_json::json!({"id": "evt_1"}));
    assert_eq!(ask(&envoy, H1, &event).await.status, 504);

    held_payments.open();
    let first = running.finish().await.unwrap();
    envoy.settled().await;
    assert!(ask(&envoy, H1, &payment).await.replays(&first), "{first:?}");
    assert_eq!(service.executions_of(&key), 1);

    assert!(ask(&envoy, H1, &event).await.ran());
    let is_event = |path: &str| path == "/webhooks/stripe";
    assert_eq!(service.executions(|seen| is_event(&seen.path)), 2);
}

/// Leaves while the service runs the request, and returns the status of the retry.
async fn status_after_leaving(envoy: &Envoy, service: &FakeService, request: &Request) -> u16 {
    let barrier = Barrier::new();
    service.on(&request.path, Behaviour::first_waits(&barrier));
    let pending = begin(envoy, H1, request).await;
    barrier.wait_arrived(1, PATIENCE).await;

    pending.abort();
    eventually("Envoy has cancelled the request", async || {
        envoy.stat("http.ingress.downstream_rq_active").await == 0
    })
    .await;
    envoy.settled().await;

    let (retry, _) = ask_until_decided(envoy, H1, request).await;
    retry.status
}

#[tokio::test(flavor = "multi_thread")]
async fn the_warning_about_inline_rules_is_true_for_each_rule() {
    let redis = Redis::start().await;
    let folder = with_recipe(&format!("store: redis://{}", redis.addr()), "github");
    let detached = "execution: detached\n  execute_timeout: 2m";
    folder.edit(SETTINGS, detached, "execution: inline");

    let ended = folder.protect_offline().expect(0, "");
    assert!(warning(&ended, "rule github: if a client").ends_with("its retry runs again"));
    assert!(warning(&ended, "rule payments: if a client").ends_with("its retry gets 424"));

    let service = FakeService::start().await;
    let envoy = folder.start_envoy(&service).await;
    let event = Request::post("/webhooks/github").header("x-github-delivery", unique_key());
    assert_eq!(status_after_leaving(&envoy, &service, &event).await, 200);
    assert_eq!(service.executions(|seen| seen.path == event.path), 2);

    let (key, payment) = new_payment("/payments");
    assert_eq!(status_after_leaving(&envoy, &service, &payment).await, 424);
    assert_eq!(service.executions_of(&key), 1);
}
