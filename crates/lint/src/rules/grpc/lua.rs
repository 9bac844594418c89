//! Recognises the Lua filter that the Wasm module needs for the replay of a gRPC call, and reports its lack.

use idempotency::config::{Config, Mode, Rule};
use idempotency::http::header_names::NEEDS_BODY;
use idempotency_manifest::{Filter, Node, Span};

use crate::codes::Code;
use crate::model::envoy::{MatchInput, Matcher, Predicate, PredicateKind};
use crate::report::Report;

/// What its code has, however it is laid out.
const MARKS: [&str; 3] = ["envoy_on_response", NEEDS_BODY, ":body(true)"];

/// Selects the rules that a search is about.
pub type Rules<'a> = &'a dyn Fn(&Rule) -> bool;

/// Why calls don't pass the Lua filter.
pub struct Fault {
    pub path: String,
    pub span: Span,
    pub cause: String,
    /// Why the files don't prove it.
    pub doubt: Option<String>,
    /// A harm beyond the lost replay, which makes it an error for any rule.
    danger: Option<&'static str>,
}

impl Fault {
    pub fn new((path, span): (&str, Span), cause: &str) -> Self {
        Self { path: path.to_owned(), span, cause: cause.to_owned(), doubt: None, danger: None }
    }

    pub fn missing(at: (&str, Span)) -> Self {
        Self::new(at, "no Lua filter for gRPC replays is behind the filter")
    }

    pub fn in_front(at: (&str, Span)) -> Self {
        Self::new(at, "the Lua filter for gRPC replays is in front of the filter")
    }

    pub fn apart(at: (&str, Span)) -> Self {
        let danger =
            Some("if a filter between the two holds a response's body, a large replay can crash Envoy");
        Self { danger, ..Self::new(at, "the Lua filter for gRPC replays is not right behind the filter") }
    }

    pub fn unless(self, doubt: Option<&str>) -> Self {
        Self { doubt: doubt.map(str::to_owned), ..self }
    }
}

/// Whether the code is anywhere in this node.
pub fn is_in(node: &Node) -> bool {
    let has_marks = |code: &str| MARKS.iter().all(|mark| code.contains(mark));
    node.any(&|node| node.text().is_some_and(|code| has_marks(code) && has_marks(&without_comments(code))))
}

/// Whether a matcher is the generated one, which skips Lua for the responses that don't ask for a body.
pub fn skips_only_unmarked(matcher: Matcher<'_>) -> bool {
    let entries: Vec<_> = matcher.list().collect();
    let [(only, _)] = entries.as_slice() else { return false };
    let Some(PredicateKind::Not(test)) = only.and_then(Predicate::kind) else { return false };
    let Some(PredicateKind::Single(input, Some(value))) = test.kind() else { return false };
    input.and_then(MatchInput::response_header) == Some(NEEDS_BODY)
        && value.exact() == Some("1")
        && matcher.on_no_match().is_none()
}

/// A comment begins with `--` and ends with its line, or it is in long brackets: `--[[ … ]]`, `--[=[ … ]=]`.
fn without_comments(mut rest: &str) -> String {
    let mut code = String::new();
    while let Some((before, comment)) = rest.split_once("--") {
        code.push_str(before);
        let level = comment.strip_prefix('[').and_then(|it| it.split_once('[')).map(|(level, _)| level);
        let level = level.filter(|level| level.bytes().all(|byte| byte == b'='));
        let end = level.map_or_else(|| "\n".to_owned(), |level| format!("]{level}]"));
        rest = comment.split_once(&end).map_or("", |(_, after)| after);
    }
    code + rest
}

/// Reports the fault that `find` has for the detached rules, or else that for the inline ones.
pub fn check(
    (filter, config): (&Filter, &Config),
    report: &mut Report,
    find: impl Fn(Rules<'_>) -> Option<Fault>,
) {
    const CODE: Code = Code::GrpcLua;
    const ADVICE: &str = "put the Lua filter of envoy/grpc.yaml right behind the filter; the guides for Istio and Envoy Gateway \
                          say how in a mesh";
    for (is_detached, effect) in [
        (true, "a detached call runs, and neither it nor a retry gets the response"),
        (false, "a call runs once, and its retry gets ALREADY_EXISTS in place of the response"),
    ] {
        let needs_it = |rule: &Rule| {
            rule.grpc_calls.is_some()
                && rule.mode == Mode::Enforce
                && rule.execute_timeout().is_some() == is_detached
        };
        if filter.is_native || !config.active_rules().any(needs_it) {
            continue;
        }
        let Some(Fault { path, span, cause, doubt, danger }) = find(&needs_it) else { continue };
        let (at, message) = ((path.as_str(), span), format!("{cause}: {}", danger.unwrap_or(effect)));
        return match doubt {
            Some(doubt) => report.warn(CODE, at, format!("{message}; can't tell: {doubt}"), ADVICE),
            None if is_detached || danger.is_some() => report.error(CODE, at, message, ADVICE),
            None => report.warn(CODE, at, message, ADVICE),
        };
    }
}
