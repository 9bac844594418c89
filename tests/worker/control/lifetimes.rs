//! How long a record lives when the service asks for a `ttl`, in seconds, in its control header.

use idempotency::metrics::{Counter, Gauge};
use serde_json::json;
use simulation::proxy::Request;

use super::{CONTROL, Setup};
use crate::SECOND;

/// A response that asks for a `ttl`, under a rule with `record_ttl: 1h` and `failed_ttl: 10m`.
struct Case {
    /// A 201 completes the record, and a 500 fails it.
    status: u16,
    asked_seconds: u64,
    max_ttl: Option<&'static str>,
    lives_seconds: u64,
}

#[test]
fn a_record_lives_as_long_as_asked_within_the_limits_of_its_rule() {
    #[rustfmt::skip]
    let cases = [
        Case { status: 201, asked_seconds: 300, max_ttl: None, lives_seconds: 300 },
        Case { status: 500, asked_seconds: 300, max_ttl: None, lives_seconds: 300 },
        // Without `max_ttl`, the limit is the rule's `record_ttl` or `failed_ttl`.
        Case { status: 201, asked_seconds: 9_000, max_ttl: None, lives_seconds: 3_600 },
        Case { status: 500, asked_seconds: 9_000, max_ttl: None, lives_seconds: 600 },
        Case { status: 201, asked_seconds: 7_000, max_ttl: Some("2h"), lives_seconds: 7_000 },
        Case { status: 500, asked_seconds: 7_000, max_ttl: Some("2h"), lives_seconds: 7_000 },
        Case { status: 201, asked_seconds: 999_999_999_999_999, max_ttl: Some("2h"), lives_seconds: 7_200 },
        // A record lives for at least two leases, which are 60 s each.
        Case { status: 201, asked_seconds: 0, max_ttl: None, lives_seconds: 120 },
    ];
    for case in &cases {
        assert_life(case);
    }
}

fn assert_life(case: &Case) {
    let mut rule = json!({"record_ttl": "1h", "failed_ttl": "10m", "control": {"header": CONTROL}});
    if let Some(max_ttl) = case.max_ttl {
        rule["control"]["max_ttl"] = json!(max_ttl);
    }
    let control = format!("ttl={}", case.asked_seconds);
    let while_it_lives = if case.status == 201 {
        "replayed 201 it"
    } else {
        "424 failed"
    };

    for mut setup in Setup::each(&rule) {
        setup.execute(case.status, &control);

        // The record is there a second before its end, and gone a second after it.
        setup.skip(case.lives_seconds - 1);
        setup.assert_retry(while_it_lives, &control);
        setup.skip(2);
        setup.assert_retry("runs", &control);

        // If the filter has changed the life that was asked for, it counts that and warns once.
        let overruled = usize::from(case.asked_seconds != case.lives_seconds);
        assert_eq!(
            setup.proxy.count(Counter::ControlOverruled),
            overruled as u64
        );
        assert_eq!(setup.warnings().len(), overruled);
    }
}

#[test]
fn an_unknown_outcome_lives_as_long_as_the_rule_says() {
    let mut setup = Setup::inline(&json!({}));
    let id = setup.post();
    // The head asks for 120 s, but the response then breaks off.
    setup
        .proxy
        .response_head(id, 201, &[(CONTROL, "ttl=120")], false);
    setup
        .proxy
        .cut(id, "upstream_reset_after_response_started{remote_reset}", 0);

    // After 600 s, the failed record is still there.
    setup.skip(600);
    setup.assert_retry("424 failed", "");
}

#[test]
fn a_longer_life_outlasts_the_outbox_and_its_worker() {
    let control = json!({"header": CONTROL, "max_ttl": "1h"});
    let rule =
        json!({"lock_ttl": "1s", "record_ttl": "2s", "failed_ttl": "2s", "control": control});
    for (status, retry) in [(201, "replayed 201 it"), (500, "424 failed")] {
        let mut old = Setup::inline(&rule);
        let id = old.post();

        // The store fails, so the write waits in the outbox.
        old.proxy.shared_data().die_at(0);
        old.respond(id, status, &[(CONTROL, "ttl=600")], "it");
        old.proxy.pass(SECOND * 5);
        assert_eq!(
            old.proxy.gauge(Gauge::Outbox),
            1,
            "the write outlives the rule's record_ttl"
        );

        // The store works again, and the worker ends. The next worker writes the record.
        old.proxy.shared_data().reset();
        old.proxy.end();

        // The record is there 5 + 5 + 580 s after the response, and gone 30 s later.
        let mut new = old.proxy.another();
        new.pass(SECOND * 5);
        new.memory.pass(SECOND * 580);
        assert_eq!((new.retry("b").as_str(), new.executions.len()), (retry, 0));

        new.memory.pass(SECOND * 30);
        assert_eq!(
            (new.retry("b").as_str(), new.executions.len()),
            ("forwarded", 1)
        );
    }
}

#[test]
fn a_response_takes_its_room_in_redis_for_as_long_as_it_lives() {
    let store = json!({"redis": {"cluster": "redis-link", "max_bytes": 1 << 20}});
    let rule = json!({"record_ttl": "10m", "control": {"header": CONTROL, "max_ttl": "2h"}});
    // Each row has the header, the seconds that then pass, and whether the responses have expired
    // by then.
    for (control, pause, has_room) in [("ttl=120", 300, true), ("ttl=7200", 3_600, false)] {
        let mut setup = Setup::new(json!({"store": store}), "inline", &rule);
        let body = "x".repeat(60_000);
        // Runs a request, and returns whether its response was stored with its body.
        let is_kept = |setup: &mut Setup, key: &str| {
            let before = setup.proxy.count(Counter::Tombstones);
            let id = setup.send(&Request::post(key, "b"));
            setup.respond(id, 201, &[(CONTROL, control)], &body);
            setup.proxy.count(Counter::Tombstones) == before
        };

        // 20 responses of 60,000 bytes are more than the 1 MiB of `max_bytes`.
        assert!(
            (0..20).any(|key| !is_kept(&mut setup, &key.to_string())),
            "the room is used up"
        );

        setup.skip(pause);
        assert_eq!(is_kept(&mut setup, "later"), has_room, "{control}");
    }
}
