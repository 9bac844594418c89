//! Checks the settings for gRPC calls against each other.

use super::conflicts::most_specific;
use super::rule::key_sources;
use crate::config::fingerprint::BodyPart;
use crate::config::grpc::GrpcPolicy;
use crate::config::key_source::{KeyPart, KeySource};
use crate::config::reader::problem::Problems;
use crate::config::settings::{Mode, RuleSettings, SharedSettings, in_rule};
use crate::encoding::json_pointer::Selection;
use crate::http::grpc::Code;

/// Statuses that a call can get after its handler has run.
const MAY_HAVE_RUN: [Code; 7] = [
    Code::Cancelled,
    Code::Unknown,
    Code::DeadlineExceeded,
    Code::ResourceExhausted,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
];
/// Statuses of a call whose client has given up.
const GIVEN_UP: [Code; 2] = [Code::Cancelled, Code::DeadlineExceeded];

/// Checks each rule's gRPC settings against its `grpc` policy.
pub(super) fn check_grpc(rules: &[RuleSettings], problems: &mut Problems) {
    let any_protects = rules.iter().any(|rule| rule.shared.protects_calls());

    for RuleSettings { path, shared, .. } in rules {
        check_status_lists(shared, problems);
        if matches!(shared.mode.get(), Some(Mode::Off)) {
            continue;
        }

        match shared.grpc.get() {
            Some(GrpcPolicy::Protect) => {
                warn_about_risky_statuses(shared, problems);
                check_sources(path, shared, problems);
                check_fingerprint(path, shared, problems);
            }
            Some(GrpcPolicy::Reject | GrpcPolicy::Pass) => {
                check_unused(path, shared, any_protects, problems)
            }
            None => {}
        }
    }
}

/// Checks that `OK` is replayed and not released, and that no status is in both lists.
fn check_status_lists(rule: &SharedSettings, problems: &mut Problems) {
    let replay = rule.grpc_replay_statuses.given();
    if let Some((codes, at)) = replay
        && !codes.contains(&Code::Ok)
    {
        problems.warn(
            at,
            "OK is not replayed: a retry after a success is refused, or runs again",
        );
    }

    let Some((release, release_at)) = rule.grpc_release_statuses.given() else {
        return;
    };
    if release.contains(&Code::Ok) {
        problems.refuse(
            release_at,
            "got OK, expected statuses that mean \"not processed\": every retry of a successful call would run again",
        );
    }

    let Some((replay, replay_at)) = replay else {
        return;
    };
    let at = most_specific(Some(replay_at), Some(release_at)).unwrap_or(replay_at);
    for code in replay
        .iter()
        .filter(|code| **code != Code::Ok && release.contains(code))
    {
        problems.refuse(
            at,
            format!(
                "got {code} in grpc_replay_statuses and in grpc_release_statuses, expected it in one of them"
            ),
        );
    }
}

/// Warns about statuses that are risky to replay or to release.
fn warn_about_risky_statuses(rule: &SharedSettings, problems: &mut Problems) {
    if let Some((codes, at)) = rule.grpc_replay_statuses.given()
        && let Some(names) = names_among(codes, &GIVEN_UP)
    {
        problems.warn(
            at,
            format!(
                "a client can cause {names} by giving up: its retries then never get the result"
            ),
        );
    }

    if let Some((codes, at)) = rule.grpc_release_statuses.given()
        && let Some(names) = names_among(codes, &MAY_HAVE_RUN)
    {
        problems.warn(
            at,
            format!("a call can have run and still end with {names}: its retry then runs again"),
        );
    }
}

/// Joins the names of the `risky` codes that `codes` has, for a message. `None` if it has none.
fn names_among(codes: &[Code], risky: &[Code]) -> Option<String> {
    let names: Vec<_> = risky
        .iter()
        .filter(|code| codes.contains(code))
        .map(Code::to_string)
        .collect();
    (!names.is_empty()).then(|| names.join(" or "))
}

/// Warns if every key source needs a query or a JSON body, which a gRPC call doesn't have.
fn check_sources(path: &str, rule: &SharedSettings, problems: &mut Problems) {
    let sources = key_sources(rule);
    let is_absent_from_calls =
        |part: &KeyPart| matches!(part, KeyPart::Body(_) | KeyPart::Query(_));
    let is_unusable = |source: &KeySource| source.0.iter().any(is_absent_from_calls);

    if !sources.is_empty()
        && sources.iter().all(is_unusable)
        && let Some(at) = rule.key.get().and_then(|key| key.from.given_at())
    {
        problems.warn(
            at,
            format!("no gRPC call has a key in these sources, so {path} protects none: add a header or a protobuf field"),
        );
    }
}

/// Refuses a fingerprint without the body, and warns that pointers don't apply to gRPC calls.
fn check_fingerprint(path: &str, rule: &SharedSettings, problems: &mut Problems) {
    match rule.fingerprint.get().and_then(|fingerprint| fingerprint.body.given()) {
        Some((BodyPart::Ignored, at)) => problems.refuse(
            at,
            format!(
                "got false, expected true or {{\"as\": \"value\"}}: {path} protects gRPC calls, and only their messages tell \
                 two calls of a method apart"
            ),
        ),
        Some((BodyPart::Value(Selection::Only(_) | Selection::AllBut(_)), at)) => {
            problems.warn(at, "include and exclude have no effect on gRPC calls: their whole message counts");
        }
        Some((BodyPart::Bytes | BodyPart::Value(Selection::All), _)) | None => {}
    }
}

/// Warns of gRPC settings in a rule that doesn't protect calls, and refuses a key from a protobuf
/// field. A setting in `defaults` may be meant for another rule, so it gets a warning only if no
/// rule protects calls. `path` is the rule's place in the configuration.
fn check_unused(path: &str, rule: &SharedSettings, any_protects: bool, problems: &mut Problems) {
    let written = [
        rule.grpc_replay_statuses.given_at(),
        rule.grpc_release_statuses.given_at(),
        rule.grpc_end_timeout.given_at(),
    ];
    for at in written.into_iter().flatten() {
        if in_rule(at) || !any_protects {
            problems.warn(at, "has no effect without grpc \"protect\"");
        }
    }

    let mut parts = key_sources(rule).iter().flat_map(|source| &source.0);
    if parts.any(|part| matches!(part, KeyPart::Protobuf(_)))
        && let Some(at) = rule.key.get().and_then(|key| key.from.given_at())
    {
        problems.refuse(
            at,
            format!(
                "got a protobuf field, expected it with grpc \"protect\" only: {path} reads no gRPC message"
            ),
        );
    }
}
