//! Why each rule covers the request, or doesn't.

use std::rc::Rc;

use idempotency::config::{Config, HostPattern, Matcher, Mode, PathMatcher, Rule};
use idempotency::request::policy::{Bypass, Coverage, RouteOverride};
use serde::Serialize;

use super::request::Request;

/// A rule, and why it doesn't cover the request.
#[derive(Serialize)]
pub struct RuleVerdict {
    pub name: String,
    pub covers: bool,
    pub why_not: Option<String>,
}

/// Explains why each rule matches or not. Each matcher condition is tested as a rule of its own.
pub fn judge_rules(config: &Config, request: &Request) -> Vec<RuleVerdict> {
    let coverage = request.covered_by(&config.rules, &request.route);
    let first = config
        .rules
        .iter()
        .find(|rule| mismatch(rule, request).is_none());
    let why_not = |rule: &Rc<Rule>| match (&coverage, &request.route) {
        (Coverage::Covered(covering), _) if Rc::ptr_eq(covering, rule) => None,
        (_, RouteOverride::Off) => Some("the route switches the filter off".to_owned()),
        (_, RouteOverride::Rule(name)) if rule.name.as_bytes() != name.as_slice() => {
            Some("the route names another rule".to_owned())
        }
        (Coverage::Bypass(bypass @ (Bypass::SafeMethod | Bypass::Upgrade)), _) => {
            Some(why_bypassed(*bypass).to_owned())
        }
        _ => mismatch(rule, request).or_else(|| match first {
            Some(first) if !Rc::ptr_eq(first, rule) => {
                Some(format!("it matches, but {} comes first", first.name))
            }
            Some(_) | None => Some("it matches, and its mode is off".to_owned()),
        }),
    };
    let judge = |rule| {
        let why_not = why_not(rule);
        RuleVerdict {
            name: rule.name.clone(),
            covers: why_not.is_none(),
            why_not,
        }
    };
    config.rules.iter().map(judge).collect()
}

/// The parts of the rule's matcher that don't match.
fn mismatch(rule: &Rc<Rule>, request: &Request) -> Option<String> {
    let head = request.head();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let alone = |methods: Vec<String>, hosts: Vec<HostPattern>, path: PathMatcher| {
        let rule = Rule {
            matcher: Matcher {
                methods,
                hosts,
                path,
            },
            mode: Mode::Enforce,
            ..(**rule).clone()
        };
        matches!(
            request.covered_by(&[Rc::new(rule)], &RouteOverride::None),
            Coverage::Covered(_)
        )
    };
    let any_method = || vec![text(head.method())];
    let Matcher {
        methods,
        hosts,
        path,
    } = &rule.matcher;
    let mut reasons = Vec::new();
    if !alone(methods.clone(), Vec::new(), PathMatcher::Any) {
        reasons.push(format!(
            "method {} is not one of {}",
            text(head.method()),
            methods.join(", ")
        ));
    }
    if !alone(any_method(), hosts.clone(), PathMatcher::Any) {
        let hosts: Vec<String> = hosts.iter().map(shown_host).collect();
        reasons.push(format!(
            "host {} is not one of {}",
            text(head.authority().host),
            hosts.join(", ")
        ));
    }
    if !alone(any_method(), Vec::new(), path.clone()) {
        reasons.push(format!(
            "path {} does not match {}",
            text(head.path_and_query()),
            shown_path(path)
        ));
    }
    (!reasons.is_empty()).then(|| reasons.join("; "))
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
