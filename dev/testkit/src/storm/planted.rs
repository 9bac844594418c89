//! Tests the audit with handwritten histories that each contain one violation.

use std::collections::BTreeMap;

use super::audit::{Licence, ViolationKind, audit};
use super::history::{
    Answer, Body, Execution, Fault, Got, Happened, History, KeyHistory, Life, Millis, Rest, Rule,
    Scenario, Try, mark, repeated_to_length,
};
use crate::Store;

const KEY: &str = "chaos-0-0-0";

/// The `nth` execution, which the try `by` causes. It answers 200 after 10 ms.
fn run(nth: usize, by: u64, start: Millis) -> Execution {
    let (answered, status, length) = (Some(start + 10), 200, 100);
    Execution {
        nth,
        attempt: 1,
        by,
        variant: 0,
        start,
        answered,
        status,
        length,
        broken: false,
    }
}

/// A request that ends after 20 ms.
fn try_of(id: u64, sent: Millis, got: Got) -> Try {
    Try {
        id,
        envoy: 0,
        variant: 0,
        sent,
        ended: sent + 20,
        got,
    }
}

/// The whole response of the `nth` execution.
fn made(nth: usize, replayed: bool) -> Got {
    let body = Body::Made {
        key: KEY.into(),
        nth,
        variant: 0,
        length: 100,
    };
    Got::Whole(Answer {
        status: 200,
        replayed,
        problem: None,
        body,
    })
}

fn refused(status: u16, kind: &str, reason: Option<&str>) -> Got {
    let problem = Some((kind.to_owned(), reason.map(str::to_owned)));
    Got::Whole(Answer {
        status,
        replayed: false,
        problem,
        body: Body::Own,
    })
}

fn history(store: Store, rule: Rule, executions: Vec<Execution>, tries: Vec<Try>) -> History {
    let key = KeyHistory {
        executions,
        tries,
        ..KeyHistory::new(rule)
    };
    History {
        store,
        lock_ttl: 2000,
        largest_kept: 1000,
        ..History::new(Scenario::Chaos, [(KEY.to_owned(), key)].into())
    }
}

/// A key is executed once, refused while in flight, then replayed.
fn healthy() -> History {
    let tries = vec![
        try_of(1, 1000, made(1, false)),
        try_of(2, 1005, refused(409, "in-flight", None)),
        try_of(3, 1100, made(1, true)),
        try_of(4, 1200, made(1, true)),
    ];
    history(Store::Redis, Rule::Takeover, vec![run(1, 1, 1005)], tries)
}

/// Envoy is killed mid-execution, and attempt 2 takes over after the lease.
fn taken_over(store: Store, rule: Rule) -> History {
    let lost = Execution {
        answered: None,
        ..run(1, 1, 1005)
    };
    let second = Execution {
        attempt: 2,
        ..run(2, 2, 3100)
    };
    let tries = vec![
        try_of(1, 1000, Got::Lost),
        try_of(2, 3090, made(2, false)),
        try_of(3, 3200, made(2, true)),
    ];

    let mut history = history(store, rule, vec![lost, second], tries);
    history.faults.push(Happened {
        fault: Fault::EnvoyKilled(0),
        from: 1010,
        until: 1011,
    });
    history
}

fn key(history: &mut History) -> &mut KeyHistory {
    history.keys.get_mut(KEY).unwrap()
}

/// Asserts that `spoil` causes a finding of this kind.
fn spoiled(
    what: &str,
    mut history: History,
    kind: ViolationKind,
    spoil: impl FnOnce(&mut History),
) {
    let before = audit(&history);
    assert!(before.findings.is_empty(), "{what}: {:?}", before.findings);

    spoil(&mut history);
    let verdict = audit(&history);
    assert!(
        verdict.findings.iter().any(|finding| finding.kind == kind),
        "{what}: {:?}",
        verdict.findings
    );
}

#[test]
fn audit_finds_nothing_in_histories_that_the_guarantees_allow() {
    let licences = |history: &History| {
        let verdict = audit(history);
        assert!(verdict.findings.is_empty(), "{:?}", verdict.findings);
        verdict.licences.into_iter().collect::<Vec<_>>()
    };

    assert_eq!(licences(&healthy()), []);
    assert_eq!(
        licences(&taken_over(Store::Redis, Rule::Takeover)),
        [(Licence::TakenOver, 1)]
    );
    assert_eq!(
        licences(&taken_over(Store::SharedData, Rule::Takeover)),
        [(Licence::Forgotten, 1)]
    );

    // The first run answers 503, which releases the key, so the third try runs again.
    let mut released = healthy();
    let busy = Execution {
        status: 503,
        ..run(1, 1, 1005)
    };
    key(&mut released).executions = vec![busy, run(2, 3, 1101)];
    let Got::Whole(answer) = made(1, false) else {
        panic!("an answer")
    };
    key(&mut released).tries[0].got = Got::Whole(Answer {
        status: 503,
        ..answer
    });
    key(&mut released).tries[2].got = made(2, false);
    key(&mut released).tries[3].got = made(2, true);
    assert_eq!(licences(&released), [(Licence::Released, 1)]);
}

/// On a busy machine, a request may reach the upstream after its disconnect was reported.
#[test]
fn audit_allows_a_run_that_was_on_its_way_when_its_client_left() {
    let gone = refused(424, "failed", Some("client_gone"));
    let tries = vec![try_of(1, 1000, Got::HungUp), try_of(2, 1030, gone)];
    let late = Execution {
        answered: None,
        ..run(1, 1, 1060)
    };
    let verdict = audit(&history(Store::Redis, Rule::Retain, vec![late], tries));
    assert!(verdict.findings.is_empty(), "{:?}", verdict.findings);
}

#[test]
fn audit_finds_a_run_without_a_licence() {
    spoiled(
        "nothing was broken",
        healthy(),
        ViolationKind::RanTwice,
        |history| {
            key(history).executions.push(run(2, 3, 1101));
        },
    );

    let takeover = || taken_over(Store::Redis, Rule::Takeover);
    spoiled(
        "nobody was killed",
        takeover(),
        ViolationKind::RanTwice,
        |history| history.faults.clear(),
    );
    spoiled(
        "another Envoy was killed",
        takeover(),
        ViolationKind::RanTwice,
        |history| {
            history.faults[0].fault = Fault::EnvoyKilled(1);
        },
    );
    spoiled(
        "a reload is no licence",
        takeover(),
        ViolationKind::RanTwice,
        |history| {
            history.faults[0].fault = Fault::Reloaded(0);
        },
    );

    spoiled(
        "within the lease",
        takeover(),
        ViolationKind::RanTwice,
        |history| {
            key(history).executions[1].start = 2900;
            key(history).tries[1].sent = 2890;
        },
    );
    spoiled(
        "the attempt is not told",
        takeover(),
        ViolationKind::RanTwice,
        |history| key(history).executions[1].attempt = 1,
    );
    spoiled(
        "under retain",
        takeover(),
        ViolationKind::RanTwice,
        |history| key(history).rule = Rule::Retain,
    );

    spoiled(
        "though the client had its answer",
        takeover(),
        ViolationKind::RanTwice,
        |history| {
            key(history).executions[0].answered = Some(1007);
            key(history).tries[0].got = made(1, false);
            key(history).tries[0].ended = 1009;
        },
    );
    spoiled(
        "another worker's VM trapped",
        takeover(),
        ViolationKind::RanTwice,
        |history| {
            history.faults[0].fault = Fault::TrapAtRequest(0);
            // Without this pause the response counts as stored, which alone rules out a takeover.
            history.faults.push(Happened {
                fault: Fault::RedisPaused,
                from: 3990,
                until: 4020,
            });
            key(history).executions[0].answered = Some(4000);
            key(history).tries[0] = Try {
                ended: 4010,
                ..try_of(1, 1000, made(1, false))
            };
        },
    );

    let mut forgotten = taken_over(Store::SharedData, Rule::Retain);
    key(&mut forgotten).executions[1].attempt = 1;
    spoiled(
        "the embedded store's process lived on",
        forgotten,
        ViolationKind::RanTwice,
        |history| history.faults.clear(),
    );

    spoiled(
        "the client left, that frees no key",
        takeover(),
        ViolationKind::RanTwice,
        |history| {
            history.faults.clear();
            key(history).tries[0].got = Got::HungUp;
            key(history).executions[1] = run(2, 2, 1101);
        },
    );
}

#[test]
fn audit_finds_answers_that_do_not_belong_to_the_key() {
    let body = |key: &str, nth, variant, length| Body::Made {
        key: key.into(),
        nth,
        variant,
        length,
    };
    let replay = |body| {
        Got::Whole(Answer {
            status: 200,
            replayed: true,
            problem: None,
            body,
        })
    };

    for (what, body) in [
        ("another key's bytes", body("chaos-0-0-1", 1, 0, 100)),
        ("an answer to another body", body(KEY, 1, 1, 100)),
        ("a run that never was", body(KEY, 7, 0, 100)),
        ("cut short", body(KEY, 1, 0, 99)),
    ] {
        spoiled(what, healthy(), ViolationKind::ForeignBytes, |history| {
            key(history).tries[2].got = replay(body)
        });
    }

    spoiled(
        "another body came to the upstream",
        healthy(),
        ViolationKind::ForeignBytes,
        |history| {
            key(history).executions[0].variant = 1;
            key(history)
                .tries
                .iter_mut()
                .for_each(|one| one.got = Got::Lost);
        },
    );

    spoiled(
        "another status",
        healthy(),
        ViolationKind::ForeignBytes,
        |history| key(history).executions[0].status = 201,
    );
    spoiled(
        "a refusal with a key's bytes",
        healthy(),
        ViolationKind::ForeignBytes,
        |history| {
            let Got::Whole(answer) = &mut key(history).tries[1].got else {
                panic!("a refusal")
            };
            answer.body = Body::Strange("chaos-0-0-1".into());
        },
    );

    spoiled(
        "mixed bytes",
        healthy(),
        ViolationKind::StrangeAnswer,
        |history| {
            key(history).tries[2].got = replay(Body::Strange(String::new()));
        },
    );
    spoiled(
        "somebody else's first answer",
        healthy(),
        ViolationKind::NotItsOwnRun,
        |history| {
            key(history).tries[3].got = made(1, false);
        },
    );

    spoiled(
        "replays of two runs",
        taken_over(Store::Redis, Rule::Takeover),
        ViolationKind::ReplaysDiffer,
        |history| {
            key(history).tries.push(try_of(4, 3190, made(1, true)));
        },
    );
}

#[test]
fn a_body_that_mixes_two_runs_is_detected() {
    let one = repeated_to_length(&mark(KEY, 1, 0), 100);
    let header = mark(KEY, 1, 0);
    assert_eq!(
        Body::read(&one, Some(&header)),
        Body::Made {
            key: KEY.into(),
            nth: 1,
            variant: 0,
            length: 100
        }
    );

    let other = mark("chaos-0-0-1", 1, 0);
    let mut mixed = one.clone();
    mixed.extend(repeated_to_length(&other, 100));
    for (bytes, header) in [
        (mixed.as_slice(), Some(header.as_str())),
        (one.as_slice(), Some(other.as_str())),
        (one.as_slice(), None),
        (b"no such line\n".as_slice(), Some(header.as_str())),
    ] {
        assert!(
            matches!(Body::read(bytes, header), Body::Strange(_)),
            "{header:?}"
        );
    }

    assert_eq!(Body::read(b"upstream connect error", None), Body::Own);
}

#[test]
fn audit_finds_a_key_that_does_not_stay_settled() {
    spoiled(
        "in flight after a replay",
        healthy(),
        ViolationKind::Unsettled,
        |history| {
            key(history)
                .tries
                .push(try_of(5, 1300, refused(409, "in-flight", None)));
        },
    );

    spoiled(
        "failed after a replay",
        healthy(),
        ViolationKind::Unsettled,
        |history| {
            key(history).executions[0].broken = true;
            key(history)
                .tries
                .push(try_of(5, 1300, refused(424, "failed", Some("reset"))));
        },
    );

    spoiled(
        "a run after a replay",
        healthy(),
        ViolationKind::RanAfterItsEnd,
        |history| {
            key(history).executions.push(run(2, 5, 1301));
        },
    );

    spoiled(
        "another body is answered after a replay",
        healthy(),
        ViolationKind::Unsettled,
        |history| {
            key(history).tries.push(Try {
                variant: 1,
                ..try_of(5, 1300, made(1, true))
            });
        },
    );
}

#[test]
fn audit_finds_refusals_without_a_cause() {
    #[rustfmt::skip]
    let cases = [
        ("a mismatch with nothing", refused(422, "mismatch", None)),
        ("abandoned though nothing broke", refused(424, "abandoned", Some("abandoned"))),
        ("failed though the upstream was well", refused(424, "failed", Some("status"))),
        ("the client is there", refused(424, "failed", Some("client_gone"))),
        ("small enough to be kept", refused(409, "response-not-kept", None)),
        ("a refusal that nobody asked for", refused(400, "invalid-key", None)),
    ];
    for (what, got) in cases {
        spoiled(what, healthy(), ViolationKind::UnjustRefusal, |history| {
            key(history).tries[2].got = got
        });
    }

    spoiled(
        "a second attempt though nothing broke",
        healthy(),
        ViolationKind::StrangeAnswer,
        |history| {
            key(history).executions[0].attempt = 2;
        },
    );
}

#[test]
fn a_crash_excuses_a_lost_response_only_before_its_client_had_it() {
    let tries = vec![
        try_of(1, 1000, Got::Lost),
        try_of(2, 9000, refused(409, "response-not-kept", None)),
    ];
    let mut cut_off = history(Store::Redis, Rule::Takeover, vec![run(1, 1, 1005)], tries);
    cut_off.faults.push(Happened {
        fault: Fault::EnvoyKilled(0),
        from: 1030,
        until: 1031,
    });

    spoiled(
        "its client had it",
        cut_off,
        ViolationKind::UnjustRefusal,
        |history| key(history).tries[0].got = made(1, false),
    );
}

#[test]
fn audit_finds_what_is_left_behind() {
    spoiled("a wedge", healthy(), ViolationKind::Wedged, |history| {
        key(history).wedged = Some(9000)
    });
    spoiled("a crash", healthy(), ViolationKind::Crash, |history| {
        history.crashes.push("Envoy 0".into())
    });

    let quiet = Rest::default;
    let anomalies = BTreeMap::from([("host_errors".to_owned(), 1)]);
    #[rustfmt::skip]
    let cases = [
        ("a claim in the gauge", Rest { in_flight: 1, ..quiet() }),
        ("a claim more than a trapped VM had", Rest { traps: 1, in_flight: 8, in_flight_before: 7, ..quiet() }),
        ("a write in the outbox", Rest { outbox: 1, ..quiet() }),
        ("a host call that failed", Rest { anomalies, ..quiet() }),
    ];
    for (what, rest) in cases {
        spoiled(what, healthy(), ViolationKind::Metric, |history| {
            history.rests.push(rest)
        });
    }

    spoiled("a leak", healthy(), ViolationKind::Memory, |history| {
        let (rss_begin, rss_end) = (100 << 20, 200 << 20);
        history.lives.push(Life {
            envoy: 0,
            from: 0,
            until: 9000,
            rss_begin,
            rss_end,
            traps: 0,
        });
    });
}

#[test]
fn without_chaos_only_an_interruption_excuses_a_second_run_or_a_loss() {
    let interrupted = |scenario, mut base: History| {
        key(&mut base).interruptions = 1;
        History::new(scenario, base.keys)
    };
    let undisturbed = |history: &mut History| key(history).interruptions = 0;

    let twice = interrupted(Scenario::Outages, taken_over(Store::Redis, Rule::Takeover));
    spoiled(
        "no kill",
        twice.clone(),
        ViolationKind::RanTwice,
        undisturbed,
    );
    spoiled(
        "under retain",
        twice.clone(),
        ViolationKind::RanTwice,
        |history| key(history).rule = Rule::Retain,
    );
    spoiled(
        "no last replay",
        twice,
        ViolationKind::Unsettled,
        |history| key(history).tries.push(try_of(4, 4000, Got::Lost)),
    );

    for scenario in [
        Scenario::Outages,
        Scenario::Overload {
            drops_responses: false,
        },
    ] {
        let lost = |got| {
            let mut history = interrupted(scenario, healthy());
            key(&mut history).tries.splice(2.., [try_of(3, 1100, got)]);
            history
        };
        let failed = lost(refused(424, "failed", Some("reset")));
        let not_kept = lost(refused(409, "response-not-kept", None));
        spoiled("failed", failed, ViolationKind::UnjustRefusal, undisturbed);
        spoiled(
            "lost",
            not_kept.clone(),
            ViolationKind::UnjustRefusal,
            undisturbed,
        );
        spoiled(
            "found again",
            not_kept,
            ViolationKind::Unsettled,
            |history| key(history).tries.push(try_of(4, 1200, made(1, true))),
        );
    }
}
