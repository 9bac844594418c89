//! What the storms share: a ledger that records a history, and the audit that judges it.

pub mod audit;
pub mod history;
pub mod ledger;
pub mod payment;
#[cfg(test)]
mod planted;
