//! Reports the lack of the Lua filter that the Wasm module needs for the replay of a gRPC call.

use envoy_model::envoy::{MatchInput, Matcher, Predicate, PredicateKind};
use envoy_yaml::{Filter, Span};
use idempotency::config::{Config, Mode, Rule};
use idempotency::http::header_names::NEEDS_BODY;

use crate::codes::Code;
use crate::report::Report;

/// Selects the rules that a search is about.
pub type RulePredicate<'a> = &'a dyn Fn(&Rule) -> bool;

/// Why calls don't pass the Lua filter.
pub struct Fault {
    pub path: String,
    pub span: Span,
    pub cause: String,
    /// Why the files don't prove the fault.
    pub uncertainty: Option<String>,
    /// A harm beyond the lost replay, which makes it an error for any rule.
    danger: Option<&'static str>,
}

impl Fault {
    pub fn new((path, span): (&str, Span), cause: &str) -> Self {
        Self {
            path: path.to_owned(),
            span,
            cause: cause.to_owned(),
            uncertainty: None,
            danger: None,
        }
    }

    pub fn missing(at: (&str, Span)) -> Self {
        Self::new(at, "no Lua filter for gRPC replays is behind the filter")
    }

    pub fn in_front(at: (&str, Span)) -> Self {
        Self::new(
            at,
            "the Lua filter for gRPC replays is in front of the filter",
        )
    }

    pub fn apart(at: (&str, Span)) -> Self {
        let danger = Some(
            "if a filter between the two holds a response's body, a large replay can crash Envoy",
        );
        Self {
            danger,
            ..Self::new(
                at,
                "the Lua filter for gRPC replays is not right behind the filter",
            )
        }
    }

    /// Sets the reason why the files don't prove the fault. With `None`, the fault is certain.
    pub fn with_uncertainty(self, uncertainty: Option<&str>) -> Self {
        Self {
            uncertainty: uncertainty.map(str::to_owned),
            ..self
        }
    }
}

/// Whether a matcher is the generated one, which skips Lua for the responses that don't ask for a
/// body.
pub fn skips_only_unmarked(matcher: Matcher<'_>) -> bool {
    let entries: Vec<_> = matcher.list().collect();
    let [(predicate, _)] = entries.as_slice() else {
        return false;
    };
    let Some(PredicateKind::Not(test)) = predicate.and_then(Predicate::kind) else {
        return false;
    };
    let Some(PredicateKind::Single(input, Some(value))) = test.kind() else {
        return false;
    };

    input.and_then(MatchInput::response_header) == Some(NEEDS_BODY)
        && value.exact() == Some("1")
        && matcher.on_no_match().is_none()
}

/// Reports the fault that `find` returns for the detached gRPC rules, or else for the inline ones.
/// The native module needs no Lua filter.
pub fn check(
    filter: &Filter,
    config: &Config,
    report: &mut Report,
    find: impl Fn(RulePredicate<'_>) -> Option<Fault>,
) {
    if filter.is_native {
        return;
    }

    for is_detached in [true, false] {
        let needs_lua = |rule: &Rule| {
            rule.grpc_calls.is_some()
                && rule.mode == Mode::Enforce
                && rule.execute_timeout().is_some() == is_detached
        };
        if !config.active_rules().any(needs_lua) {
            continue;
        }
        let Some(fault) = find(&needs_lua) else {
            continue;
        };

        report_fault(&fault, is_detached, report);
        return;
    }
}

/// Reports a fault. It is an error if it is certain, and either dangerous or of a detached rule.
fn report_fault(fault: &Fault, is_detached: bool, report: &mut Report) {
    const CODE: Code = Code::GrpcLua;
    const ADVICE: &str = "put the Lua filter of envoy/grpc.yaml right behind the filter; the guides for Istio and Envoy Gateway \
                          say how in a mesh";

    let effect = if is_detached {
        "a detached call runs, and neither it nor a retry gets the response"
    } else {
        "a call runs once, and its retry gets ALREADY_EXISTS in place of the response"
    };
    let at = (fault.path.as_str(), fault.span);
    let message = format!("{}: {}", fault.cause, fault.danger.unwrap_or(effect));

    match &fault.uncertainty {
        Some(uncertainty) => {
            let doubt = format!("can't tell: {uncertainty}");
            report.warn_in_doubt(&doubt, CODE, at, message, ADVICE);
        }
        None if is_detached || fault.danger.is_some() => report.error(CODE, at, message, ADVICE),
        None => report.warn(CODE, at, message, ADVICE),
    }
}
