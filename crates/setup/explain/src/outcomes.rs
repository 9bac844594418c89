//! How each answer of the service ends the claim.

use idempotency::config::{OnFailure, Rule, shown};
use idempotency::http::grpc::Code;
use idempotency::http::headers::HeaderBlock;
use idempotency::request::grpc::is_call;
use idempotency::response::outcome::{
    ClaimEnd, MAX_REFUSAL_TIME, claim_end, grpc_outcome, is_doubted, upstream_outcome,
};
use serde::Serialize;

/// How the claim ends for a group of statuses.
#[derive(Serialize)]
pub struct Outcome {
    pub what: String,
    pub statuses: String,
}

/// Groups the upstream's statuses by how they end the claim: those of gRPC for a call, else those
/// of HTTP.
pub fn outcomes(rule: &Rule, request: &HeaderBlock) -> Vec<Outcome> {
    if is_call(rule, request) {
        let ends = Code::ALL.map(|code| {
            let end = claim_end(rule, grpc_outcome(rule, code));
            (code.name(), describe(rule, end))
        });
        return grouped(ends, |names| names.join(", "));
    }

    let ends = (200..600).map(|status| (status, describe_status(rule, status)));
    grouped(ends, ranges)
}

/// Says how the claim ends after an HTTP status.
fn describe_status(rule: &Rule, status: u16) -> String {
    if is_doubted(rule, status) && rule.on_unknown == OnFailure::Retain {
        return format!(
            "released within {}s or with Retry-After, else failed for {}",
            MAX_REFUSAL_TIME.as_secs_f64(),
            shown(rule.failed_ttl)
        );
    }

    let outcome = upstream_outcome(rule, status, None, b"");
    describe(rule, claim_end(rule, outcome))
}

fn describe(rule: &Rule, end: ClaimEnd) -> String {
    match end {
        ClaimEnd::Complete => format!("kept for {} and replayed", shown(rule.record_ttl)),
        ClaimEnd::Release(_) => "the claim is released: a retry runs".to_owned(),
        ClaimEnd::Fail(_) => format!(
            "kept as failed for {}: a retry is refused",
            shown(rule.failed_ttl)
        ),
    }
}

/// Groups the statuses that end the claim in the same way. `list` formats the statuses of a group.
fn grouped<T>(
    ends: impl IntoIterator<Item = (T, String)>,
    list: fn(&[T]) -> String,
) -> Vec<Outcome> {
    let mut groups: Vec<(String, Vec<T>)> = Vec::new();
    for (status, what) in ends {
        match groups.iter_mut().find(|(known, _)| *known == what) {
            Some((_, statuses)) => statuses.push(status),
            None => groups.push((what, vec![status])),
        }
    }

    groups
        .into_iter()
        .map(|(what, statuses)| Outcome {
            what,
            statuses: list(&statuses),
        })
        .collect()
}

/// Formats ascending statuses as ranges, such as `200-499, 503`.
fn ranges(statuses: &[u16]) -> String {
    let ranges = statuses
        .chunk_by(|status, next| status + 1 == *next)
        .map(|range| match range {
            [first, .., last] => format!("{first}-{last}"),
            single => single.iter().map(u16::to_string).collect(),
        });
    ranges.collect::<Vec<_>>().join(", ")
}
