//! The shipped recipes for webhooks, each against a sender that delivers and retries as documented.

mod endpoint;
mod odd_keys;
mod senders;

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use self::endpoint::{Endpoint, Handling, RECIPES, Store, each_sender_and_store};
use self::senders::{SENDERS, at, named, post};
use crate::SECOND;

const OK: Option<u16> = Some(200);
/// The handler answers too late every time, since no sender has more than five deliveries.
const ALWAYS_LATE: [Handling; 5] = [Handling::AnswersLate; 5];
/// GitHub's events can be larger than the 16 MiB that a detached execution can hold, so its recipe
/// executes inline.
const RECIPE_OF_ANY_SIZE: &str = "github";

#[test]
fn each_recipe_has_a_sender_and_says_that_the_handler_may_run_twice() {
    let mut recipes = BTreeSet::new();
    for path in std::fs::read_dir(RECIPES)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        let text = std::fs::read_to_string(&path).unwrap();
        if text.contains("/webhooks/") {
            assert!(text.contains("may run twice"), "{path:?}");
            recipes.insert(path.file_stem().unwrap().to_str().unwrap().to_owned());
        }
    }

    assert_eq!(
        recipes,
        SENDERS.map(|sender| sender.recipe.to_owned()).into()
    );
}

#[test]
fn each_event_runs_once_for_each_endpoint_and_subscriber() {
    for (sender, store) in each_sender_and_store() {
        let (first, path) = (sender.delivery("e1", 0), sender.path);
        // Each differs from the first: by its ID, host, path or query, or as another event under
        // the same ID.
        let mut distinct = vec![
            first.clone(),
            sender.delivery("e2", 0),
            at(first.clone(), "other.test", path),
            at(first.clone(), "hooks.test", &format!("{path}/other")),
            at(first.clone(), "hooks.test", &format!("{path}?shop=1")),
            at(
                first.clone(),
                "hooks.test",
                &format!("{path}?shop=2&token={}", "t".repeat(2000)),
            ),
        ];
        distinct.extend(
            sender
                .siblings
                .iter()
                .map(|change| sender.changed("e1", 0, *change)),
        );

        let mut endpoint = Endpoint::for_sender(sender, store);
        for (before, request) in distinct.iter().enumerate() {
            assert_eq!(
                (endpoint.send(request), endpoint.runs),
                (OK, before + 1),
                "{request:?}"
            );
        }

        // The second delivery of each runs nothing.
        for request in &distinct {
            assert_eq!(
                (endpoint.send(request), endpoint.runs),
                (OK, distinct.len()),
                "{request:?}"
            );
        }
    }
}

#[test]
fn a_duplicate_is_acknowledged_until_the_last_retry_whatever_changed() {
    for (sender, store) in each_sender_and_store() {
        let mut endpoint = Endpoint::for_sender(sender, store);
        assert!(endpoint.deliver("e1", &[]));
        endpoint.idle(Duration::from_secs(*sender.retries.last().unwrap()));

        // The duplicates differ from the first delivery in a header or in an added field.
        let later_attempt = 7;
        let again = sender
            .delivery("e1", later_attempt)
            .with("user-agent", "newer");
        let mut duplicates = vec![again.clone()];
        if sender.body.starts_with('{') {
            duplicates.push(again.with("content-type", "text/plain"));
            duplicates.push(sender.changed("e1", 1, ("{", "{ \"added\": true, ")));
        } else {
            duplicates.push(sender.changed("e1", 1, ("&verify_sign", "&resend=true&verify_sign")));
        }

        for duplicate in duplicates {
            assert_eq!(
                (endpoint.send(&duplicate), endpoint.runs),
                (OK, 1),
                "{duplicate:?}"
            );
        }
    }
}

#[test]
fn a_cloudevent_is_the_same_in_both_modes() {
    let mut endpoint = Endpoint::for_sender(named("cloudevents"), Store::SharedData);
    let modes = SENDERS
        .iter()
        .filter(|sender| sender.recipe == "cloudevents");
    let statuses: Vec<_> = modes
        .map(|sender| endpoint.send(&sender.delivery("e1", 0)))
        .collect();
    assert_eq!((statuses, endpoint.runs), (vec![OK, OK], 1));
}

#[test]
fn a_duplicate_is_acknowledged_if_the_response_was_not_kept() {
    for (sender, store) in each_sender_and_store() {
        let mut endpoint = Endpoint::for_sender(sender, store);
        let first = endpoint.begin(&sender.delivery("e1", 0));
        // The response is above the 256 KiB that are kept.
        endpoint.respond(first, 200, vec![b'x'; 300_000]);
        let again = endpoint.begin(&sender.delivery("e1", 1));
        assert_eq!(
            (endpoint.proxy.outcome(again).as_str(), endpoint.runs),
            ("200 response-not-kept", 1)
        );
    }
}

/// The recipes refuse a duplicate with 503 in place of 409, because every sender retries a 503.
#[test]
fn a_duplicate_of_a_running_event_is_retried() {
    for (sender, store) in each_sender_and_store() {
        for (status, runs) in [(200, 1), (500, 2)] {
            let mut endpoint = Endpoint::for_sender(sender, store);
            let first = endpoint.begin(&sender.delivery("e1", 0));
            assert_eq!(
                (endpoint.send(&sender.delivery("e1", 1)), endpoint.runs),
                (Some(503), 1)
            );

            // The sender's next retry runs only if the first delivery has failed.
            endpoint.respond(first, status, "");
            assert_eq!((endpoint.deliver("e1", &[]), endpoint.runs), (true, runs));
        }
    }
}

/// The first delivery stalls, the second meets a store that is down, and the third runs.
#[test]
fn an_event_that_meets_a_failed_store_or_stalls_is_retried() {
    for (sender, store) in each_sender_and_store() {
        let mut endpoint = Endpoint::for_sender(sender, store);
        stall_a_delivery(&mut endpoint);
        assert_delivery_is_refused_while_the_store_is_down(&mut endpoint);
        assert_eq!((endpoint.deliver("e1", &[]), endpoint.runs), (true, 1));
    }
}

/// Sends only the head of a delivery. A recipe that has forwarded it waits until the sender leaves.
/// Any other refuses it after `body_timeout` (15 s), with a status that the sender retries.
fn stall_a_delivery(endpoint: &mut Endpoint) {
    let sender = endpoint.sender;
    let stalled = endpoint.proxy.begin(&sender.delivery("e1", 0));
    endpoint.pass(16 * SECOND);
    if endpoint.proxy.executions.contains(&stalled) {
        endpoint.proxy.disconnect(stalled);
    } else {
        let status = endpoint.proxy.received[&stalled].status;
        assert!((sender.is_retried)(status));
    }
}

fn assert_delivery_is_refused_while_the_store_is_down(endpoint: &mut Endpoint) {
    let retry = endpoint.sender.delivery("e1", 1);
    endpoint.set_store_down(true);
    assert_eq!((endpoint.send(&retry), endpoint.runs), (Some(503), 0));
    endpoint.set_store_down(false);
}

#[test]
fn an_event_runs_again_after_a_failure_or_an_unknown_outcome() {
    use Handling::{
        Answers, DropsTheConnection, EnvoyCrashes, OutlastsTheRoute, OutlastsTheSender,
    };
    for (sender, store) in each_sender_and_store() {
        for troubles in [
            &[Answers(500)][..],
            &[OutlastsTheSender],
            &[DropsTheConnection],
            &[OutlastsTheRoute],
            &[EnvoyCrashes],
            &[OutlastsTheRoute, DropsTheConnection, Answers(502)],
        ] {
            let mut endpoint = Endpoint::for_sender(sender, store);
            // The handler runs once for each trouble and once to succeed. A second delivery adds no
            // run.
            for delivery in [troubles, &[]] {
                let is_delivered = endpoint.deliver("e1", delivery);
                assert_eq!(
                    (is_delivered, endpoint.runs),
                    (true, troubles.len() + 1),
                    "{troubles:?}"
                );
            }
        }
    }
}

#[test]
fn a_handler_that_is_slower_than_its_sender_runs_once_if_the_rule_holds_the_body() {
    for (sender, store) in each_sender_and_store() {
        let takes_any_size = sender.recipe == RECIPE_OF_ANY_SIZE;
        // An inline request ends when its sender gives up, so every retry runs and none succeeds.
        let expected = if takes_any_size {
            (false, sender.retries.len() + 1)
        } else {
            (true, 1)
        };

        let mut endpoint = Endpoint::for_sender(sender, store);
        assert_eq!(
            (endpoint.deliver("e1", &ALWAYS_LATE), endpoint.runs),
            expected
        );
    }
}

#[test]
fn a_recipe_of_any_size_can_be_detached_as_the_page_shows() {
    let page = testkit::files::read("docs/reference/recipes.md");
    // The page's first YAML block has the settings.
    let block = page
        .split("```")
        .find_map(|block| block.strip_prefix("yaml\n"))
        .unwrap();
    let mut settings: serde_json::Value = serde_saphyr::from_str(block).unwrap();
    settings["max_request_body_bytes"] = json!("1MiB");

    let mut endpoint = Endpoint::with(named(RECIPE_OF_ANY_SIZE), Store::SharedData, &settings);
    assert_eq!(
        (endpoint.deliver("e1", &ALWAYS_LATE), endpoint.runs),
        (true, 1)
    );
}

#[test]
fn both_spellings_of_a_header_name_the_same_event() {
    for (recipe, usual, other) in [
        ("standard-webhooks", "webhook-id", "svix-id"),
        ("shopify", "x-shopify-webhook-id", "shopify-webhook-id"),
    ] {
        let mut endpoint = Endpoint::for_sender(named(recipe), Store::SharedData);
        let nameless = endpoint.sender.delivery("", 0).without(usual);
        // The first request runs, and the other two are its duplicates.
        for names in [&[other][..], &[usual], &[usual, other]] {
            let request = names
                .iter()
                .fold(nameless.clone(), |request, name| request.with(name, "e1"));
            assert_eq!(
                (endpoint.send(&request), endpoint.runs),
                (OK, 1),
                "{names:?}"
            );
        }
    }
}

#[test]
fn a_stripe_event_that_is_resent_after_30_days_runs_again_unless_its_record_lasts_longer() {
    for (settings, runs) in [(json!({}), 2), (json!({"record_ttl": "31d"}), 1)] {
        let mut endpoint = Endpoint::with(named("stripe"), Store::SharedData, &settings);
        assert!(endpoint.deliver("e1", &[]));
        endpoint.idle(Duration::from_hours(30 * 24));
        assert_eq!((endpoint.deliver("e1", &[]), endpoint.runs), (true, runs));
    }
}

/// Someone sends a call with the event's ID before the sender does. The handler refuses it, or the
/// forger disconnects. The real event must still run, which makes two runs.
#[test]
fn a_forged_call_that_is_refused_or_disconnects_leaves_the_event_its_place() {
    let refusals = [302, 400, 401, 403, 404, 500].map(Handling::Answers);
    for (sender, store) in each_sender_and_store() {
        for handling in refusals.into_iter().chain([Handling::OutlastsTheSender]) {
            let mut endpoint = Endpoint::for_sender(sender, store);
            // The forged call even has the genuine secret, so it has the same key as the real
            // event.
            let made_up_attempt = 9;
            endpoint.attempt(&sender.delivery("e1", made_up_attempt), handling);
            let is_detached = endpoint.proxy.executions.is_empty();
            if is_detached && matches!(handling, Handling::OutlastsTheSender) {
                // The forged call is still running, so the event may take a retry.
                assert_eq!(
                    (endpoint.deliver("e1", &[]), endpoint.runs),
                    (true, 2),
                    "{handling:?}"
                );
            } else {
                assert_eq!(
                    (endpoint.send(&sender.delivery("e1", 0)), endpoint.runs),
                    (OK, 2),
                    "{handling:?}"
                );
            }
        }
    }
}

/// GitHub doesn't retry by itself, so its recipe makes a duplicate wait and doesn't refuse it.
#[test]
fn githubs_only_delivery_waits_for_the_end_of_a_forged_call() {
    let sender = named("github");
    let mut endpoint = Endpoint::for_sender(sender, Store::SharedData);
    let forged = endpoint.begin(&sender.forgery("e1"));
    let real = endpoint.begin(&sender.delivery("e1", 0));
    endpoint.pass(SECOND);
    endpoint.respond(forged, 401, "");
    endpoint.pass(2 * SECOND);
    assert_eq!(endpoint.proxy.executions, [forged, real]);
}

/// Their keys include the secret, so a forged call has another key than the real event.
#[test]
fn a_handler_for_slack_or_paypal_may_answer_before_it_verifies() {
    for sender in SENDERS
        .into_iter()
        .filter(|sender| ["slack", "paypal-ipn"].contains(&sender.recipe))
    {
        let mut endpoint = Endpoint::for_sender(sender, Store::SharedData);
        assert_eq!(endpoint.send(&sender.forgery("e1")), OK);

        let without_a_secret = sender
            .body
            .replace("token", "other")
            .replace("verify_sign", "other");
        assert_eq!(
            endpoint.send(&sender.changed("e1", 0, (sender.body, &without_a_secret))),
            OK
        );

        // Both forgeries and the real event have run.
        assert_eq!((endpoint.deliver("e1", &[]), endpoint.runs), (true, 3));
    }
}

#[test]
fn a_handler_that_answers_200_to_a_forged_call_can_release_the_event() {
    let control = json!({"control": {"header": "x-idempotency-control", "release_success": true}});
    for (sender, store) in each_sender_and_store() {
        let mut endpoint = Endpoint::with(sender, store, &control);
        let forged = endpoint.begin(&sender.forgery("e1"));
        endpoint.respond_with(
            forged,
            200,
            &[("x-idempotency-control", "outcome=release")],
            "",
        );
        assert_eq!((endpoint.deliver("e1", &[]), endpoint.runs), (true, 2));
    }
}

#[test]
#[rustfmt::skip]
fn handshakes_and_formats_without_an_id_reach_the_handler_each_time() {
    for (recipe, method, media_type, body) in [
        ("slack", "POST", "application/json", r#"{"type": "url_verification", "token": "t", "challenge": "c"}"#),
        ("slack", "POST", "application/x-www-form-urlencoded", "token=t&command=%2Fdeploy"),
        ("cloudevents", "OPTIONS", "text/plain", ""),
        ("cloudevents", "POST", "application/cloudevents-batch+json", r#"[{"id": "1", "source": "/a"}]"#),
        ("adyen", "POST", "text/xml", "<Envelope/>"),
        ("adyen", "POST", "application/json", r#"{"type": "balancePlatform.transfer.created", "data": {}}"#),
    ] {
        let mut endpoint = Endpoint::for_sender(named(recipe), Store::SharedData);
        let request = post(endpoint.sender.path, body)
            .with(":method", method)
            .with("content-type", media_type);
        assert_eq!(
            (
                endpoint.send(&request),
                endpoint.send(&request),
                endpoint.runs
            ),
            (OK, OK, 2),
            "{body}"
        );
    }
}

#[test]
fn the_confirmation_of_an_sns_subscription_runs_once() {
    let sender = named("sns");
    let mut endpoint = Endpoint::for_sender(sender, Store::SharedData);
    let confirmation = sender.changed("e1", 0, ("Notification", "SubscriptionConfirmation"));
    let confirmation = confirmation.without("x-amz-sns-subscription-arn");
    assert_eq!(
        (
            endpoint.send(&confirmation),
            endpoint.send(&confirmation),
            endpoint.runs
        ),
        (OK, OK, 1)
    );
}
