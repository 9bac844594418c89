//! When the probes and the tries of waiting requests are sent.

use idempotency::http::header_names::PAUSED_HEADER;
use idempotency::http::probe_mark;
use idempotency::metrics::Counter;
use idempotency::worker::host::StreamId;
use serde_json::json;
use simulation::proxy::{Answer, Call, Memory, Proxy, Request};

use super::{REFUSED_TEXT, RESET_TEXT, TICK, answer_probes, keep_service_down, refuse_connections};
use crate::SECOND;
use crate::detached::{ATTEMPTS, DETAILS, Executions, KINDS, Kind};

/// What the service does with the callout that is under way.
type Service = fn(&mut Proxy);

/// When each probe and each try was sent, in milliseconds.
#[derive(Debug, Default)]
struct Timeline {
    probes: Vec<u128>,
    tries: Vec<u128>,
}

fn patient_proxy(kind: Kind, waiters: u32) -> Proxy {
    let top = json!({"limits": {"waiters": waiters}});
    let rule = json!({"wait_for_service": "20s", "scope": "shared"});
    let mut settings = kind.configuration(&top, &rule);
    settings["rules"][0]["execute_timeout"] = json!("1m");

    Proxy::new(&Memory::default(), &settings)
}

fn post_many(proxy: &mut Proxy, count: usize) -> Vec<StreamId> {
    (0..count)
        .map(|number| proxy.post(&format!("k{number}"), "b"))
        .collect()
}

/// A worker in which this many requests have just failed to connect.
fn with_waiting(count: usize) -> Proxy {
    let mut proxy = patient_proxy(Kind::Listener, 1024);
    post_many(&mut proxy, count);
    refuse_connections(&mut proxy);
    proxy
}

/// Lets time pass, while each new callout gets its service's reaction.
fn watch(proxy: &mut Proxy, seconds: u32, for_probes: Service, for_tries: Service) -> Timeline {
    let begin = proxy.memory.now();
    let mut timeline = Timeline::default();
    let mut last_seen = proxy.host().callouts_sent;

    while proxy.memory.now().since(begin) < seconds * SECOND {
        proxy.pass(TICK);
        let millis = proxy.memory.now().since(begin).as_millis();

        while let Some(callout) = proxy
            .host()
            .callouts
            .iter()
            .find(|new| new.id.0 > last_seen)
        {
            last_seen = callout.id.0;
            if callout.is_probe() {
                timeline.probes.push(millis);
                for_probes(proxy);
            } else {
                timeline.tries.push(millis);
                for_tries(proxy);
            }
        }
    }
    timeline
}

fn end_latest_callout(proxy: &mut Proxy, headers: &[(&str, &str)]) {
    let callout = proxy.host().callouts.last().unwrap().id;
    proxy.end_callout(callout, Some(Answer::new(headers, "")));
}

fn answer(proxy: &mut Proxy) {
    end_latest_callout(proxy, &[(":status", "405")]);
}

fn bad_gateway(proxy: &mut Proxy) {
    end_latest_callout(proxy, &[(":status", "502")]);
}

fn reset(proxy: &mut Proxy) {
    proxy.answer_callout(&[(":status", "503")], RESET_TEXT);
}

fn reset_late(proxy: &mut Proxy) {
    proxy.pass(SECOND / 2);
    reset(proxy);
}

fn hang(_: &mut Proxy) {}

fn fail(proxy: &mut Proxy) {
    proxy.finish_execution("500", "");
}

fn pause(proxy: &mut Proxy) {
    let headers = [
        (":status", "503"),
        (DETAILS, "direct_response"),
        (ATTEMPTS, "0"),
        (PAUSED_HEADER, "true"),
    ];
    end_latest_callout(proxy, &headers);
}

#[test]
fn a_probe_is_a_preflight_to_the_cluster_and_has_nothing_of_a_client_but_its_authority() {
    let mut proxy = with_waiting(3);
    proxy.pass(SECOND);

    let [probe] = proxy.host().callouts.as_slice() else {
        panic!("not one probe");
    };
    let lines: Vec<_> = probe.lines.iter().collect();
    let expected: [(&[u8], &[u8]); 8] = [
        (b":method", b"OPTIONS"),
        (b":path", b"/"),
        (b":authority", b"api.test"),
        (b"user-agent", b"envoy-idempotency-probe"),
        (b"accept", b"*/*"),
        (b"origin", b"https://api.test"),
        (b"access-control-request-method", b"POST"),
        (b"access-control-request-headers", b"content-type"),
    ];
    assert_eq!(lines, expected);
    assert_eq!((probe.cluster.as_str(), probe.body.len()), ("service", 0));
}

#[test]
fn a_probe_has_the_host_that_the_route_has_rewritten() {
    let mut proxy = patient_proxy(Kind::Listener, 1024);
    proxy.post("k", "b");
    let headers = [
        (":status", "503"),
        (DETAILS, "no_healthy_upstream"),
        (ATTEMPTS, "0"),
        (ATTEMPTS, "target=shop.internal /pay"),
    ];
    end_latest_callout(&mut proxy, &headers);

    proxy.pass(SECOND);
    let authority = proxy.host().callouts[0].lines.first(":authority");
    assert_eq!(authority, Some(b"shop.internal".as_slice()));
}

#[test]
fn probes_slow_down_and_a_try_follows_a_failed_one_only_after_five_seconds() {
    let mut proxy = with_waiting(10);

    let sent = watch(&mut proxy, 13, bad_gateway, refuse_connections);

    assert_eq!(
        sent.probes,
        [500, 1500, 3500, 5500, 6500, 8500, 10_500, 11_500]
    );
    assert_eq!(sent.tries, [5500, 10_500]);
}

#[test]
fn a_probe_that_hangs_fails_after_five_seconds_and_has_no_second_beside_it() {
    let mut proxy = with_waiting(10);

    let sent = watch(&mut proxy, 8, hang, hang);

    assert_eq!(sent.probes, [500, 6500]);
}

#[test]
fn only_the_statuses_of_gateways_fail_a_probe() {
    for (status, tries) in [
        ("200", 1),
        ("404", 1),
        ("500", 1),
        ("501", 1),
        ("502", 0),
        ("504", 0),
        ("505", 1),
    ] {
        let mut proxy = with_waiting(1);
        proxy.pass(SECOND);

        proxy.answer_callout(&[(":status", status)], "");

        assert_eq!(proxy.runs(), 1 + tries, "{status}");
    }
}

#[test]
fn a_service_that_has_just_started_gets_a_second_before_the_first_try() {
    let mut proxy = with_waiting(10);
    keep_service_down(&mut proxy, SECOND);

    let sent = watch(&mut proxy, 3, answer, hang);

    assert_eq!(sent.probes, [500, 2500]);
    assert_eq!(sent.tries, [1500, 2500]);
}

#[test]
fn a_try_that_cannot_connect_after_an_answer_is_repeated_three_times() {
    let mut proxy = with_waiting(10);

    let sent = watch(&mut proxy, 2, answer, refuse_connections);

    assert_eq!(sent.probes, [500]);
    assert_eq!(sent.tries, [500, 750, 1000, 1250]);
}

#[test]
fn each_try_that_fails_at_the_service_doubles_the_pause_up_to_four_seconds() {
    let not_found: Service = |proxy| proxy.finish_execution("404", "");

    for service in [fail, not_found] {
        let mut proxy = with_waiting(10);

        let sent = watch(&mut proxy, 11, answer, service);

        assert_eq!(sent.tries, [500, 2500, 6500, 10_500]);
    }
}

#[test]
fn each_completed_response_lets_four_requests_of_its_cluster_go() {
    let mut proxy = with_waiting(30);
    proxy.send(&Request::post("other", "b").attribute("xds/cluster_name", "ledger"));
    pause(&mut proxy);
    answer_probes(&mut proxy, SECOND);

    for expected in [4, 16, 9, 0] {
        while !proxy.host().callouts.is_empty() {
            proxy.finish_execution("402", "declined");
        }
        proxy.pass(TICK);
        assert_eq!(proxy.host().callouts.len(), expected);
    }
}

#[test]
fn a_pause_gets_one_try_a_second_and_no_probe() {
    let mut proxy = patient_proxy(Kind::Listener, 1024);
    proxy.post("first", "b");
    pause(&mut proxy);
    post_many(&mut proxy, 10);
    assert_eq!(proxy.runs(), 1);

    let sent = watch(&mut proxy, 3, answer, pause);

    assert!(sent.probes.is_empty());
    assert_eq!(sent.tries, [1000, 2000, 3000]);
}

#[test]
fn one_request_goes_in_place_of_each_probe_that_envoy_cannot_send() {
    let mut proxy = with_waiting(10);
    proxy.host().has_no_host_for_probes = true;

    let sent = watch(&mut proxy, 6, answer, refuse_connections);

    assert_eq!(sent.tries, [525, 1550, 3575, 5600]);
    let runs = proxy.runs();
    proxy.post("queued", "b");
    assert_eq!(proxy.runs(), runs);
}

#[test]
fn a_cluster_gets_no_probe_if_its_mark_is_true_or_unreadable() {
    for (mark, is_readable, probes) in [(1, true, 0), (0, true, 1), (0, false, 0)] {
        let mut proxy = patient_proxy(Kind::Listener, 1024);
        proxy.send(&Request::post("k", "b").attribute(&probe_mark::ATTRIBUTE.join("/"), [mark]));
        refuse_connections(&mut proxy);
        if !is_readable {
            proxy.host().refused = vec![Call::Attribute];
        }

        let sent = watch(&mut proxy, 1, answer, hang);

        assert_eq!((sent.probes.len(), sent.tries.len()), (probes, 1));
    }
}

#[test]
fn requests_go_in_place_of_probes_after_two_prompt_breaks_or_four_late_ones() {
    let services: [(Service, usize); 2] = [(reset, 2), (reset_late, 4)];

    for (service, probes) in services {
        let mut proxy = with_waiting(10);

        let sent = watch(&mut proxy, 18, service, refuse_connections);

        assert_eq!(sent.probes.len(), probes);
        assert!(sent.tries.len() >= 4, "{sent:?}");
    }
}

#[test]
fn probes_resume_when_a_request_fails_in_their_place() {
    let mut proxy = with_waiting(10);

    let sent = watch(&mut proxy, 6, reset, fail);

    assert_eq!(
        (sent.probes, sent.tries),
        (vec![500, 1500, 5500], vec![3500])
    );
}

#[test]
fn broken_probes_stay_suspended_in_the_outages_of_the_next_minute() {
    let pay: Service = |proxy| proxy.finish_execution("201", "paid");
    let mut proxy = with_waiting(1);
    watch(&mut proxy, 4, reset, pay);

    for (key, probes) in [("soon", 0), ("later", 1)] {
        proxy.pass(40 * SECOND);
        proxy.post(key, "b");
        refuse_connections(&mut proxy);

        let sent = watch(&mut proxy, 1, answer, pay);

        assert_eq!((sent.probes.len(), sent.tries.len()), (probes, 1));
    }
}

#[test]
fn after_two_failed_probes_new_requests_wait_without_a_try_while_replays_go_on() {
    let mut proxy = patient_proxy(Kind::Listener, 4);
    proxy.post("k", "b");
    proxy.finish_execution("201", "paid");
    proxy.post("first", "b");
    keep_service_down(&mut proxy, 2 * SECOND);

    let queued = proxy.post("queued", "b");
    assert_eq!((proxy.outcome(queued).as_str(), proxy.runs()), ("held", 2));
    assert_eq!(proxy.retry("b"), "replayed 201 paid");

    proxy.post("without-room", "b");
    assert_eq!(proxy.runs(), 3);
}

#[test]
fn a_request_that_was_never_tried_gets_the_same_503_as_one_that_was() {
    for kind in KINDS {
        let mut proxy = patient_proxy(kind, 1024);
        let tried = proxy.post("tried", "b");
        keep_service_down(&mut proxy, 2 * SECOND);
        // It gets the turns, so that the next one has none.
        proxy.post("ahead", "b");
        let untried = proxy.post("untried", "b");

        keep_service_down(&mut proxy, 20 * SECOND + TICK);

        let expected = match kind {
            Kind::Listener => format!("503 {REFUSED_TEXT}"),
            Kind::Direct => "503 execution-unavailable".to_owned(),
        };
        for id in [tried, untried] {
            let response = &proxy.received[&id];
            assert_eq!(proxy.outcome(id), expected);
            assert_eq!(response.line("retry-after"), Some("1"));
            assert!(response.line("x-idempotency-refused-request").is_some());
        }
        assert_eq!(proxy.count(Counter::Executed), 3);
        assert_eq!(proxy.count(Counter::ReleasedNotSent), 3);
        assert_eq!(proxy.count(Counter::ServiceWaitFailures), 3);
    }
}

#[test]
fn an_outage_that_nobody_waits_for_is_forgotten() {
    let mut proxy = patient_proxy(Kind::Listener, 1024);
    let id = proxy.post("first", "b");
    keep_service_down(&mut proxy, 2 * SECOND);
    proxy.disconnect(id);

    let idle = watch(&mut proxy, 60, answer, hang);
    assert!(idle.probes.is_empty());

    proxy.post("second", "b");
    refuse_connections(&mut proxy);
    let sent = watch(&mut proxy, 1, answer, hang);
    assert_eq!((sent.probes, sent.tries), (vec![500], vec![500]));
}

#[test]
fn duplicates_that_get_a_replay_leave_their_turns_to_the_requests_behind_them() {
    let mut proxy = patient_proxy(Kind::Listener, 1024);
    let mut requests = Vec::new();
    for _ in 0..40 {
        requests.push(proxy.post("repeated", "b"));
        refuse_connections(&mut proxy);
    }
    requests.extend(post_many(&mut proxy, 10));
    refuse_connections(&mut proxy);

    let sent = watch(&mut proxy, 1, answer, |proxy| {
        proxy.finish_execution("201", "paid");
    });

    assert_eq!(sent.tries.len(), 1 + 10);
    for id in requests {
        assert!(proxy.outcome(id).ends_with("201 paid"));
    }
}

#[test]
fn a_request_that_has_given_its_turn_away_queues_again() {
    let mut settings = super::configuration(Kind::Listener, &json!({}));
    settings["rules"][0]["wait_for_service"] = json!("6s");
    let mut proxy = Proxy::new(&Memory::default(), &settings);
    let mut other_worker = proxy.another();
    let id = proxy.post("k", "b");
    pause(&mut proxy);

    // At its turn, it finds a duplicate in flight, which then meets the pause too.
    other_worker.post("k", "b");
    proxy.pass(SECOND + TICK);
    pause(&mut other_worker);
    proxy.pass(SECOND / 2);

    assert_eq!((proxy.outcome(id).as_str(), proxy.runs()), ("held", 1));
    assert_eq!(proxy.count(Counter::Executed), 1);
}
