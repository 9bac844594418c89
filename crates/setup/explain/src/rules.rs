//! Why each rule covers the request, or doesn't.

use std::rc::Rc;

use idempotency::config::{Config, HostPattern, Matcher, Mode, PathMatcher, Rule};
use idempotency::request::policy::{Bypass, Coverage, RouteOverride};
use serde::Serialize;

use crate::request::Request;

/// A rule, and why it doesn't cover the request.
#[derive(Serialize)]
pub struct RuleVerdict {
    pub name: String,
    pub covers: bool,
    pub why_not: Option<String>,
}

/// Says for each rule whether it covers the request, and if not, why.
pub fn check_rules(config: &Config, request: &Request) -> Vec<RuleVerdict> {
    let coverage = request.coverage(&config.rules, &request.route);
    let first_match = config
        .rules
        .iter()
        .find(|rule| mismatch(rule, request).is_none());

    let mut verdicts = Vec::new();
    for rule in &config.rules {
        let covers = matches!(&coverage, Coverage::Covered(covering) if Rc::ptr_eq(covering, rule));
        verdicts.push(RuleVerdict {
            name: rule.name.clone(),
            covers,
            why_not: (!covers).then(|| why_not(rule, request, &coverage, first_match)),
        });
    }
    verdicts
}

/// Why `rule` doesn't cover the request.
fn why_not(
    rule: &Rc<Rule>,
    request: &Request,
    coverage: &Coverage<'_>,
    first_match: Option<&Rc<Rule>>,
) -> String {
    match &request.route {
        RouteOverride::Off => return "the route switches the filter off".to_owned(),
        RouteOverride::Rule(name) if rule.name.as_bytes() != name.as_slice() => {
            return "the route names another rule".to_owned();
        }
        RouteOverride::Rule(_) | RouteOverride::None => {}
    }
    if let Coverage::Bypass(bypass @ (Bypass::SafeMethod | Bypass::Upgrade)) = coverage {
        return why_bypassed(*bypass).to_owned();
    }
    if let Some(reasons) = mismatch(rule, request) {
        return reasons;
    }

    match first_match {
        Some(first) if !Rc::ptr_eq(first, rule) => {
            format!("it matches, but {} comes first", first.name)
        }
        Some(_) | None if rule.mode == Mode::Off => "it matches, and its mode is off".to_owned(),
        Some(_) | None => "it matches, but a later rule takes this spelling of the path".to_owned(),
    }
}

/// Describes the conditions of the rule's matcher that the request fails, or returns `None` if it
/// matches. Each condition is tested as a rule of its own, so the filter's code decides.
fn mismatch(rule: &Rc<Rule>, request: &Request) -> Option<String> {
    let head = request.head();
    let method = String::from_utf8_lossy(head.method());
    let Matcher {
        methods,
        keyed_methods,
        hosts,
        path,
        ..
    } = &rule.matcher;
    let match_all = || Matcher {
        methods: vec![method.to_string()],
        keyed_methods: Vec::new(),
        hosts: Vec::new(),
        path: PathMatcher::Any,
        narrow_path: None,
    };
    let mut reasons = Vec::new();

    let by_method = Matcher {
        methods: methods.clone(),
        keyed_methods: keyed_methods.clone(),
        ..match_all()
    };
    if !covers_with(rule, by_method, request) {
        let is_keyed = keyed_methods.iter().any(|keyed| *keyed == method);
        reasons.push(match rule.key_headers().next().filter(|_| is_keyed) {
            Some(header) => format!("it covers a {method} only with the header {header}"),
            None => format!("method {method} is not one of {}", methods.join(", ")),
        });
    }

    let by_host = Matcher {
        hosts: hosts.clone(),
        ..match_all()
    };
    if !covers_with(rule, by_host, request) {
        let host = String::from_utf8_lossy(head.authority().host);
        let hosts: Vec<String> = hosts.iter().map(shown_host).collect();
        reasons.push(format!("host {host} is not one of {}", hosts.join(", ")));
    }

    let by_path = Matcher {
        path: path.clone(),
        ..match_all()
    };
    if !covers_with(rule, by_path, request) {
        let target = String::from_utf8_lossy(head.path_and_query());
        let shown = shown_path(rule.matcher.path_with_precedence());
        reasons.push(format!("path {target} does not match {shown}"));
    }

    (!reasons.is_empty()).then(|| reasons.join("; "))
}

/// Whether `rule` would cover the request if it were enforced and had this matcher.
fn covers_with(rule: &Rule, matcher: Matcher, request: &Request) -> bool {
    let rules = [Rc::new(Rule {
        matcher,
        mode: Mode::Enforce,
        ..rule.clone()
    })];
    matches!(
        request.coverage(&rules, &RouteOverride::None),
        Coverage::Covered(_)
    )
}

pub const fn why_bypassed(bypass: Bypass) -> &'static str {
    match bypass {
        Bypass::SafeMethod => "a safe method changes nothing: it always passes",
        Bypass::Upgrade => {
            "a tunnel or another protocol has no single response to store: it passes unprotected, and is counted"
        }
        Bypass::NotCovered => "no rule matches",
        Bypass::Method => "no rule covers this method here",
        Bypass::RuleOff => "the rule that matches is off",
        Bypass::RouteOff => "the route switches the filter off",
        Bypass::Grpc => "the rule's grpc is \"pass\": the call passes unprotected, and is counted",
        Bypass::NoKey => "the rule lets requests without a key pass",
    }
}

fn shown_host(pattern: &HostPattern) -> String {
    match pattern {
        HostPattern::Any => "*".to_owned(),
        HostPattern::Exact(host) => host.clone(),
        HostPattern::Suffix(suffix) => format!("*{suffix}"),
    }
}

fn shown_path(matcher: &PathMatcher) -> String {
    match matcher {
        PathMatcher::Any => "any".to_owned(),
        PathMatcher::Exact(path) => format!("exact {path}"),
        PathMatcher::Prefix(prefix) => format!("prefix {prefix}"),
        PathMatcher::Regex(regex) => format!("regex {}", regex.as_str()),
    }
}
