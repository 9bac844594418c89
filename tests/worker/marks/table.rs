//! What a request gets, by the record that its mark names.

use idempotency::metrics::Counter;
use serde_json::json;
use simulation::proxy::{Memory, Proxy, Request};

use super::{KEY, REFUSED, Shop, by_token, payment};
use crate::SECOND;

#[test]
fn a_retry_with_a_new_token_gets_424_and_leaves_no_record() {
    for status in [201, 303, 500] {
        for mut shop in Shop::each(&json!({})) {
            shop.execute(&payment("old"), status);

            for token in ["new", "new", "newer"] {
                let id = shop.send(&payment(token));
                let problem = shop.problem(id);
                assert_eq!(shop.proxy.outcome(id), REFUSED);
                assert_eq!(problem["reason"], "other_credential");
                assert_eq!(problem["original_status"], status);
                assert!(problem.get("record").is_none() && problem.get("instance").is_none());
                assert_eq!(
                    shop.proxy.received[&id].line("x-should-retry"),
                    Some("false")
                );
                assert!(shop.proxy.log(id).starts_with("other_credential"));
            }

            shop.assert_stored((1, 1));
            assert_eq!(shop.runs(), 1);
            let counts = [Counter::OtherCredential, Counter::FailedReplies];
            assert_eq!(counts.map(|counter| shop.proxy.count(counter)), [3, 0]);
        }
    }
}

#[test]
fn the_first_token_still_gets_its_replay() {
    for mut shop in Shop::each(&json!({})) {
        shop.execute(&payment("old"), 201);
        assert_eq!(shop.outcome(&payment("new")), REFUSED);
        assert_eq!(shop.outcome(&payment("old")), "replayed 201 paid");
        assert_eq!(shop.runs(), 1);
    }
}

#[test]
fn a_rewritten_cookie_and_another_scheme_count_as_new_credentials() {
    let with_cookie = |value| Request::post(KEY, "amount=1").and("cookie", value);
    let with_scheme = |value| Request::post(KEY, "amount=1").and("authorization", value);

    for (scope, [first, retry]) in [
        (
            json!({"cookie": "sid"}),
            ["sid=1", "sid=2"].map(with_cookie),
        ),
        (
            json!({"authorization": true}),
            ["token X", "Bearer X"].map(with_scheme),
        ),
    ] {
        for mut shop in Shop::each(&json!({"scope": [scope]})) {
            let id = shop.send(&first);
            shop.proxy
                .respond_with(id, 201, &[("set-cookie", "sid=2")], "paid");
            shop.serve();

            assert_eq!((shop.outcome(&retry), shop.runs()), (REFUSED.into(), 1));
            assert_eq!(shop.proxy.count(Counter::ScopeUnstable), 0);
        }
    }
}

#[test]
fn a_retry_gets_409_while_the_first_request_runs() {
    for mut shop in Shop::each(&json!({})) {
        let first = shop.send(&payment("old"));
        assert_eq!(shop.outcome(&payment("new")), "409 in-flight");
        shop.assert_stored((1, 1));

        shop.respond(first, 201);
        assert_eq!(
            (shop.outcome(&payment("new")), shop.runs()),
            (REFUSED.into(), 1)
        );
    }
}

#[test]
fn a_waiting_retry_runs_only_if_the_first_request_has_not_paid() {
    for (status, outcome, runs) in [
        (201, REFUSED, 1),
        (401, "forwarded", 2),
        (403, "forwarded", 2),
    ] {
        for mut shop in Shop::each(&json!({"in_flight": "wait"})) {
            let first = shop.send(&payment("old"));
            let retry = shop.send(&payment("new"));
            shop.pass(SECOND, 10);
            assert_eq!(shop.proxy.outcome(retry), "held");

            shop.respond(first, status);
            shop.pass(SECOND * 2, 20);
            assert_eq!(
                (shop.proxy.outcome(retry).as_str(), shop.runs()),
                (outcome, runs)
            );
        }
    }
}

#[test]
fn a_retry_of_an_abandoned_request_gets_424_even_under_takeover() {
    for on_abandoned in ["retain", "takeover"] {
        for mut shop in Shop::each(&json!({"on_abandoned": on_abandoned})) {
            shop.send(&payment("old"));
            shop.crash_and_outwait_lease();

            let id = shop.send(&payment("new"));
            assert_eq!((shop.proxy.outcome(id), shop.runs()), (REFUSED.into(), 0));
            assert!(shop.problem(id).get("original_status").is_none());
        }
    }
}

#[test]
fn a_released_takeover_keeps_the_mark_of_its_first_attempt() {
    for mut shop in Shop::each(&json!({"on_abandoned": "takeover"})) {
        shop.send(&payment("old"));
        shop.crash_and_outwait_lease();

        shop.execute(&payment("old"), 429);
        assert_eq!(
            (shop.outcome(&payment("new")), shop.runs()),
            (REFUSED.into(), 1)
        );
    }
}

#[test]
fn after_a_4xx_one_retry_with_a_better_token_is_paid() {
    for status in [402, 403, 404] {
        for mut shop in Shop::each(&json!({})) {
            shop.execute(&payment("weak"), status);

            let better = shop.send(&payment("better"));
            assert_eq!(shop.outcome(&payment("best")), "409 in-flight");
            shop.respond(better, 201);

            assert_eq!(shop.outcome(&payment("best")), REFUSED);
            assert_eq!(
                shop.outcome(&payment("weak")),
                format!("replayed {status} paid")
            );
            assert_eq!(shop.runs(), 2);
        }
    }
}

#[test]
fn a_grpc_error_that_stands_for_a_4xx_lets_a_better_token_pay() {
    let call = |token| Request::grpc(KEY, "m").and("authorization", token);

    // OK, PERMISSION_DENIED and INTERNAL.
    for (code, runs) in [(0, 1), (7, 2), (13, 1)] {
        for mut shop in Shop::each(&json!({"grpc": "protect"})) {
            let first = shop.send(&call("Bearer old"));
            shop.proxy.respond_trailers_only(first, code, &[]);
            shop.serve();

            shop.send(&call("Bearer new"));
            assert_eq!(shop.runs(), runs, "status {code}");
        }
    }
}

#[test]
fn a_released_request_leaves_no_mark() {
    for status in [307, 401, 503] {
        let mut shop = Shop::remote(&json!({}), &json!({}));
        shop.execute(&payment("expired"), status);
        // A redirect is kept in a record of its own.
        shop.assert_stored((usize::from(status == 307), 0));

        shop.execute(&payment("new"), 201);
        assert_eq!(
            (shop.outcome(&payment("newer")), shop.runs()),
            (REFUSED.into(), 2)
        );
    }
}

#[test]
fn the_setting_chooses_which_keys_are_marked() {
    for (rule, key, runs) in [
        (json!({}), KEY, 1),
        (json!({}), "order-42", 2),
        (json!({"mark_keys": "all"}), "order-42", 1),
        (json!({"mark_keys": "none"}), KEY, 2),
    ] {
        for mut shop in Shop::each(&rule) {
            shop.execute(&payment("alice").with("idempotency-key", key), 201);
            shop.send(&payment("bob").with("idempotency-key", key));
            assert_eq!(shop.runs(), runs, "{rule} {key}");
        }
    }
}

#[test]
fn another_tenant_another_body_and_a_scope_without_a_credential_run() {
    let with_tenant = json!([{"authorization": true}, {"header": "x-account-id"}]);
    let other_body = Request::post(KEY, "amount=2").and("authorization", "Bearer new");

    for (scope, second) in [
        (
            with_tenant.clone(),
            payment("new").with("x-account-id", "bob"),
        ),
        (with_tenant, other_body),
        (
            json!([{"header": "x-account-id"}]),
            payment("new").with("x-account-id", "bob"),
        ),
    ] {
        for mut shop in Shop::each(&json!({"scope": scope})) {
            shop.execute(&payment("old"), 201);
            assert_eq!(
                (shop.outcome(&second), shop.runs()),
                ("forwarded".into(), 2)
            );
        }
    }
}

#[test]
fn a_key_in_the_body_is_marked() {
    let order = |token| {
        Request::post("", format!(r#"{{"id": "{KEY}"}}"#))
            .and("content-type", "application/json")
            .and("authorization", token)
    };

    for mut shop in Shop::each(&json!({"key": {"from": [{"body": "/id"}]}})) {
        shop.execute(&order("Bearer old"), 201);
        assert_eq!(
            (shop.outcome(&order("Bearer new")), shop.runs()),
            (REFUSED.into(), 1)
        );
    }
}

#[test]
fn shadow_mode_counts_the_retry_and_its_marks_refuse_nothing_later() {
    for mut shop in Shop::each(&json!({"mode": "shadow"})) {
        for token in ["old", "new"] {
            shop.execute(&payment(token), 201);
        }
        let counts = [Counter::ShadowExecuted, Counter::ShadowOtherCredential];
        assert_eq!(counts.map(|counter| shop.proxy.count(counter)), [1, 1]);
        shop.assert_stored((1, 1));

        let enforced = by_token(&json!({}), &json!({}));
        let memory = shop.proxy.memory.clone();
        shop.proxy = match shop.remote {
            Some(_) => Proxy::with_remote_store(&memory, &enforced),
            None => Proxy::new(&memory, &enforced),
        };
        shop.execute(&payment("newer"), 201);
        assert_eq!(
            (shop.outcome(&payment("newest")), shop.runs()),
            (REFUSED.into(), 1)
        );
    }
}

#[test]
fn marks_take_no_room_from_the_records_of_the_embedded_store() {
    let top = json!({"store": {"shared_data": {"max_records": 8}}});
    let mut shop = Shop {
        proxy: Proxy::new(&Memory::default(), &by_token(&top, &json!({}))),
        remote: None,
    };
    let order = |number: u32, token: &str| {
        payment(&format!("{token}{number}")).with("idempotency-key", format!("{KEY}-{number}"))
    };

    for number in 0..6 {
        shop.execute(&order(number, "old"), 201);
    }
    for number in 0..6 {
        assert_eq!(shop.outcome(&order(number, "new")), REFUSED);
    }
    assert_eq!(shop.runs(), 6);
}

#[test]
fn a_second_account_with_its_own_token_is_paid_once() {
    let for_account = |token, account| payment(token).and("stripe-account", account);

    for mut shop in Shop::each(&json!({})) {
        shop.execute(&for_account("alice", "1"), 201);
        shop.execute(&for_account("bob", "2"), 201);

        for account in ["1", "2"] {
            assert_eq!(shop.outcome(&for_account("new", account)), REFUSED);
        }
        assert_eq!(shop.runs(), 2);
    }
}

#[test]
fn the_warning_says_which_retries_still_run_again() {
    for (mark_keys, says) in [
        ("random", "if its key is not random"),
        ("all", "again if its body"),
        ("none", "again, because"),
    ] {
        let settings = super::by_token(&json!({}), &json!({"mark_keys": mark_keys}));
        let config = idempotency::config::load(settings.to_string().as_bytes()).unwrap();

        let mut warnings = config.warnings.iter();
        assert!(
            warnings.any(|warning| warning.contains(says)),
            "{mark_keys}"
        );
    }
}
