//! What `run` says once, at the first request that shows that a setting is missing.

use envoy_templates::run::Trust;
use idempotency::config::{Config, Rule, Scope, ScopePart};

use crate::access_log::AccessLogEntry;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Advice {
    KeepCookies,
    SetCors,
    TrustProxy,
    TrustScope,
}

impl Advice {
    /// Returns the advice that an entry of the access log calls for.
    pub fn for_entry(entry: &AccessLogEntry, config: &Config, trust: &Trust) -> Vec<Self> {
        let request = entry.request();
        let is_stored = request
            .as_ref()
            .is_some_and(|request| matches!(request.outcome, "executed" | "shadow.executed"));
        let rule = || {
            let name = request.as_ref()?.rule?;
            config.rules.iter().find(|rule| rule.name == name)
        };

        let mut advice = Vec::new();
        if is_stored && entry.sets_cookie() && rule().is_some_and(|rule| drops_cookies(rule)) {
            advice.push(Self::KeepCookies);
        }
        if entry.is_hidden_from_page() && rule().is_some_and(|rule| rule.refusals.cors.is_none()) {
            advice.push(Self::SetCors);
        }
        if entry.has_lost_forwarding_headers() && !matches!(trust, Trust::Nobody) {
            advice.push(Self::TrustProxy);
        }
        let lacks_scope = request
            .as_ref()
            .is_some_and(|request| request.outcome == "refused.invalid-scope");
        if lacks_scope && entry.has_hidden_scope() {
            advice.push(Self::TrustScope);
        }
        advice
    }

    pub const fn text(self) -> &'static str {
        match self {
            Self::KeepCookies => {
                "a response has Set-Cookie, which its replay will lack, so a double click can leave a cart full. To keep it, give \
                 that path's rule `keep_response_headers: [set-cookie]`, together with any headers that you already list there or \
                 under `defaults`. Also set `protect`, since a stored cookie can be a live session: docs/guides/web-application.md"
            }
            Self::SetCors => {
                "a page of another origin can't read an answer of the filter, so its `fetch` fails. If the page is yours, add \
                 `cors: { origins: [ORIGIN] }` under `defaults`"
            }
            Self::TrustProxy => {
                "the X-Forwarded-* headers of a peer that is not trusted were removed, so the service doesn't see its client's \
                 address and protocol. If that peer is your proxy, name it with --trusted-proxy"
            }
            Self::TrustScope => {
                "a request was refused, because the header that identifies its caller came from a peer that is not trusted. If \
                 that peer is your proxy, name it with --trusted-proxy. If the header's value is a secret such as an API key, \
                 accept it from every peer with --allow scope-forgeable"
            }
        }
    }
}

/// Whether the rule has a cookie in its scope, and drops `set-cookie` only by default. A rule that
/// lists the header, to keep or to drop, needs no advice.
fn drops_cookies(rule: &Rule) -> bool {
    let is_cookie = |part: &ScopePart| matches!(part, ScopePart::Cookie(_));
    let mut listed = rule
        .keep_response_headers
        .iter()
        .chain(&rule.drop_response_headers);
    matches!(&rule.scope, Scope::Parts(parts) if parts.iter().any(is_cookie))
        && listed.all(|name| name != "set-cookie")
}
