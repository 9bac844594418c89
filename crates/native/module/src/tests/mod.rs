//! Runs the hooks against a mock Envoy so that Miri can check their `unsafe` code:
//! `make native-miri`.
//!
//! In the answers, `ran` means that the request was forwarded, and `201 paid` is a replay or a
//! detached response. A 409 says that the key is in flight, and a 424 that it has failed.

#![allow(
    clippy::undocumented_unsafe_blocks,
    reason = "each block is Envoy's side of the ABI, and Miri checks it"
)]

mod callouts;
pub mod mock_envoy;

use std::rc::Rc;
use std::time::Duration;

use self::mock_envoy::{Call, Envoy, Http, Part, has_panicked, plant};
use crate::abi;
use crate::hooks::envoy_dynamic_module_on_http_filter_scheduled;

#[test]
fn a_request_in_pieces_runs_once_and_its_retry_is_replayed() {
    let envoy = Envoy::start("pieces", "");
    let first = envoy.post("a", "");
    assert!(first.send(&["amount", "=", "1"]));
    assert!(envoy.ask("a", &["amount=1"]).starts_with("409 "));
    first.respond();
    assert_eq!(envoy.ask("a", &["amount=", "1"]), "201 paid");
    assert!(envoy.ask("a", &["amount=2"]).starts_with("422 "));
    assert_eq!(envoy.runs.get(), 1);
}

#[test]
fn a_request_whose_client_leaves_runs_once_at_most() {
    struct Case {
        key: &'static str,
        body: &'static [&'static str],
        /// Envoy may destroy a stream without calling the hook `stream_complete` first.
        is_completed: bool,
        retry: &'static str,
    }

    // A request with its body is forwarded. Without it, only the retry runs.
    #[rustfmt::skip]
    let cases = [
        Case { key: "a", body: &[], is_completed: true, retry: "ran" },
        Case { key: "b", body: &["1"], is_completed: true, retry: "424 " },
        Case { key: "c", body: &[], is_completed: false, retry: "ran" },
        Case { key: "d", body: &["1"], is_completed: false, retry: "409 " },
    ];

    let envoy = Envoy::start("aborts", "");
    for Case {
        key,
        body,
        is_completed,
        retry,
    } in cases
    {
        let http = envoy.post(key, "");
        http.send(body);
        if is_completed {
            http.end("");
        }
        drop(http);

        assert!(envoy.ask(key, &["1"]).starts_with(retry), "{key}");
    }

    // Each of the four keys has run once.
    assert_eq!(envoy.runs.get(), 4);
}

#[test]
fn a_duplicate_that_waits_is_woken_by_the_clock() {
    let envoy = Envoy::start("waits", r#", "in_flight": "wait""#);
    let [first, second] = [(); 2].map(|()| envoy.post("a", ""));
    assert_eq!([first.send(&["1"]), second.send(&["1"])], [true, false]);
    first.respond();
    assert_eq!(
        (second.answer().as_str(), envoy.runs.get()),
        ("201 paid", 1)
    );
}

#[test]
fn a_detached_request_is_sent_by_the_main_thread() {
    let envoy = Envoy::start("detached", r#", "execution": "detached""#);
    assert_eq!([(); 2].map(|()| envoy.ask("a", &["1"])), ["201 paid"; 2]);
    assert_eq!(envoy.runs.get(), 1);
}

/// The streams that have no answer yet.
fn unanswered(streams: &[Rc<Http>]) -> Vec<&Rc<Http>> {
    streams.iter().filter(|http| !http.is_over.get()).collect()
}

/// Runs the next callback that the module has scheduled, and returns how many streams it answers.
fn run_one_callback(envoy: &Envoy, streams: &[Rc<Http>]) -> usize {
    let waiting = unanswered(streams);
    let (_, scheduled) = &envoy.calls;

    match scheduled.recv_timeout(Duration::from_secs(20)).unwrap() {
        Call::Stream(event) => {
            let (filter, module) = waiting.last().unwrap().sides();
            unsafe { envoy_dynamic_module_on_http_filter_scheduled(filter, module, event) };
        }
        Call::Config(event) => envoy.execute(event),
    }
    waiting.len() - unanswered(streams).len()
}

/// Runs the main thread's callbacks that are still queued, as for requests whose clients have left.
fn run_remaining_callbacks(envoy: &Envoy) {
    let (_, scheduled) = &envoy.calls;
    while let Ok(call) = scheduled.try_recv() {
        if let Call::Config(event) = call {
            envoy.execute(event);
        }
    }
}

#[test]
fn a_callback_sends_and_answers_a_bounded_number_of_requests() {
    const BOUND: u32 = 64;
    // More than twice the bound. Miri takes seconds for each request, and only checks the pointers.
    const REQUESTS: u32 = if cfg!(miri) { 3 } else { 140 };

    for (table, do_clients_leave) in [("bounded", false), ("bounded_without_clients", true)] {
        let envoy = Envoy::start(
            table,
            r#", "execution": "detached", "max_response_body_bytes": 1024"#,
        );
        let keys: Vec<&str> = (0..REQUESTS)
            .map(|number| &*number.to_string().leak())
            .collect();
        let streams: Vec<_> = keys.iter().map(|key| envoy.post(key, "")).collect();
        assert!(streams.iter().all(|http| !http.send(&["1"])));

        while !unanswered(&streams).is_empty() {
            let runs_before = envoy.runs.get();
            let answered = run_one_callback(envoy, &streams);
            let sent = envoy.runs.get() - runs_before;
            assert!(sent <= BOUND && answered <= BOUND as usize, "{table}");

            if do_clients_leave && envoy.runs.get() == REQUESTS {
                for http in &streams {
                    http.end("left");
                }
            }
        }
        run_remaining_callbacks(envoy);

        if !do_clients_leave {
            assert!(
                streams
                    .iter()
                    .all(|http| *http.reply.borrow() == "201 paid")
            );
        }

        // Every key is replayed. The retries begin with the last key, whose result was stored last.
        for key in keys.iter().rev() {
            assert_eq!(envoy.ask(key, &["1"]), "201 paid", "{table}");
        }
        assert_eq!(envoy.runs.get(), REQUESTS, "{table}");
    }
}

#[test]
#[cfg_attr(
    miri,
    ignore = "it checks a bound, with more bytes than Miri can copy in time"
)]
fn the_answers_of_one_callback_share_its_bound_on_bytes() {
    let envoy = Envoy::start(
        "bounded_bytes",
        r#", "execution": "detached", "max_response_body_bytes": 1024"#,
    );
    envoy.response.replace(vec![
        Part::Head,
        Part::Body(vec![vec![b'a'; 1 << 20].leak()]),
        Part::Complete,
    ]);

    let streams: Vec<_> = (0..20)
        .map(|number| envoy.post(number.to_string().leak(), ""))
        .collect();
    assert!(streams.iter().all(|http| !http.send(&["1"])));

    // A callback's bound is 4 MiB, which is four of these answers.
    while !unanswered(&streams).is_empty() {
        let answered = run_one_callback(envoy, &streams);
        assert!(answered <= 4, "{answered} MiB in one callback");
    }

    assert!(
        streams
            .iter()
            .all(|http| http.reply.borrow().starts_with("201 a"))
    );
    assert_eq!(envoy.runs.get(), 20);
}

#[test]
fn streams_may_outlive_their_configuration() {
    // Both configurations share one table.
    let [old, new] = [(); 2].map(|()| Envoy::start("ends", ""));
    let [sent, unsent] = ["a", "b"].map(|key| old.post(key, ""));
    assert!(sent.send(&["1"]));

    old.end();
    sent.respond();
    assert!(!unsent.send(&["1"]) && unsent.answer().starts_with("503 "));

    // The response came too late to be stored, so its key is still in flight.
    assert!(new.ask("a", &["1"]).starts_with("409 "));
    assert_eq!(
        (&*new.ask("b", &["1"]), old.runs.get(), new.runs.get()),
        ("ran", 1, 1)
    );
}

#[test]
fn a_panic_in_a_hook_costs_one_request() {
    struct Case {
        hook: &'static str,
        first: &'static str,
        retry: &'static str,
    }

    #[rustfmt::skip]
    let cases = [
        Case { hook: "request_headers", first: "503 ", retry: "ran" },
        Case { hook: "request_body", first: "503 ", retry: "ran" },
        Case { hook: "response_headers", first: "ran", retry: "409 " },
        Case { hook: "response_body", first: "ran", retry: "409 " },
        Case { hook: "stream_complete", first: "ran", retry: "201 paid" },
        Case { hook: "filter_new", first: "503 ", retry: "ran" },
    ];

    // Each case has a key of its own, and adds exactly one execution.
    let envoy = Envoy::start("panics", "");
    for (runs, Case { hook, first, retry }) in (1..).zip(cases) {
        let key = hook;
        let http = envoy.post(key, hook);
        if http.send(&["1"]) {
            http.respond();
        }

        assert_eq!(http.answer(), first, "{hook}");
        assert!(has_panicked(), "{hook}");
        assert!(envoy.ask(key, &["1"]).starts_with(retry), "{hook}");
        assert_eq!(envoy.runs.get(), runs, "{hook}");
    }
}

#[test]
fn a_stream_may_be_destroyed_by_the_head_of_its_replay() {
    let envoy = Envoy::start("resets", "");
    assert_eq!(envoy.ask("a", &["1"]), "ran");

    let retry = envoy.post("a", "");

    // This header makes the mock destroy the stream as soon as it gets the response's head.
    retry.lines[abi::REQUEST_HEADERS as usize]
        .borrow_mut()
        .push(["x-reset", "at the head"]);
    retry.send(&["1"]);

    assert_eq!(
        (&*retry.answer(), &*envoy.ask("a", &["1"]), envoy.runs.get()),
        ("reset", "201 paid", 1)
    );
}

#[test]
fn a_panic_about_one_callout_leaves_the_others_their_answers() {
    // Each row has the place of the panic, and the executions of both keys together. A panic in
    // `config_scheduled` comes before `a` is sent, so only `b` runs.
    for (place, runs) in [
        ("config_scheduled", 1),
        ("callout_response", 2),
        ("answer", 2),
    ] {
        let envoy = Envoy::start(place, r#", "execution": "detached""#);
        let [hit, other] = ["a", "b"].map(|key| envoy.post(key, ""));
        assert!(!hit.send(&["1"]) && !other.send(&["1"]));

        plant(place);
        assert_eq!(other.answer(), "201 paid", "{place}");
        assert!(
            hit.answer().starts_with('5') && has_panicked(),
            "{place}: {}",
            hit.answer()
        );

        assert!(envoy.ask("a", &["1"]).starts_with("424 "), "{place}");
        assert_eq!(
            (&*envoy.ask("b", &["1"]), envoy.runs.get()),
            ("201 paid", runs),
            "{place}"
        );
    }
}

#[test]
fn a_panic_while_a_configuration_begins_or_ends_costs_no_record() {
    let old = Envoy::start("configurations", "");
    assert_eq!(old.ask("a", &["1"]), "ran");

    plant("config_new");
    assert!(Envoy::start("configurations", "").plugin.get().is_null() && has_panicked());

    plant("config_destroy");
    old.end();
    assert!(has_panicked());

    let new = Envoy::start("configurations", "");
    assert_eq!(
        (&*new.ask("a", &["1"]), old.runs.get(), new.runs.get()),
        ("201 paid", 1, 0)
    );
}
