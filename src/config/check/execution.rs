//! Checks what detached rules and rules with an unlimited body require of other settings.
//!
//! The filter itself sends the request of a detached rule, so that it outlives its client. With
//! `"detached"`, it goes through the execution listener, a second listener of Envoy with the same
//! routes. To hold a body means to buffer all of it before the claim.

use super::conflicts::most_specific;
use super::rule::key_sources;
use crate::config::execute_if::{Alternative, Condition};
use crate::config::fingerprint::BodyPart;
use crate::config::key_source::KeyPart;
use crate::config::reader::field::Field;
use crate::config::reader::problem::Problems;
use crate::config::reader::value::SizeLimit;
use crate::config::settings::{ExecutionKind, Mode, RuleSettings, SharedSettings, in_rule};

/// Minimum bytes reserved for a detached execution's headers and state.
pub const MIN_EXECUTION_BYTES: u64 = 1024;

/// Whether the rule's `execution` is `"detached"` or `"detached_direct"`.
fn is_detached(rule: &SharedSettings) -> bool {
    matches!(
        rule.execution.effective(),
        Some((ExecutionKind::Detached | ExecutionKind::DetachedDirect, _))
    )
}

fn needs_listener(rule: &SharedSettings) -> bool {
    matches!(
        rule.execution.effective(),
        Some((ExecutionKind::Detached, _))
    )
}

/// Whether the key can be in the body. The rule then holds each body, whatever its fingerprint is.
pub(super) fn has_key_in_body(rule: &SharedSettings) -> bool {
    key_sources(rule)
        .iter()
        .flat_map(|source| &source.0)
        .any(|part| matches!(part, KeyPart::Body(_)))
}

/// Checks the other settings that detached rules require.
pub(super) fn check_detached(
    cluster: &Field<String>,
    conditions: &Field<Vec<Condition>>,
    detached_bytes: &Field<u64>,
    rules: &[RuleSettings],
    problems: &mut Problems,
) {
    check_listener(cluster, conditions, rules, problems);
    warn_about_unused_timeouts(rules, problems);

    for rule in rules.iter().filter(|rule| is_detached(&rule.shared)) {
        check_detached_rule(&rule.path, &rule.shared, problems);
        check_wait_for_service(&rule.shared, problems);
        check_detached_bytes(&rule.shared, detached_bytes, problems);
    }
}

/// Checks that the settings of the execution listener are given if, and only if, a rule needs that
/// listener.
fn check_listener(
    cluster: &Field<String>,
    conditions: &Field<Vec<Condition>>,
    rules: &[RuleSettings],
    problems: &mut Problems,
) {
    let is_listener_needed = rules.iter().any(|rule| needs_listener(&rule.shared));

    if !is_listener_needed {
        let given = [cluster.given_at(), conditions.given_at()];
        for at in given.into_iter().flatten() {
            problems.warn(at, "has no effect without execution \"detached\"");
        }
    } else if cluster.is_absent() {
        problems.refuse_missing(
            "execute_cluster",
            "missing, expected the Envoy cluster of the execution listener, since a rule's execution is \"detached\"",
        );
    }
}

/// Refuses `execute_else` without `execute_if`. All requests would then go to the first listener,
/// which has the routes of only some.
pub(super) fn check_alternatives(
    conditions: &Field<Vec<Condition>>,
    alternatives: &Field<Vec<Alternative>>,
    problems: &mut Problems,
) {
    if conditions.is_absent() && !alternatives.is_absent() {
        problems.refuse_missing(
            "execute_if",
            "missing, expected the conditions for execute_cluster, since execute_else has other listeners",
        );
    }
}

/// Refuses a wait that outlasts a timeout, unless a rule with its own timeout only inherits it.
fn check_wait_for_service(rule: &SharedSettings, problems: &mut Problems) {
    let Some((wait, wait_at)) = rule.wait_for_service.given() else {
        return;
    };

    for (name, timeout) in [
        ("respond_timeout", &rule.respond_timeout),
        ("execute_timeout", &rule.execute_timeout),
    ] {
        if let Some((limit, limit_at)) = timeout.given()
            && wait >= limit
            && (in_rule(wait_at) || !in_rule(limit_at))
        {
            let message = format!(
                "wait_for_service is not below {name}, expected a shorter wait, or \"0s\" for none"
            );
            return problems.refuse(wait_at, message);
        }
    }
}

/// Warns about the timeouts of detached executions in inline rules. One in `defaults` may be meant
/// for another rule.
fn warn_about_unused_timeouts(rules: &[RuleSettings], problems: &mut Problems) {
    let any_detached = rules.iter().any(|rule| is_detached(&rule.shared));

    for rule in rules.iter().filter(|rule| !is_detached(&rule.shared)) {
        for timeout in [
            &rule.shared.execute_timeout,
            &rule.shared.respond_timeout,
            &rule.shared.wait_for_service,
        ] {
            if let Some(at) = timeout.given_at()
                && (in_rule(at) || !any_detached)
            {
                problems.warn(at, "has no effect without execution \"detached\"");
            }
        }
    }
}

/// Checks the timeouts of a detached rule, and refuses settings that need an inline one.
fn check_detached_rule(path: &str, rule: &SharedSettings, problems: &mut Problems) {
    if rule.execute_timeout.is_absent() {
        problems.refuse_missing(
            &format!("{path}.execute_timeout"),
            "missing here and in defaults, expected how long a detached execution may take, such as \"60s\": \
             above the route's own timeout",
        );
    }

    if let Some((respond, at)) = rule.respond_timeout.given()
        && let Some(execute) = rule.execute_timeout.get()
        && respond >= execute
        // One in `defaults` is meant for the rules that have no shorter limit of their own.
        && (in_rule(at) || !rule.execute_timeout.given_at().is_some_and(in_rule))
    {
        problems.warn(at, "has no effect unless it is below execute_timeout");
    }

    if let Some(fingerprint) = rule.fingerprint.get()
        && let Some((BodyPart::Ignored, at)) = fingerprint.body.given()
        && !has_key_in_body(rule)
    {
        problems.refuse(
            at,
            "got false, expected true where execution is \"detached\": the filter sends the body, so it has to \
             hold it",
        );
    }

    if let Some(at) = rule.event_streams.given_at() {
        problems.refuse(
            at,
            format!(
                "expected it in inline rules only: {path} is detached, and its client would get no event before the last"
            ),
        );
    }
}

/// Checks that the rule's largest request and response fit into `limits.detached_bytes` together.
fn check_detached_bytes(
    rule: &SharedSettings,
    detached_bytes: &Field<u64>,
    problems: &mut Problems,
) {
    let Some((limit_bytes, limit_at)) = detached_bytes.effective() else {
        return;
    };
    let Some((SizeLimit::Bytes(request), request_at)) = rule.max_request_body_bytes.effective()
    else {
        return;
    };
    let Some((response, response_at)) = rule.max_response_body_bytes.effective() else {
        return;
    };

    let needed = request.saturating_add(*response).max(MIN_EXECUTION_BYTES);
    if *limit_bytes >= needed {
        return;
    }

    let at = limit_at
        .or(most_specific(request_at, response_at))
        .unwrap_or("limits.detached_bytes");
    problems.refuse(
        at,
        format!(
            "a detached request of max_request_body_bytes {request} with max_response_body_bytes {response} has no \
             room in limits.detached_bytes {limit_bytes}, expected at least {needed}"
        ),
    );
}

/// Refuses `"unlimited"` for a rule that has to hold the body.
pub(super) fn check_unlimited_body(path: &str, rule: &SharedSettings, problems: &mut Problems) {
    let Some((SizeLimit::Unlimited, at)) = rule.max_request_body_bytes.given() else {
        return;
    };
    if let Some(Mode::Off) = rule.mode.get() {
        return;
    }

    let fingerprint = rule.fingerprint.get();
    let body = fingerprint.and_then(|fingerprint| fingerprint.body.get());
    let mut previous = fingerprint
        .and_then(|fingerprint| fingerprint.previous.get())
        .into_iter()
        .flatten();

    let reasons_to_hold = [
        (is_detached(rule), "its execution is not \"inline\""),
        (rule.protects_calls(), "its grpc is \"protect\""),
        (
            body.is_some_and(|body| *body != BodyPart::Ignored),
            "its fingerprint.body is not false",
        ),
        (
            previous.any(|spec| spec.body != BodyPart::Ignored),
            "an entry of its fingerprint.previous has the body",
        ),
        (rule.mcp.get() == Some(&true), "its mcp is true"),
        (has_key_in_body(rule), "its key can be in the body"),
    ];

    if let Some((_, why)) = reasons_to_hold.iter().find(|(applies, _)| *applies) {
        problems.refuse(
            at,
            format!(
                "got \"unlimited\", expected a size in bytes: {path} holds each body, because {why}"
            ),
        );
    }
}
