//! The suite that every store has to pass, and what two engines on one database add to it.
//!
//! An engine is the thread that answers the filter's Redis commands from the database. Each case
//! runs on SQLite and PostgreSQL.

use std::time::Duration;

use idempotency::store::redis::{Answer, Operation};
use idempotency::store::{Claim, ClaimRef, ClaimReply, StoreError, Write, WriteReply};
use idempotency_sql_store::Engine;
use simulation::contract::operation::response;
use simulation::contract::suite::{self, Subject};
use testkit::redis_store::fixture::{
    LEASE, LIFE, claim, claim_ref, claim_reply, complete, write_reply,
};

use crate::database::Database;
use crate::filter::{FORMS, Filter, command, replies, reply, said, submit};

crate::in_each_form![
    two_engines_keep_the_contract_also_where_every_reply_is_lost_once,
    of_claims_that_race_on_two_engines_one_is_granted,
    an_upload_goes_on_when_another_engine_takes_over_at_any_step,
];

/// A filter of each form, each with its engine. They take the operations in turn.
struct Pair<'a> {
    database: &'a Database,
    filters: [(Filter, Engine); 2],
    loses_replies: bool,
}

impl Pair<'_> {
    fn run(&mut self, operation: Operation) -> Answer {
        self.filters.rotate_left(1);
        let [(filter, engine), (_, other)] = &mut self.filters;
        filter.submit(operation, false);

        // The other engine carries the command out first, and the filter never gets that reply.
        if self.loses_replies {
            replies(other, &filter.send());
            assert_eq!(filter.lose(), []);
        }
        filter.finish(|commands| replies(engine, commands))
    }
}

impl Subject for Pair<'_> {
    fn claim(&mut self, claim: &Claim) -> Result<ClaimReply, StoreError> {
        claim_reply(self.run(Operation::Claim(claim.clone())))
    }

    fn write(&mut self, claim_ref: &ClaimRef, write: &Write) -> Result<WriteReply, StoreError> {
        write_reply(self.run(Operation::Write(*claim_ref, write.clone())))
    }

    fn advance(&mut self, by: Duration) {
        self.database.advance(by);
    }
}

fn two_engines_keep_the_contract_also_where_every_reply_is_lost_once(database: &Database) {
    for loses_replies in [false, true] {
        let filters = FORMS.map(|form| (Filter::new(form), database.engine(None)));
        suite::run_all(&mut Pair {
            database,
            filters,
            loses_replies,
        });
    }
}

/// For each of 400 keys, four owners claim at once, two on each engine. One must get the reply
/// `granted`, and the others `in_flight`. Each round has its own four owners.
fn assert_one_wins(engines: &[Engine; 2], round: u8, granted: &str) {
    let race = |key| {
        [0, 1, 2, 3].map(|rival: u8| {
            let holder = claim_ref(key, 4 * round + rival);
            submit(&engines[usize::from(rival % 2)], &command(&claim(&holder)))
        })
    };

    for outcomes in (0..400).map(race).collect::<Vec<_>>() {
        // `claimed` sorts before `in_flight`.
        let mut words = outcomes.map(|outcome| said(&reply(&outcome)));
        words.sort();
        assert_eq!(words[0], granted);
        assert!(
            words[1..].iter().all(|word| word.starts_with("in_flight")),
            "{words:?}"
        );
    }
}

fn of_claims_that_race_on_two_engines_one_is_granted(database: &Database) {
    let engines = [(); 2].map(|()| database.engine(None));

    // The keys are new, so the winner has attempt 1.
    assert_one_wins(&engines, 0, "claimed 1");

    // The leases have ended, so the winner takes over with attempt 2.
    database.advance(LEASE);
    assert_one_wins(&engines, 1, "claimed 2");

    // The records have expired, and the engines may be deleting them. The keys count as new.
    database.advance(LIFE);
    assert_one_wins(&engines, 2, "claimed 1");
    database.advance(LIFE);
}

/// A large response is uploaded in several messages. An engine collects their bytes in its memory,
/// so the second engine has none of those that the first has received.
fn an_upload_goes_on_when_another_engine_takes_over_at_any_step(database: &Database) {
    let [first, second] = [(); 2].map(|()| database.engine(None));
    let whole = response(3, 700_000);
    let suspects_outage = false;

    // The first engine gets `step` messages, and the second the rest. Each round has its own key.
    for step in 0..5 {
        let mut filter = Filter::new(FORMS[0]);
        filter.run(claim(&claim_ref(step, 1)), &first);
        filter.submit(complete(&claim_ref(step, 1), &whole), suspects_outage);

        // These messages don't finish the upload, so the filter has no answer yet.
        for _ in 0..step {
            let replies = replies(&first, &filter.send());
            assert_eq!(filter.receive(&replies), []);
        }
        assert_eq!(
            write_reply(filter.finish(|commands| replies(&second, commands))),
            Ok(WriteReply::Applied)
        );

        // A retry by another owner gets the whole response.
        let replay = claim_reply(filter.run(claim(&claim_ref(step, 2)), &first));
        assert!(
            matches!(replay, Ok(ClaimReply::Completed { response, .. }) if *response == *whole),
            "{step}"
        );
    }
}
