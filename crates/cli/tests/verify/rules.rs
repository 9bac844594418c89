//! With `--config`, the checks expect what the request's rule promises.
//!
//! The service is unprotected, unless a test scripts its replies.

use serde_json::json;
use testkit::cli::run;
use testkit::scratch::Scratch;
use testkit::verify::{Service, curl};
use testkit::{Behaviour, Reply, exit};

use super::command;

/// Writes the file of a recipe, and returns its path.
pub fn recipe(scratch: &Scratch, name: &str) -> String {
    let mut init = vec!["init", "-", "--recipe", name];
    if envoy_templates::recipe::APIS
        .iter()
        .any(|api| api.name == name)
    {
        init.push("--scope=header:x-account-id");
    }
    scratch.put(&format!("{name}.yaml"), &run(&init).expect(0, "").out)
}

/// `REAL` marks the value that must get a fresh key, and `KEPT` one that must stay.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_place_that_the_rule_reads_gets_a_fresh_key() {
    let (service, scratch) = (Service::start(command).await, Scratch::new());
    let item = json!({"eventCode": "KEPT", "pspReference": "REAL", "success": "true"});
    let adyen = json!({"notificationItems": [{"NotificationRequestItem": item}]});

    // Each row has a webhook's recipe, and the curl options of one of its events.
    for (name, rest) in [
        (
            "stripe",
            r#"--json '{"data":[{"id":"KEPT"},{}],"id":"evt_REAL"}'"#,
        ),
        ("slack", r#"--json '{"token":"KEPT","event_id":"REAL"}'"#),
        ("adyen", &format!("--json '{adyen}'")),
        (
            "paypal-ipn",
            "-d 'txn_id=REAL&payment_status=KEPT&verify_sign=s'",
        ),
        ("cloudevents", "-H 'ce-source: KEPT' -H 'ce-id: REAL' -d 1"),
    ] {
        let request = format!(
            "curl http://{}/webhooks/{name} {rest}",
            service.service.addr()
        );
        service
            .verify(&request, &["--config", &recipe(&scratch, name)])
            .fails("retry", "ran again")
            .ended(exit::FINDINGS, 2);

        let seen = service.service.requests().pop().unwrap();
        let sent = format!(
            "{:?}{}",
            ["ce-source", "ce-id"].map(|header| seen.header(header)),
            String::from_utf8_lossy(&seen.body)
        );
        assert!(
            sent.contains("KEPT") && !sent.contains("REAL") && seen.key().is_none(),
            "{name}: {sent}"
        );
    }
}

/// Stripe's rule covers `/webhooks/stripe` and reads the body's `id`, which this request lacks.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_sent_without_a_rule_or_without_the_key_that_it_reads() {
    let (service, scratch) = (Service::start(command).await, Scratch::new());
    let stripe = recipe(&scratch, "stripe");

    // Each row has a path, a flag, and words of the error.
    for (path, more, says) in [
        ("/other", "--yes", "no enforced rule"),
        ("/webhooks/stripe", "--yes", "no key that can be replaced"),
        ("/other", "--rule=stripe", "no key that can be replaced"),
        ("/other", "--rule=none", "no rule that --rule names"),
    ] {
        run(&[
            "verify",
            "--config",
            &stripe,
            more,
            "--curl",
            &curl(service.service.addr(), path),
        ])
        .expect(exit::USAGE, says);
    }

    assert_eq!(service.service.requests().len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_sent_if_key_header_names_a_place_that_the_rule_does_not_read() {
    let (service, scratch) = (Service::start(command).await, Scratch::new());
    let stripe = recipe(&scratch, "stripe");

    let event = format!(
        "curl http://{}/webhooks/stripe --json '{{\"id\":\"a\"}}'",
        service.service.addr()
    );
    run(&[
        "verify",
        "--yes",
        "--config",
        &stripe,
        "--key-header=x-other",
        "--curl",
        &event,
    ])
    .expect(exit::USAGE, "would not get a fresh key");

    assert_eq!(service.service.requests().len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_uses_the_rules_key_format_and_replay_header_and_fails_on_a_deviation() {
    let (service, scratch) = (Service::start(command).await, Scratch::new());
    let rule = json!({
        "name": "a", "scope": "shared", "header": "x-op", "replay_header": "x-again", "missing_key": "pass",
        "key": {"format": "uuid", "syntax": "strict"}, "fingerprint": {"body": false},
    });
    let file = scratch.put(
        "a.json",
        &json!({"store": {"shared_data": {}}, "rules": [rule]}).to_string(),
    );

    // The replies go to the first request, its retry, a new key, and the first key with another
    // body. The last reply is wrong: this rule ignores the body, so it would not report a mismatch.
    let mismatch = Reply::status(422).header("x-idempotency-refusal", "mismatch");
    let replies = vec![
        Reply::ok("a"),
        Reply::ok("a").header("x-again", "true"),
        Reply::ok("b"),
        mismatch,
    ];
    service.service.on("/", Behaviour::Sequence(replies));

    service
        .verify(
            &curl(service.service.addr(), "/"),
            &[
                "--config",
                &file,
                "--skip=other-query,malformed-key,hang-up,race",
            ],
        )
        .has("retry", "pass", "")
        .has(
            "missing-key",
            "skipped",
            "lets a request without a key pass",
        )
        .fails("other-body", "another rule")
        .ended(exit::FINDINGS, 4);

    // The rule's `key` asks for a UUID, which has 36 characters, between two quotes.
    let seen = service.service.requests().pop().unwrap();
    let key = seen.header("x-op").unwrap();
    assert_eq!((key.len(), key.trim_matches('"').len()), (38, 36));
}
