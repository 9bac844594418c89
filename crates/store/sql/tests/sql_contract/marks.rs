//! A database takes a claim's mark in the claim's own commit.

use idempotency::record::mark::{Mark, MarkChange, MarkWrite};
use idempotency::request::key::MarkName;
use idempotency::store::redis::{Operation, SCRIPTS};
use idempotency::store::{Claim, ClaimRef, Write};
use idempotency_sql_store::{Backend, Batches, Key, Page};
use testkit::redis_store::fixture::{LIFE, PREFIX, claim, claim_ref};

use crate::database::Database;
use crate::filter::{Filter, batch, said, say};

crate::on_both![
    only_one_of_two_records_gets_the_mark_with_its_claim,
    a_claim_whose_mark_is_lost_to_a_rival_is_only_claimed,
    a_claim_that_is_lost_to_a_rival_gets_no_mark,
    a_mark_is_not_among_the_records,
];

const DEADLINE_AT: usize = 5;
const NAME: MarkName = MarkName::from_bytes([7; 16]);

/// What one batch says to claims of these records, which all have the same mark.
fn claim_marked(backend: &mut dyn Backend, claims: &[ClaimRef]) -> Vec<String> {
    let command = |claim_ref| {
        let Operation::Claim(unmarked) = claim(claim_ref) else {
            panic!("no claim")
        };
        let mut filter = Filter::new(SCRIPTS);
        let mark = Some(NAME);
        filter.submit(Operation::Claim(Claim { mark, ..unmarked }), false);

        // A new filter doesn't know the store's clock yet.
        let mut words = filter.send().remove(0);
        words[DEADLINE_AT] = u64::MAX.to_string().into_bytes();
        words
    };

    let commands: Vec<_> = claims.iter().map(command).collect();
    let replies = batch(&mut Batches::default(), backend, &commands);
    replies
        .into_iter()
        .map(|reply| said(&reply.unwrap()))
        .collect()
}

fn take(claim_ref: &ClaimRef) -> Operation {
    let write = MarkWrite {
        name: NAME,
        mark: Mark::new(claim_ref.key, &claim_ref.owner),
        change: MarkChange::Take {
            life: LIFE,
            replaces: None,
        },
    };
    Operation::Mark(write, claim_ref.owner)
}

fn only_one_of_two_records_gets_the_mark_with_its_claim(database: &Database) {
    let (first, second) = (claim_ref(1, 1), claim_ref(2, 2));
    let mut connection = database.connect();

    // The second round repeats claims whose replies were lost.
    for _ in 0..2 {
        assert_eq!(
            claim_marked(&mut connection, &[first, second]),
            ["claimed 1 marked", "claimed 1"]
        );
    }
    assert!(say(&mut connection, &[take(&second)])[0].starts_with("other"));

    say(&mut connection, &[Operation::Write(first, Write::Release)]);
    assert_eq!(
        claim_marked(&mut connection, &[claim_ref(1, 3)]),
        ["claimed 1 marked"]
    );
}

/// Returns what a claim of the record 1 is told if `rival` commits between its read and its write.
fn overtaken_by(database: &Database, rival: ClaimRef) -> String {
    let mut other = Some(database.connect());
    let mut overtaken = database.connect_with(move |commit| {
        if let Some(mut other) = other.take() {
            assert_eq!(claim_marked(&mut other, &[rival]), ["claimed 1 marked"]);
        }
        commit()
    });
    claim_marked(&mut overtaken, &[claim_ref(1, 1)]).remove(0)
}

fn a_claim_whose_mark_is_lost_to_a_rival_is_only_claimed(database: &Database) {
    assert_eq!(overtaken_by(database, claim_ref(2, 2)), "claimed 1");
    assert!(say(&mut database.connect(), &[take(&claim_ref(1, 1))])[0].starts_with("other"));
}

fn a_claim_that_is_lost_to_a_rival_gets_no_mark(database: &Database) {
    assert!(overtaken_by(database, claim_ref(1, 2)).starts_with("in_flight"));
}

fn a_mark_is_not_among_the_records(database: &Database) {
    let mut connection = database.connect();
    assert_eq!(
        claim_marked(&mut connection, &[claim_ref(1, 1)]),
        ["claimed 1 marked"]
    );

    let page = Page {
        range: &Key::range(PREFIX, "").unwrap(),
        after: None,
        only_open: false,
        max_rows: 10,
    };
    assert_eq!(connection.page(&page).unwrap().0.len(), 1);
}
