//! Events whose key has a part that is missing, empty or not plain ASCII.

use simulation::proxy::Request;

use super::OK;
use super::endpoint::{Endpoint, STORES, Store};
use super::senders::{SENDERS, named};

#[test]
fn a_resent_paypal_message_with_a_new_signature_runs_again() {
    let sender = named("paypal-ipn");
    let mut endpoint = Endpoint::for_sender(sender, Store::SharedData);
    // The signature, `SECRET` in the sender's template, is a part of the key.
    let resent = sender.changed("e1", 1, ("SECRET", "another&resend=true"));
    assert_eq!(
        (
            endpoint.deliver("e1", &[]),
            endpoint.send(&resent),
            endpoint.runs
        ),
        (true, OK, 2)
    );
}

/// Asserts that each request is an event of its own, and runs once.
fn assert_each_runs_once(recipe: &str, requests: &[Request]) {
    for store in STORES {
        let mut endpoint = Endpoint::for_sender(named(recipe), store);
        for (earlier_events, request) in requests.iter().enumerate() {
            assert_eq!(endpoint.send(request), OK, "{request:?}");
            assert_eq!(endpoint.send(request), OK, "the duplicate of {request:?}");
            assert_eq!(endpoint.runs, earlier_events + 1, "{request:?}");
        }
    }
}

#[test]
fn an_event_with_a_missing_empty_or_unusual_part_runs_once() {
    // The key is made of `txn_id`, `payment_status` and `verify_sign`. Each message replaces the
    // whole body.
    let paypal = named("paypal-ipn");
    let messages = [
        "txn_id=&payment_status=Completed&verify_sign=A1",
        "txn_id=&payment_status=Completed&verify_sign=A2",
        "txn_id=T1&payment_status=&verify_sign=A3",
        "txn_id=T1&payment_status=Pending&verify_sign=",
        "txn_id=T1&payment_status=Completed",
        "txn_id=T1&last_name=M%FCller",
    ];
    assert_each_runs_once(
        "paypal-ipn",
        &messages.map(|body| paypal.changed("", 0, (paypal.body, body))),
    );
}

#[test]
fn an_event_with_a_null_empty_or_unusual_json_value_runs_once() {
    // Slack's token and Adyen's merchant account are parts of their keys.
    for (recipe, part) in [("slack", r#""first-SECRET""#), ("adyen", r#""ShopEU""#)] {
        let values = [
            ("e1", "null"),
            ("e2", r#""""#),
            ("e2", r#""a b""#),
            ("e2", r#""a ü""#),
        ];
        assert_each_runs_once(
            recipe,
            &values.map(|(id, value)| named(recipe).changed(id, 0, (part, value))),
        );
    }
}

#[test]
fn an_sns_message_without_its_headers_runs_once() {
    // Without its headers, an SNS message is known by the ID in its body.
    let without_headers = |id| {
        let request = named("sns").delivery(id, 0);
        request
            .without("x-amz-sns-message-id")
            .without("x-amz-sns-subscription-arn")
    };
    assert_each_runs_once("sns", &["m1", "m2"].map(without_headers));
}

#[test]
fn a_cloudevent_runs_once_whatever_characters_its_id_has() {
    // One of these senders has the ID in a header, and the other in the body.
    let modes = SENDERS
        .iter()
        .filter(|sender| sender.recipe == "cloudevents");
    let ids = ["order 1", "order 2", "a, b", "größe", "grüße", "注文 1"];
    for sender in modes {
        assert_each_runs_once("cloudevents", &ids.map(|id| sender.delivery(id, 0)));
    }
}

#[test]
fn escapes_in_the_id_of_a_structured_cloudevent_are_not_decoded() {
    // In structured mode, the ID is in the JSON body.
    let structured = SENDERS
        .iter()
        .find(|sender| sender.body.contains("specversion"))
        .unwrap();
    let similar = ["a b c", "a%20b%20c", "a%20b c", "a b%20c"];
    assert_each_runs_once("cloudevents", &similar.map(|id| structured.delivery(id, 0)));
}

#[test]
fn an_event_whose_id_is_empty_passes() {
    let sender = named("adyen");
    let (mut endpoint, request) = (
        Endpoint::for_sender(sender, Store::SharedData),
        sender.delivery("", 0),
    );
    // Without a key, both deliveries run.
    assert_eq!(
        (
            endpoint.send(&request),
            endpoint.send(&request),
            endpoint.runs
        ),
        (OK, OK, 2)
    );
}
