//! What the filter would do with a request.

use serde::Serialize;

use crate::covered::Covered;
use crate::outcomes::Outcome;
use crate::refusal::Refusal;
use crate::rules::RuleVerdict;

/// The field names are those of the `--json` output.
#[derive(Serialize)]
pub struct Explanation {
    pub rules: Vec<RuleVerdict>,
    pub verdict: Verdict,
    pub covered: Option<Covered>,
    pub claim: Option<Claimed>,
    pub answers: Vec<Answer>,
    pub upstream_answers: Vec<Outcome>,
}

/// The decision before the store lookup.
#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Verdict {
    /// The request tries to claim its key.
    Claims,
    /// The request is forwarded unprotected.
    Bypassed {
        why: &'static str,
        text: &'static str,
    },
    /// The filter rejects the request.
    Refused { reply: Refusal },
}

/// The identifiers of the claim.
#[derive(Serialize)]
pub struct Claimed {
    pub store_key: String,
    pub log_key: String,
    pub redis_key: Option<String>,
    pub fingerprint: String,
}

/// What the client gets for a state of the record.
#[derive(Serialize)]
pub struct Answer {
    pub record: &'static str,
    pub answer: String,
}
