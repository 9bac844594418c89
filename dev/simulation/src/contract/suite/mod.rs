//! The store contract as a list of cases: the same list runs against every store.
//!
//! Each case gets a [`Subject`], uses fresh keys and advances time itself. It needs no existing
//! data, so the list can run repeatedly against one store.

// The modules below see this macro only because it comes first.
macro_rules! cases {
    ($($name:ident),* $(,)?) => { &[$((stringify!($name), $name)),*] };
}

mod claims;
mod fencing;
mod fixtures;
mod gone_records;
mod renewals;
mod results;
mod sequences;

use std::time::Duration;

use idempotency::store::{Claim, ClaimRef, ClaimReply, StoreError, Write, WriteReply};

/// A store under test, with a clock that only the test moves.
pub trait Subject {
    fn claim(&mut self, claim: &Claim) -> Result<ClaimReply, StoreError>;
    fn write(&mut self, claim_ref: &ClaimRef, write: &Write) -> Result<WriteReply, StoreError>;
    fn advance(&mut self, by: Duration);
}

/// A named case; it panics where the store breaks the contract.
pub type Case = (&'static str, fn(&mut dyn Subject));

const CASES: &[&[Case]] = &[
    claims::CASES,
    results::CASES,
    renewals::CASES,
    fencing::CASES,
    gone_records::CASES,
    sequences::CASES,
];

/// Runs every case, printing its name first.
pub fn run_all(subject: &mut dyn Subject) {
    for (name, case) in CASES.concat() {
        println!("store contract: {name}");
        case(subject);
    }
}
