//! Determines the key and the store key of a covered request.

use std::rc::Rc;

use super::{Effect, StepContext, Warning};
use crate::config::{HostPattern, MissingKey, Rule, Unprotectable};
use crate::http::headers::RequestHead;
use crate::metrics::Counter;
use crate::request::fingerprint::{FingerprintHasher, Found};
use crate::request::grpc::CallError;
use crate::request::key::{IdempotencyKey, KeyError, StoreKey, parse_key};
use crate::request::key_sources::{HeadValues, places};
use crate::request::payload::CanonicalizeError;
use crate::request::policy::{Bypass, is_between_rules, misspelt_method, protocol_bypass};
use crate::request::scope::{ScopeFault, ScopeValues, resolve_scope, token_failure};
use crate::response::refusal::Problem;

/// What `jwt_authn` says if the issuer doesn't answer.
const NO_KEYS: &str = "Jwks remote fetch is failed";

/// Why a covered request isn't claimed.
pub(super) enum Unclaimed {
    /// The rule lets it pass.
    Passed(Bypass),
    Refused(Problem, Counter),
}

/// A request's idempotency key and store key.
#[derive(Debug, Clone)]
pub(super) struct Identity {
    pub client_key: IdempotencyKey,
    pub key: StoreKey,
}

/// The partial identity of a request whose key may be in its body.
#[derive(Debug)]
pub(super) struct Unread {
    scope: ScopeValues,
    head: Rc<HeadValues>,
}

impl Unread {
    /// Resolves the key, given the values `found` in the body.
    pub fn identify(&self, rule: &Rule, found: &Found) -> Result<Identity, Unclaimed> {
        let key = self.head.key_with(rule, found);
        if key.is_err() && *found == Err(CanonicalizeError::InflatedTooLarge) {
            return Err(Unclaimed::Refused(
                too_large(rule),
                Counter::RejectedTooLarge,
            ));
        }
        let client_key = require(rule, key)?;
        Ok(Identity {
            key: StoreKey::under(rule, &self.scope, &client_key),
            client_key,
        })
    }
}

/// Begins the fingerprint of an identified request.
pub(super) fn start_hasher(
    rule: &Rc<Rule>,
    head: &RequestHead<'_>,
    is_call: bool,
    unread: Option<&Unread>,
) -> FingerprintHasher {
    FingerprintHasher::start_with(
        rule,
        head,
        is_call,
        unread.map(|unread| Rc::clone(&unread.head)),
    )
}

/// Identifies caller and key. A key that may be in the body is a placeholder until the body is read.
pub(super) fn identify(
    rule: &Rule,
    head: &RequestHead<'_>,
    is_call: bool,
    cx: &mut StepContext<'_>,
) -> Result<(Identity, Option<Unread>), Unclaimed> {
    let required = rule
        .require_caller
        .then(|| caller(rule, head, cx))
        .transpose()?;
    check_protocol(rule, head, is_call, cx)?;
    let mut values = None;
    let client_key = if rule.key_from.is_empty() {
        require(rule, parse_key(head.headers.lines(&rule.header), &rule.key))?
    } else {
        let read = HeadValues::read(rule, head, is_call).map_err(|error| invalid(rule, error))?;
        if read.needs_body(rule) {
            values = Some(Rc::new(read));
            IdempotencyKey::unread()
        } else {
            require(rule, read.key(rule, &[]))?
        }
    };
    let mut scope = required.map_or_else(|| caller(rule, head, cx), Ok)?;
    if cx.env.has_one_caller {
        scope.mark_as_only_one();
    }
    if head.headers.number("content-length").unwrap_or(0) > rule.max_request_body_bytes {
        return Err(Unclaimed::Refused(
            too_large(rule),
            Counter::RejectedTooLarge,
        ));
    }
    let key = StoreKey::under(rule, &scope, &client_key);
    Ok((
        Identity { client_key, key },
        values.map(|head| Unread { scope, head }),
    ))
}

/// Returns the request's scope.
fn caller(
    rule: &Rule,
    head: &RequestHead<'_>,
    cx: &mut StepContext<'_>,
) -> Result<ScopeValues, Unclaimed> {
    resolve_scope(rule, head).map_err(|error| {
        let of_token = rule.require_caller.then(|| token_failure(head)).flatten();
        // The token may be valid, and a client takes 401 for the end of its session.
        if of_token.as_deref() == Some(NO_KEYS) {
            cx.push(Effect::Warn(Warning::TokenKeysMissing));
            return Unclaimed::Refused(
                Problem::ExecutionUnavailable,
                Counter::ExecutionUnavailable,
            );
        }
        // A client that isn't authenticated is no sign of a mistake in the configuration.
        let is_missing = error.fault == ScopeFault::Missing && !rule.require_caller;
        let is_no_scalar = error.fault == ScopeFault::NotAScalar;
        let warning = is_missing.then_some(Warning::ScopeMissing);
        if let Some(warning) = warning.or(is_no_scalar.then_some(Warning::ScopeNotAScalar)) {
            cx.push(Effect::WarnOfRule(
                warning,
                format!("rule {}, {error}", rule.name),
            ));
        }
        let why = of_token.map_or_else(
            || error.to_string(),
            |why| format!("the token was not accepted: {why}"),
        );
        let problem = if rule.require_caller {
            Problem::Unauthenticated { why }
        } else {
            Problem::InvalidScope { why }
        };
        Unclaimed::Refused(problem, Counter::RejectedInvalidScope)
    })
}

/// Handles a request with a missing or invalid key.
fn require(
    rule: &Rule,
    key: Result<Option<IdempotencyKey>, KeyError>,
) -> Result<IdempotencyKey, Unclaimed> {
    match key {
        Ok(Some(key)) => Ok(key),
        Ok(None) if rule.missing_key == MissingKey::Pass => Err(Unclaimed::Passed(Bypass::NoKey)),
        Ok(None) => {
            let problem = Problem::MissingKey {
                place: places(rule),
            };
            Err(Unclaimed::Refused(problem, Counter::RejectedMissingKey))
        }
        Err(error) => Err(invalid(rule, error)),
    }
}

fn invalid(rule: &Rule, error: KeyError) -> Unclaimed {
    let place = if rule.key_from.is_empty() {
        rule.header.clone()
    } else {
        places(rule)
    };
    Unclaimed::Refused(
        Problem::InvalidKey {
            why: format!("{place}: {error}"),
        },
        Counter::RejectedInvalidKey,
    )
}

/// Checks for gRPC, upgrades and ambiguous requests, which could evade the rule.
fn check_protocol(
    rule: &Rule,
    head: &RequestHead<'_>,
    is_call: bool,
    cx: &StepContext<'_>,
) -> Result<(), Unclaimed> {
    if let Some(bypass) = protocol_bypass(head.headers)
        && !(bypass == Bypass::Grpc && is_call)
    {
        let (policy, (problem, counter)) = if bypass == Bypass::Upgrade {
            (
                rule.upgrade,
                (Problem::UpgradeNotProtected, Counter::RejectedUpgrade),
            )
        } else if rule.grpc_calls.is_some() {
            (rule.grpc, not_unary(CallError::Web))
        } else {
            (
                rule.grpc,
                (Problem::GrpcNotProtected, Counter::RejectedGrpc),
            )
        };
        return Err(match policy {
            Unprotectable::Reject => Unclaimed::Refused(problem, counter),
            Unprotectable::Pass => Unclaimed::Passed(bypass),
        });
    }
    let why = if let Some(method) = misspelt_method(rule, head.method()) {
        format!("Methods are case-sensitive: write {method}")
    } else if has_unclear_host(&cx.env.config.rules, head) {
        "The host must consist of a name and an optional port".to_owned()
    } else if is_between_rules(&cx.env.config.rules, head) {
        "The path is ambiguous: remove its dot segments".to_owned()
    } else {
        return Ok(());
    };
    Err(Unclaimed::Refused(
        Problem::InvalidRequest { why },
        Counter::RejectedInvalidRequest,
    ))
}

/// A request without a host is clear only if no rule depends on the host.
fn has_unclear_host(rules: &[Rc<Rule>], head: &RequestHead<'_>) -> bool {
    let authority = head.authority();
    let names_host = |rule: &Rc<Rule>| {
        rule.matcher
            .hosts
            .iter()
            .any(|host| *host != HostPattern::Any)
    };
    authority.is_ambiguous || authority.host.is_empty() && rules.iter().any(names_host)
}

pub(super) fn not_unary(error: CallError) -> (Problem, Counter) {
    if error.is_malformed() {
        (
            Problem::InvalidRequest {
                why: error.to_string(),
            },
            Counter::RejectedInvalidRequest,
        )
    } else {
        (
            Problem::GrpcNotUnary {
                why: error.as_str(),
            },
            Counter::RejectedGrpc,
        )
    }
}

pub(super) const fn too_large(rule: &Rule) -> Problem {
    Problem::PayloadTooLarge {
        limit: rule.max_request_body_bytes,
    }
}
