//! How long a record lives whose service has asked for a `ttl`.
//!
//! The service asks in the header `CONTROL`, in seconds. A `Setup` is a simulated worker, and
//! `Setup::each` gives one for each store and kind of execution. `skip` moves the clock by seconds.
//! `assert_retry` sends the key again, and checks its answer and the number of runs.

use idempotency::metrics::{Counter, Gauge};
use serde_json::json;
use simulation::proxy::Request;

use super::{CONTROL, Setup};
use crate::SECOND;

#[test]
fn a_record_lives_as_long_as_asked_within_the_limits_of_its_rule() {
    // Each row has the service's status and `ttl`, the rule's `max_ttl`, and the record's life.
    for (status, asked, max_ttl, seconds) in [
        (201, 300, None, 300),
        (500, 300, None, 300),
        // Without `max_ttl`, the limit is the rule's `record_ttl` or `failed_ttl`.
        (201, 9_000, None, 3_600),
        (500, 9_000, None, 600),
        (201, 7_000, Some("2h"), 7_000),
        (500, 7_000, Some("2h"), 7_000),
        (201, 999_999_999_999_999_u64, Some("2h"), 7_200),
        // The least is two leases.
        (201, 0, None, 120),
    ] {
        let mut rule =
            json!({"record_ttl": "1h", "failed_ttl": "10m", "control": {"header": CONTROL}});
        if let Some(max_ttl) = max_ttl {
            rule["control"]["max_ttl"] = json!(max_ttl);
        }

        for mut setup in Setup::each(&rule) {
            let control = format!("ttl={asked}");
            setup.execute(status, &control);

            // The record is there a second before its end, and gone a second after it.
            setup.skip(seconds - 1);
            setup.assert_retry(
                if status == 201 {
                    "replayed 201 it"
                } else {
                    "424 failed"
                },
                &control,
            );

            setup.skip(2);
            setup.assert_retry("runs", &control);

            let overruled = usize::from(asked != seconds);
            assert_eq!(
                setup.proxy.count(Counter::ControlOverruled),
                overruled as u64
            );
            assert_eq!(setup.warnings().len(), overruled);
        }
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
        // The next worker writes the record, which lives about as long as the service has asked.
        old.proxy.shared_data().reset();
        old.proxy.end();

        // The record is there 590 s after the response, and gone after 620 s.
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

        assert!(
            (0..20).any(|key| !is_kept(&mut setup, &key.to_string())),
            "the room is used up"
        );

        setup.skip(pause);
        assert_eq!(is_kept(&mut setup, "later"), has_room, "{control}");
    }
}
