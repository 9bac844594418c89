//! The settings for gRPC calls and event streams reach the rule.

use std::time::Duration;

use idempotency::config::{
    EventStreams, GrpcCalls, KeyPart, KeySource, StatusMeaning, Unprotectable,
};
use idempotency::http::grpc::Code;

use super::good;

#[test]
fn a_setting_arrives_from_the_rule_or_from_defaults_and_the_rule_wins() {
    let calls = GrpcCalls {
        end_timeout: Duration::from_millis(250),
        replay: vec![
            Code::Ok,
            Code::Cancelled,
            Code::NotFound,
            Code::Unauthenticated,
        ],
        release: vec![Code::ResourceExhausted, Code::Unavailable],
    };
    let streams = EventStreams {
        last_event: Some("data: [DONE]".to_owned()),
    };

    // The cases have these settings in the rule, in `defaults`, and in both.
    for name in ["grpc_full", "grpc_full_in_defaults", "grpc_full_in_both"] {
        let config = good(name);
        let rule = &config.rules[0];
        assert_eq!(
            (rule.grpc, rule.grpc_calls.as_ref()),
            (Unprotectable::Reject, Some(&calls)),
            "{name}"
        );
        assert_eq!(
            rule.key_from,
            [KeySource(vec![KeyPart::Protobuf(7)])],
            "{name}"
        );
        assert_eq!(rule.event_streams.as_ref(), Some(&streams), "{name}");
    }
}

#[test]
fn a_rule_without_the_settings_has_neither_calls_nor_streams() {
    assert_eq!(good("minimal").rules[0].grpc_calls, None);
    // The fourth rule of "grpc" has `grpc: pass`.
    assert_eq!(good("grpc").rules[3].grpc_calls, None);

    // The first rule has `event_streams: {}`, and the second has nothing.
    let streams: Vec<_> = good("event_streams")
        .rules
        .iter()
        .map(|rule| rule.event_streams.clone())
        .collect();
    assert_eq!(streams, [Some(EventStreams { last_event: None }), None]);
}

#[test]
fn a_status_that_is_written_in_one_list_leaves_the_default_of_the_other() {
    let config = good("grpc");
    // The gRPC codes that a rule replays, and those that it releases.
    let lists = |rule: usize| {
        let calls = config.rules[rule].grpc_calls.as_ref().unwrap();
        assert_eq!(calls.end_timeout, Duration::from_secs(1));
        [StatusMeaning::Replay, StatusMeaning::Release].map(|meaning| {
            (0..100)
                .filter(|code| calls.meaning(*code) == meaning)
                .collect::<Vec<_>>()
        })
    };

    // The first rule has the defaults. It replays OK (0) and the codes from INVALID_ARGUMENT (3) to
    // OUT_OF_RANGE (11) listed here, and releases UNIMPLEMENTED (12) and UNAUTHENTICATED (16).
    assert_eq!(lists(0), [vec![0, 3, 5, 6, 7, 9, 10, 11], vec![12, 16]]);
    // The second releases only ABORTED (10), which is then no longer replayed.
    assert_eq!(lists(1), [vec![0, 3, 5, 6, 7, 9, 11], vec![10]]);
    // The third replays only OK (0) and UNIMPLEMENTED (12), which is then no longer released.
    assert_eq!(lists(2), [vec![0, 12], vec![16]]);
}
