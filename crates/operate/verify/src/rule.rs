//! The rule of `--config` that covers a request, and what it promises.

use std::rc::Rc;

use idempotency::config::{
    BodyPart, Config, KeyFormat, MissingKey, Mode, OnFailure, Rule, Scope, ScopePart,
};
use idempotency::http::headers::{Attributes, HeaderBlock, RequestHead};
use idempotency::request::key_sources::read_key;
use idempotency::request::payload::Selection;
use idempotency::request::policy::{Coverage, RouteOverride, decide_with_headers};
use reqwest::header::HOST;

use crate::check::Check;
use crate::fields::PROBE;
use crate::request::Request;

/// Only Envoy knows a request's attributes.
struct NoAttributes;

impl Attributes for NoAttributes {
    fn attribute(&self, _: &[&str]) -> Option<Vec<u8>> {
        None
    }
}

/// Calls `read` with the request's head as the filter would see it.
fn with_head<T>(request: &Request, read: impl FnOnce(&RequestHead<'_>) -> T) -> T {
    let url = &request.url;
    let authority = request
        .headers
        .get(HOST)
        .map_or(url.authority().as_bytes(), |host| host.as_bytes());
    let pseudo = [
        (":method", request.method.as_str().as_bytes()),
        (":scheme", url.scheme().as_bytes()),
        (":authority", authority),
        (":path", url[url::Position::BeforePath..].as_bytes()),
    ];
    let lines = request
        .headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_bytes()));
    let headers = HeaderBlock::from_pairs(pseudo.into_iter().chain(lines));

    read(&RequestHead {
        headers: &headers,
        attributes: &NoAttributes,
    })
}

/// Finds the enforced rule that covers a request, and fails if there is none. `named` is the rule
/// that the request's route names.
pub fn covering(
    config: &Config,
    named: Option<&str>,
    request: &Request,
) -> Result<Rc<Rule>, String> {
    let route = named.map_or(RouteOverride::None, |name| RouteOverride::Rule(name.into()));
    let coverage = with_head(request, |head| {
        decide_with_headers(
            &config.rules,
            head.method(),
            &head.authority(),
            head.path_and_query(),
            &route,
            &|name| head.headers.first(name).is_some(),
        )
    });

    match coverage {
        Coverage::Covered(rule) if rule.mode == Mode::Enforce => Ok(Rc::clone(rule)),
        Coverage::Misconfigured => Err("--config has no rule that --rule names".to_owned()),
        Coverage::Covered(_) | Coverage::Bypass(_) => {
            Err("no enforced rule of --config covers it, so each retry would run: `idempotency explain` tells why"
                .to_owned())
        }
    }
}

/// Whether the filter reads the same key from both requests. Always `false` for a rule without
/// `key.from`.
pub fn has_same_key(rule: &Rule, requests: [&Request; 2]) -> bool {
    let [first, second] =
        requests.map(|request| with_head(request, |head| read_key(rule, head, &request.body)));
    !rule.key_from.is_empty() && first.is_ok() && first == second
}

/// Whether a body with [`PROBE`] is the same request to the rule.
pub fn ignores_probe(rule: &Rule) -> bool {
    let names_probe = |pointer: &str| matches!(pointer.strip_prefix('/'), Some("*" | PROBE));
    match &rule.fingerprint.body {
        BodyPart::Ignored => true,
        BodyPart::Value(Selection::Only(pointers)) => {
            !pointers.iter().any(|pointer| names_probe(pointer.as_str()))
        }
        BodyPart::Value(Selection::All | Selection::AllBut(_)) | BodyPart::Bytes => false,
    }
}

/// Whether the rule has a credential in its scope, and accepts a key that is not random.
pub fn can_avoid_mark(rule: &Rule) -> bool {
    let has_credential =
        matches!(&rule.scope, Scope::Parts(parts) if parts.iter().any(ScopePart::is_credential));

    has_credential && rule.key.format != KeyFormat::Uuid7
}

/// Returns why a check must be skipped, if the rule lets its request run by design.
pub fn reason_to_skip(rule: &Rule, check: Check) -> Option<&'static str> {
    let is_released = rule.on_unknown == OnFailure::Release && rule.execute_timeout().is_none();

    if check == Check::OtherQuery && scope_has_query(&rule.scope) {
        Some("the rule's scope has the query, so another query runs apart")
    } else if check == Check::MissingKey && rule.missing_key == MissingKey::Pass {
        Some("the rule lets a request without a key pass")
    } else if check == Check::HangUp && is_released {
        Some("the rule lets a request run again if its client has left (on_unknown: release)")
    } else {
        None
    }
}

/// Whether requests that differ in their query get different records.
fn scope_has_query(scope: &Scope) -> bool {
    let Scope::Parts(parts) = scope else {
        return false;
    };
    parts.iter().any(|part| {
        matches!(part, ScopePart::Property(path) if *path == ["request", "path"] || *path == ["request", "query"])
    })
}
