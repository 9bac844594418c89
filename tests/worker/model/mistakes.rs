//! Checks that the random model can fail: it must detect each deliberate mistake.
//!
//! A `Mistake` is a bug that is built into the simulated store. One of the first [`MAX_RUNS`] seeds
//! must break the expected guarantee.

use super::oracle::Broken;
use super::store::Mistake;
use super::{STEPS, run};

const MAX_RUNS: u64 = 1_000;

#[test]
fn each_mistake_is_caught() {
    for (mistake, expected) in [
        (Mistake::NoFencing, Broken::Overwritten),
        (Mistake::NoFencing, Broken::RanAgain),
        (Mistake::NoVersions, Broken::RanAgain),
        (Mistake::LeaseIsRecordTtl, Broken::Wedged),
        (Mistake::ReleaseOnClientGone, Broken::RanAgain),
        (Mistake::FailureForgotten, Broken::RanAgain),
        (Mistake::AlwaysTakeover, Broken::RanAgain),
        (Mistake::FingerprintIgnored, Broken::MismatchReplayed),
        (Mistake::Silence, Broken::LeftWaiting),
    ] {
        let mut failures = (1..=MAX_RUNS).filter_map(|seed| run(seed, STEPS, Some(mistake)).err());
        let is_caught = failures.any(|failure| failure.violation.broken == expected);
        assert!(
            is_caught,
            "{mistake:?} did not show as {expected:?} in {MAX_RUNS} runs"
        );
    }
}
