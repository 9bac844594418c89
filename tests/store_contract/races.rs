//! Races every pair of operations, running the second at each step of the first.
//!
//! A step is one atomic read or swap of the embedded table's shared data. A race interrupts one
//! operation before a step, and lets another worker run a whole operation there. The replies, and
//! those of later claims, must be the same as if the operations had run one after the other, in
//! some order, on the reference store.

use std::cell::RefCell;
use std::rc::Rc;

use idempotency::clock::Timestamp;
use idempotency::config::{SharedDataConfig, WhenFull};
use idempotency::record::Reason;
use idempotency::store::embedded::SharedDataStore;
use idempotency::store::{Store, Write};
use simulation::contract::operation::{
    LEASE, LIFE, Operation, Reply, at, claim, complete, response, write,
};
use simulation::fake_cas::FakeCas;
use simulation::reference::ReferenceStore;

use crate::{config, open, worker_on};

/// The setup and the time of a race.
#[derive(Debug, Clone)]
struct Scene {
    before: Vec<(Operation, Timestamp)>,
    now: Timestamp,
}

fn scenes() -> Vec<Scene> {
    let (lease, life) = (LEASE.as_secs(), LIFE.as_secs());
    let scene = |before: Vec<(Operation, Timestamp)>, now| Scene {
        before,
        now: at(now),
    };
    let first = || (claim(1, 1), at(0));

    vec![
        // No record.
        scene(vec![], 0),
        // Key 1 is in flight, and then abandoned.
        scene(vec![first()], 1),
        scene(vec![first()], lease),
        // It was taken over, and then abandoned again.
        scene(vec![first(), (claim(1, 2), at(lease))], lease + 1),
        scene(vec![first(), (claim(1, 2), at(lease))], 2 * lease),
        // It is completed, or failed.
        scene(vec![first(), (complete(1, 1, &response(1, 40)), at(1))], 2),
        scene(vec![first(), (write(1, 1, fail()), at(1))], 2),
        // It has expired, after its completion or in flight.
        scene(
            vec![first(), (complete(1, 1, &response(1, 40)), at(1))],
            life + 1,
        ),
        scene(vec![first()], life),
        // It is in flight, while the completed record of key 2 has just expired.
        scene(
            vec![
                (claim(2, 1), at(0)),
                (complete(2, 1, &response(9, 70)), at(0)),
                (claim(1, 1), at(life - 1)),
            ],
            life,
        ),
    ]
}

fn fail() -> Write {
    Write::Fail {
        reason: Reason::Timeout,
        failed_ttl: LIFE,
        error: None,
    }
}

fn renew() -> Write {
    Write::Renew {
        lock_ttl: LEASE,
        record_ttl: LIFE,
    }
}

/// Returns a claim and each kind of write, for each key and owner.
fn operations(keys: &[u64], owners: &[u64]) -> Vec<Operation> {
    let mut operations = Vec::new();
    for &key in keys {
        for &owner in owners {
            operations.push(claim(key, owner));
            // Each owner's response has another length.
            operations.push(complete(
                key,
                owner,
                &response(owner, 30 + 7 * owner as usize),
            ));
            operations
                .extend([renew(), fail(), Write::Release].map(|kind| write(key, owner, kind)));
        }
    }
    operations
}

/// The replies during and after a race.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Outcome {
    replies: Vec<Reply>,
    after: Vec<Reply>,
}

/// Shows the state of keys 1 and 2, by claiming them as a new owner: now, and a lease later.
fn probe_both_keys(store: &mut dyn Store, now: Timestamp) -> Vec<Reply> {
    let probe = |now| [1, 2].map(|key| claim(key, 1_000).run(store, now));
    [now, now.after(LEASE)].map(probe).concat()
}

/// Returns the outcomes of all serial orders that preserve the order of `interruptions`.
fn serial_outcomes(scene: &Scene, first: &Operation, interruptions: &[&Operation]) -> Vec<Outcome> {
    (0..=interruptions.len())
        .map(|place| {
            let mut store = ReferenceStore::default();
            for (operation, now) in &scene.before {
                operation.run(&mut store, *now);
            }

            let mut order = interruptions.to_vec();
            order.insert(place, first);
            let mut replies: Vec<_> = order
                .iter()
                .map(|one| one.run(&mut store, scene.now))
                .collect();
            // The reply to `first` comes first.
            replies[..=place].rotate_right(1);

            Outcome {
                replies,
                after: probe_both_keys(&mut store, scene.now),
            }
        })
        .collect()
}

/// A worker, the handle that interrupts its steps, and the store as other workers use it.
struct Race {
    worker: SharedDataStore<FakeCas>,
    handle: FakeCas,
    others: Rc<RefCell<SharedDataStore<FakeCas>>>,
}

fn table() -> SharedDataConfig {
    config(8, 1 << 20, WhenFull::Reject)
}

/// Makes a table with the scene's records, and a worker whose steps are counted from now on.
fn set_up(scene: &Scene) -> Race {
    let cas = FakeCas::default();
    let mut others = open(&cas, &table());
    for (operation, now) in &scene.before {
        operation.run(&mut others, *now);
    }

    let handle = cas.another_worker();
    let worker = worker_on(&handle, &table());
    handle.reset();
    Race {
        worker,
        handle,
        others: Rc::new(RefCell::new(others)),
    }
}

/// Runs `first`, inserting the others before the given steps. Returns `None` if it has fewer steps.
fn race(
    scene: &Scene,
    first: &Operation,
    interruptions: &[(usize, &Operation)],
) -> Option<Outcome> {
    let Race {
        mut worker,
        handle,
        others,
    } = set_up(scene);

    let replies = Rc::new(RefCell::new(Vec::new()));
    let (now, mut step) = (scene.now, 0);
    let mut waiting: Vec<(usize, Operation)> = interruptions
        .iter()
        .map(|(at, run)| (*at, (*run).clone()))
        .collect();
    handle.before_each_step({
        let (others, replies) = (Rc::clone(&others), Rc::clone(&replies));
        move |_, _| {
            while waiting.first().is_some_and(|(at, _)| *at == step) {
                let (_, operation) = waiting.remove(0);
                replies
                    .borrow_mut()
                    .push(operation.run(&mut *others.borrow_mut(), now));
            }
            step += 1;
        }
    });

    let reply = first.run(&mut worker, now);
    handle.reset();
    let mut replies = replies.borrow().clone();
    if replies.len() < interruptions.len() {
        return None;
    }

    replies.insert(0, reply);
    let after = probe_both_keys(&mut *others.borrow_mut(), now);
    Some(Outcome { replies, after })
}

#[test]
fn two_operations_come_out_as_if_one_had_followed_the_other() {
    let operations = operations(&[1, 2], &[1, 2]);
    let mut races = 0;

    for (number, scene) in scenes().iter().enumerate() {
        for first in &operations {
            for second in &operations {
                let expected = serial_outcomes(scene, first, &[second]);
                for step in 0.. {
                    let Some(found) = race(scene, first, &[(step, second)]) else {
                        break;
                    };
                    assert!(
                        expected.contains(&found),
                        "scene {number}, step {step}:\n{first:?}\n{second:?}\n{found:?}\nis none of {expected:?}"
                    );
                    races += 1;
                }
            }
        }
    }

    println!("{races} races of two");
    // Far fewer races would mean that the interruptions no longer happen.
    assert!(races > 10_000);
}

/// Runs `second` before each step of `first`, and `third` before the same or each later step.
/// Returns the two steps and the outcome of each race.
fn races_of_three(
    scene: &Scene,
    first: &Operation,
    second: &Operation,
    third: &Operation,
) -> Vec<([usize; 2], Outcome)> {
    let mut outcomes = Vec::new();
    for step in 0.. {
        let races_before = outcomes.len();
        for later in step.. {
            let Some(found) = race(scene, first, &[(step, second), (later, third)]) else {
                break;
            };
            outcomes.push(([step, later], found));
        }
        // If no race was added, `step` is beyond the last step of `first`.
        if outcomes.len() == races_before {
            break;
        }
    }
    outcomes
}

#[test]
fn three_operations_come_out_as_if_one_had_followed_the_other() {
    let operations = operations(&[1], &[1, 2]);
    let mut races = 0;

    for (number, scene) in scenes().iter().enumerate() {
        // A completion or a new owner's claim is interrupted twice.
        for first in [complete(1, 1, &response(1, 37)), claim(1, 3)] {
            for second in &operations {
                for third in &operations {
                    let expected = serial_outcomes(scene, &first, &[second, third]);
                    for (steps, found) in races_of_three(scene, &first, second, third) {
                        assert!(
                            expected.contains(&found),
                            "scene {number}, steps {steps:?}:\n{first:?}\n{second:?}\n{third:?}\n\
                             {found:?}\nis none of {expected:?}"
                        );
                        races += 1;
                    }
                }
            }
        }
    }

    println!("{races} races of three");
    // Far fewer races would mean that the interruptions no longer happen.
    assert!(races > 10_000);
}

/// The store retries on contention.
#[test]
fn a_lost_swap_changes_no_reply() {
    let operations = operations(&[1], &[1, 2]);
    for scene in &scenes() {
        for operation in &operations {
            let expected = serial_outcomes(scene, operation, &[]);
            // One or two of the operation's first 16 steps lose their swap.
            for (first, second) in
                (0..16).flat_map(|first| (first..16).map(move |second| (first, second)))
            {
                let Race {
                    mut worker,
                    handle,
                    others,
                } = set_up(scene);
                handle.lose_at(first);
                handle.lose_at(second);

                let reply = operation.run(&mut worker, scene.now);
                handle.reset();
                let after = probe_both_keys(&mut *others.borrow_mut(), scene.now);
                let found = Outcome {
                    replies: vec![reply],
                    after,
                };

                assert!(
                    expected.contains(&found),
                    "{scene:?}\n{operation:?}\n{found:?}\nis not {expected:?}"
                );
            }
        }
    }
}

#[test]
fn endless_contention_ends_as_unavailable() {
    let empty_table = Scene {
        before: Vec::new(),
        now: at(0),
    };
    let Race {
        mut worker, handle, ..
    } = set_up(&empty_table);
    // Every swap is lost. The store must give up long before the 100,000 losses run out.
    (0..100_000).for_each(|step| handle.lose_at(step));
    for operation in [claim(1, 1), complete(1, 1, &response(1, 10))] {
        let reply = operation.run(&mut worker, at(0));
        assert!(format!("{reply:?}").contains("Unavailable"), "{reply:?}");
    }
    assert!(handle.steps() < 5_000, "{}", handle.steps());
}
