//! Determines the key and the store key of a covered request.

use std::rc::Rc;

use super::replying::Rejection;
use super::{Effect, StepContext, Warning};
use crate::clock::UnixTime;
use crate::config::{HostPattern, MissingKey, Rule, Unprotectable};
use crate::http::headers::RequestHead;
use crate::metrics::Counter;
use crate::request::fingerprint::{FingerprintHasher, Found};
use crate::request::grpc::CallError;
use crate::request::key::{IdempotencyKey, KeyError, MarkStem, StoreKey, parse_key};
use crate::request::key_sources::{HeadValues, places};
use crate::request::payload::CanonicalizeError;
use crate::request::policy::{Bypass, is_between_rules, misspelt_method, protocol_bypass};
use crate::request::scope::{ScopeError, ScopeFault, ScopeValues, resolve_scope, token_failure};
use crate::response::refusal::Problem;

/// What `jwt_authn` says if the issuer doesn't answer.
const NO_KEYS: &str = "Jwks remote fetch is failed";

/// Why a covered request isn't claimed.
pub(super) enum Unclaimed {
    /// The rule lets it pass.
    Passed(Bypass),
    Refused(Rejection),
}

impl Unclaimed {
    const fn refused(problem: Problem, counter: Counter) -> Self {
        Self::Refused(Rejection::new(problem, counter))
    }
}

/// A request's idempotency key and store key.
#[derive(Debug, Clone)]
pub(super) struct Identity {
    pub client_key: IdempotencyKey,
    pub key: StoreKey,
    pub mark: Option<MarkStem>,
}

impl Identity {
    fn new(rule: &Rule, scope: &ScopeValues, client_key: IdempotencyKey) -> Self {
        Self {
            key: StoreKey::under(rule, scope, &client_key),
            mark: MarkStem::under(rule, scope, &client_key),
            client_key,
        }
    }
}

/// The partial identity of a request whose key may be in its body.
#[derive(Debug)]
pub(super) struct PartialIdentity {
    scope: ScopeValues,
    head: Rc<HeadValues>,
}

impl PartialIdentity {
    /// Resolves the key, given the values `found` in the body.
    pub fn identify(
        &self,
        rule: &Rule,
        found: &Found,
        now: UnixTime,
    ) -> Result<Identity, Unclaimed> {
        let key = self.head.key_with(rule, found);
        if key.is_err() && *found == Err(CanonicalizeError::InflatedTooLarge) {
            return Err(Unclaimed::Refused(too_large(rule)));
        }

        let client_key = require_key(rule, key, now)?;
        Ok(Identity::new(rule, &self.scope, client_key))
    }
}

/// Begins the fingerprint of an identified request.
pub(super) fn start_hasher(
    rule: &Rc<Rule>,
    head: &RequestHead<'_>,
    is_call: bool,
    partial_identity: Option<&PartialIdentity>,
) -> FingerprintHasher {
    let head_values = partial_identity.map(|partial_identity| Rc::clone(&partial_identity.head));
    FingerprintHasher::start_with(rule, head, is_call, head_values)
}

/// Identifies caller and key. A key that may be in the body is a placeholder until the body is
/// read.
pub(super) fn identify(
    rule: &Rule,
    head: &RequestHead<'_>,
    is_call: bool,
    cx: &mut StepContext<'_>,
) -> Result<(Identity, Option<PartialIdentity>), Unclaimed> {
    // A rule that requires a caller checks that first.
    let required_scope = if rule.require_caller {
        Some(require_scope(rule, head, cx)?)
    } else {
        None
    };
    check_protocol(rule, head, is_call, cx)?;

    let now = cx.time_of_day();
    let mut head_values = None;
    let client_key = if rule.key_from.is_empty() {
        require_key(
            rule,
            parse_key(head.headers.lines(&rule.header), &rule.key),
            now,
        )?
    } else {
        let values =
            HeadValues::read(rule, head, is_call).map_err(|error| invalid_key(rule, error))?;
        if values.needs_body(rule) {
            head_values = Some(Rc::new(values));
            IdempotencyKey::empty()
        } else {
            require_key(rule, values.key(rule, &[]), now)?
        }
    };

    let mut scope = match required_scope {
        Some(scope) => scope,
        None => require_scope(rule, head, cx)?,
    };
    if cx.env.has_one_caller {
        scope.mark_as_only_one();
    }

    if head.headers.number("content-length").unwrap_or(0) > rule.max_request_body_bytes {
        return Err(Unclaimed::Refused(too_large(rule)));
    }

    let identity = Identity::new(rule, &scope, client_key);
    let partial_identity = head_values.map(|head| PartialIdentity { scope, head });
    Ok((identity, partial_identity))
}

/// Counts a gRPC call or an upgrade that passes unprotected although it has a key.
pub(super) fn count_ignored_key(
    why: &Unclaimed,
    rule: &Rule,
    head: &RequestHead<'_>,
    cx: &mut StepContext<'_>,
) {
    let is_passed = matches!(why, Unclaimed::Passed(Bypass::Grpc | Bypass::Upgrade));
    if is_passed && head.headers.first(&rule.header).is_some() {
        cx.count(Counter::BypassedKeyIgnored);
    }
}

/// Returns the request's scope, which identifies its caller, or the refusal if it has no valid one.
/// Warns if the configuration may be the cause.
fn require_scope(
    rule: &Rule,
    head: &RequestHead<'_>,
    cx: &mut StepContext<'_>,
) -> Result<ScopeValues, Unclaimed> {
    let error = match resolve_scope(rule, head) {
        Ok(scope) => return Ok(scope),
        Err(error) => error,
    };

    let token_error = if rule.require_caller {
        token_failure(head)
    } else {
        None
    };
    // Don't answer 401: the token may be valid, and the client would take it for the end of its
    // session.
    if token_error.as_deref() == Some(NO_KEYS) {
        cx.push(Effect::Warn(Warning::TokenKeysMissing));
        return Err(Unclaimed::refused(
            Problem::ExecutionUnavailable,
            Counter::ExecutionUnavailable,
        ));
    }

    if let Some(warning) = scope_warning(&error, rule) {
        let place = format!("rule {}, {error}", rule.name);
        cx.push(Effect::WarnOfRule(warning, place));
    }

    let why = match token_error {
        Some(why) => format!("the token was not accepted: {why}"),
        None => error.to_string(),
    };
    let problem = if rule.require_caller {
        Problem::Unauthenticated { why }
    } else {
        Problem::InvalidScope { why }
    };
    Err(Unclaimed::refused(problem, Counter::RejectedInvalidScope))
}

/// Returns the warning for a scope error that the configuration may have caused.
fn scope_warning(error: &ScopeError, rule: &Rule) -> Option<Warning> {
    // A client that isn't authenticated is no sign of an error in the configuration.
    if error.fault == ScopeFault::Missing && !rule.require_caller {
        Some(Warning::ScopeMissing)
    } else if error.fault == ScopeFault::NotAScalar {
        Some(Warning::ScopeNotAScalar)
    } else {
        None
    }
}

/// Returns the parsed key, or the refusal or bypass for one that is missing or invalid.
fn require_key(
    rule: &Rule,
    key: Result<Option<IdempotencyKey>, KeyError>,
    now: UnixTime,
) -> Result<IdempotencyKey, Unclaimed> {
    match key {
        Ok(Some(key)) => match key.check_lead(rule, now) {
            Ok(()) => Ok(key),
            Err(error) => Err(invalid_key(rule, error)),
        },
        Ok(None) if rule.missing_key == MissingKey::Pass => Err(Unclaimed::Passed(Bypass::NoKey)),
        Ok(None) => {
            let problem = Problem::MissingKey {
                place: places(rule),
            };
            Err(Unclaimed::refused(problem, Counter::RejectedMissingKey))
        }
        Err(error) => Err(invalid_key(rule, error)),
    }
}

fn invalid_key(rule: &Rule, error: KeyError) -> Unclaimed {
    let place = if rule.key_from.is_empty() {
        rule.header.clone()
    } else {
        places(rule)
    };

    let why = format!("{place}: {error}");
    Unclaimed::refused(Problem::InvalidKey { why }, Counter::RejectedInvalidKey)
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
        return Err(unprotectable(rule, bypass));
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
    Err(Unclaimed::refused(
        Problem::InvalidRequest { why },
        Counter::RejectedInvalidRequest,
    ))
}

/// Applies the rule's policy for an upgrade, or for a gRPC call that it can't protect.
fn unprotectable(rule: &Rule, bypass: Bypass) -> Unclaimed {
    let is_upgrade = bypass == Bypass::Upgrade;
    let policy = if is_upgrade { rule.upgrade } else { rule.grpc };

    match policy {
        Unprotectable::Pass => Unclaimed::Passed(bypass),
        Unprotectable::Reject if is_upgrade => {
            Unclaimed::refused(Problem::UpgradeNotProtected, Counter::RejectedUpgrade)
        }
        Unprotectable::Reject if rule.grpc_calls.is_some() => {
            Unclaimed::Refused(not_unary(CallError::Web))
        }
        Unprotectable::Reject => {
            Unclaimed::refused(Problem::GrpcNotProtected, Counter::RejectedGrpc)
        }
    }
}

/// Whether the request's host is ambiguous, or is missing although a rule depends on the host.
fn has_unclear_host(rules: &[Rc<Rule>], head: &RequestHead<'_>) -> bool {
    let authority = head.authority();
    let names_host = |rule: &Rc<Rule>| {
        rule.matcher
            .hosts
            .iter()
            .any(|host| *host != HostPattern::Any)
    };

    authority.is_ambiguous || (authority.host.is_empty() && rules.iter().any(names_host))
}

/// Returns the rejection for a gRPC call that is malformed or not unary.
pub(super) fn not_unary(error: CallError) -> Rejection {
    if error.is_malformed() {
        let why = error.to_string();
        Rejection::new(
            Problem::InvalidRequest { why },
            Counter::RejectedInvalidRequest,
        )
    } else {
        let why = error.as_str();
        Rejection::new(Problem::GrpcNotUnary { why }, Counter::RejectedGrpc)
    }
}

pub(super) const fn too_large(rule: &Rule) -> Rejection {
    let limit = rule.max_request_body_bytes;
    Rejection::new(
        Problem::PayloadTooLarge { limit },
        Counter::RejectedTooLarge,
    )
}
