//! Changes the routes as `route_plan` has decided.
//!
//! A route that would send a covered request twice is split: a copy in front of it takes the rules'
//! methods. A split by path would miss `/Payments`, which the filter covers too.

use std::collections::BTreeSet;

use envoy_model::envoy::{RETRY_FIELDS, RouteLevel, SAFE_RETRIES};
use envoy_model::paths::keyed::KeyedMethods;
use envoy_model::paths::route_table::RoutePosition;
use envoy_templates::blocks::Seconds;
use envoy_templates::{buffer_limit, route_timeout};
use envoy_yaml::Span;
use envoy_yaml::edit::Part;
use idempotency::config::{Config, Mode, SAFE_METHODS, shown};
use serde_json::json;

use crate::diagnostic::{Diagnostic, Error, require_editable};
use crate::guard;
use crate::notices::Notices;
use crate::route_plan::{Fault, PinnedRetries, Plan, Planner, Resets, RuleTimeout, Takes};
use crate::safe_retries::{NO_RETRIES, RETRY_POLICY};
use crate::warnings::Harm;

pub const TABLE: &str = "route_config";
/// The longest `execute_timeout` that the filter accepts.
const MAX_EXECUTE_SECONDS: f64 = 3600.0;
/// Ends each advice to add a route.
const COPY_THE_ROUTE: &str =
    "Make a new route a copy of this one, so that it keeps settings such as authorization";
/// Headers override `num_retries`, but Envoy ignores them for a request that
/// `retriable_request_headers` doesn't match.
const NO_RETRIES_BY_HEADER: &str =
    "{ num_retries: 0, retriable_request_headers: [{ name: ':method', present_match: false }] }";
const NO_HEDGING: &str = "{ hedge_on_per_try_timeout: false }";
/// An empty list would not override the mirrors of the virtual host.
const NO_MIRRORS: &str = "[{ cluster_header: x-idempotency-no-mirror, runtime_fraction: { default_value: { numerator: 0 } } }]";
/// A dot segment, a backslash, or an escape of a dot, a slash, a backslash or another escape.
const DETOUR: &str = r"[^?]*(/\.\.?([/;?]|$)|\\|%(2[5EFef]|5[Cc]|[25]?%)).*";

/// The changes of one table.
pub struct Routes {
    /// The routes that enforced rules take, in their order.
    plans: Vec<Plan>,
    /// The routes that shadow rules take. They change once those rules are enforced.
    shadow_plans: Vec<Plan>,
    /// The methods of the enforced rules.
    methods: Vec<String>,
    /// Those among them that are claimed only with a key, and the header of that key.
    keyed: Option<(Vec<&'static str>, String)>,
    buffer_limit: u64,
}

impl Routes {
    pub fn new(planner: &Planner<'_>, config: &Config) -> Self {
        let methods: BTreeSet<&String> = config
            .enforced_rules()
            .flat_map(|rule| rule.methods())
            .collect();

        Self {
            plans: planner.plans(Mode::Enforce),
            shadow_plans: planner.plans(Mode::Shadow),
            methods: methods.into_iter().cloned().collect(),
            keyed: KeyedMethods::from_config(config)
                .map(|keyed| (keyed.methods, keyed.header.to_owned())),
            buffer_limit: buffer_limit(config),
        }
    }

    /// Applies the plans to the route table of the listener for clients, and reports each change.
    pub fn adapt_to_clients(&self, manager: &mut Part, notices: &mut Notices) -> Result<(), Error> {
        for plan in self.plans_from_last() {
            let table = require_editable(manager.get_mut(TABLE), plan.span)?;
            self.apply(plan, host_of(plan, table)?)?;

            let messages = [
                ("route-split", self.describe_split(plan)),
                ("route-resets", self.describe_resets(plan)),
            ];
            for (topic, message) in messages {
                let change = |message| {
                    Diagnostic::at(plan.span.line, message)
                        .about(format!("{topic} {}", plan.losses()))
                };
                notices.changes.extend(message.map(change));
            }
            let warnings = [
                self.uncovered_warning(plan),
                plan.shortening_warning(&plan.direct_timeouts),
            ];
            notices
                .warnings
                .add(Harm::Failures, warnings.into_iter().flatten());
        }

        Ok(())
    }

    /// Warns of the routes of shadow rules that will change once those rules are enforced.
    pub fn warn_of_later_changes(&self, allowed: &[String], notices: &mut Notices) {
        for plan in &self.shadow_plans {
            let mut codes: Vec<&str> = plan
                .faults
                .iter()
                .map(|fault| fault.code().name())
                .collect();
            codes.retain(|code| !allowed.iter().any(|allowed| allowed == code));
            if codes.is_empty() {
                continue;
            }

            let message = format!(
                "a rule in shadow mode leaves this route as it is. Once you enforce the rule, its requests can no \
                 longer have the route's {} [{}]\n  -> generate the file again when you change the mode",
                plan.losses(),
                codes.join("] [")
            );
            let warning = Diagnostic::at(plan.span.line, message);
            notices.warnings.add(Harm::Failures, [warning]);
        }
    }

    /// Applies the plans to the copy of the whole table by which an execution listener chooses
    /// again.
    pub fn adapt_to_execution(&self, table: &mut Part, notices: &mut Notices) -> Result<(), Error> {
        // The listener for clients has already stripped these headers. Any that are present now
        // were set by its filters, and must stay.
        table.remove("internal_only_headers");

        // Shadow plans go first: they insert no route, so the positions in all plans stay valid.
        for plan in &self.shadow_plans {
            let host = host_of(plan, table)?;
            set_execution_timeout(plan, host)?;
            end_limited_tries(plan, host)?;
        }

        for plan in self.plans_from_last() {
            let host = host_of(plan, table)?;
            end_limited_tries(plan, host)?;
            adapt_timeouts_and_resets(plan, host, notices)?;

            // This table must get the same copies of routes as that of the listener for clients.
            self.apply(plan, host)?;
        }

        Ok(())
    }

    /// Returns a route as a pinned execution listener needs it, which gets only covered requests.
    /// `host` is a copy of its virtual host, in which the route is changed too. The caller must
    /// narrow its retries with [`crate::safe_retries::narrow`].
    pub fn for_execution(
        &self,
        position: RoutePosition,
        host: &mut Part,
        notices: &mut Notices,
    ) -> Result<Part, Error> {
        if let Some(plan) = execution_plan(&self.shadow_plans, position) {
            set_execution_timeout(plan, host)?;
            if plan.pinned_retries == PinnedRetries::None {
                end_limited_tries(plan, host)?;
            }
        }

        if let Some(plan) = execution_plan(&self.plans, position) {
            let mut faults = plan.faults.clone();
            if plan.pinned_retries == PinnedRetries::None {
                end_limited_tries(plan, host)?;
            } else {
                faults.retain(|fault| fault.retry_gap().is_none());
            }
            adapt_timeouts_and_resets(plan, host, notices)?;

            let route = route_of(plan, host)?;
            if plan.resets == Resets::Marked || plan.pinned_retries == PinnedRetries::SafeAndMarked
            {
                guard::mark_only_safe_resets(route)?;
            }
            self.override_faults(plan, &faults, route)?;
        }

        let route = host.find_mut(&format!("routes[{}]", position.route));
        Ok(require_editable(route, Span::NONE)?.copy())
    }

    /// In this order, an inserted copy moves no route that is still to be changed.
    fn plans_from_last(&self) -> impl Iterator<Item = &Plan> {
        self.plans.iter().rev()
    }

    /// Carries out one plan in its virtual host: marks the route for the retry guard, and inserts
    /// copies in front of it that take the covered requests with safe settings.
    fn apply(&self, plan: &Plan, host: &mut Part) -> Result<(), Error> {
        // A route without retries is marked too, because the header by which the filter would limit
        // the router makes Envoy choose the route again.
        if plan.is_guarded {
            guard::mark_guarded(route_of(plan, host)?)?;
        }
        if plan.resets == Resets::Marked {
            guard::mark_only_safe_resets(route_of(plan, host)?)?;
        }

        if !plan.faults.is_empty() {
            let mut copies = Vec::new();
            for conditions in self.conditions_of_split(plan.takes) {
                copies.push(self.without_faults(plan, host, &conditions)?);
            }
            for copy in copies {
                host.insert("routes", plan.position.route, copy);
            }
        }

        if let Resets::Narrowed {
            inline_prefixes,
            is_by_header,
        } = &plan.resets
        {
            let narrowed = narrowed_route(plan, host, *is_by_header)?;

            for prefix in inline_prefixes {
                let mut conditions = self.conditions(plan.takes);
                if !prefix.is_empty() {
                    conditions.push(format!(
                        "{{ name: ':path', string_match: {{ prefix: {} }} }}",
                        json!(prefix)
                    ));
                }

                let comment = "Added for the idempotency filter: the next route, with retries that suit a refused stream.";
                let copy = with_conditions(plan, &narrowed, &conditions)?.with_comment(comment);
                host.insert("routes", plan.position.route, copy);
            }
        }

        Ok(())
    }

    /// Builds a copy of the route that also has these conditions, and has no faults.
    fn without_faults(
        &self,
        plan: &Plan,
        host: &mut Part,
        conditions: &[String],
    ) -> Result<Part, Error> {
        let mut copy = with_conditions(plan, route_of(plan, host)?, conditions)?;
        self.override_faults(plan, &plan.faults, &mut copy)?;

        let comment = format!(
            "Added for the idempotency filter: the next route without its {}.",
            plan.losses()
        );
        Ok(copy.with_comment(&comment))
    }

    /// Gives the copy of a route no retries, hedging or mirrors, and a buffer that is large enough,
    /// as far as `faults` asks for that.
    fn override_faults(&self, plan: &Plan, faults: &[Fault], copy: &mut Part) -> Result<(), Error> {
        for fault in faults {
            let (name, value) = match fault {
                Fault::Retries(_) => (RETRY_POLICY, plan.no_retries()),
                Fault::Hedging => (RETRY_FIELDS.hedging, NO_HEDGING),
                Fault::Mirrors => (RETRY_FIELDS.mirrors, NO_MIRRORS),
                Fault::SmallBuffer => {
                    copy.remove("per_request_buffer_limit_bytes");
                    copy.set(
                        RouteLevel::BUFFER_LIMIT,
                        Part::parse(&self.buffer_limit.to_string())?,
                    );
                    continue;
                }
            };

            // A setting of the action also overrides that of its virtual host.
            require_editable(copy.get_mut("route"), plan.span)?
                .set(name, Part::parse(value)?.copy());
        }

        Ok(())
    }

    /// The conditions of each copy without faults. Methods whose key is optional get a copy of their
    /// own, so that their requests without a key keep the route.
    fn conditions_of_split(&self, takes: Takes) -> Vec<Vec<String>> {
        let (Takes::Methods, Some((keyed, header))) = (takes, &self.keyed) else {
            return vec![self.conditions(takes)];
        };
        let (with_key, others): (Vec<String>, Vec<String>) = self
            .methods
            .iter()
            .cloned()
            .partition(|method| keyed.iter().any(|listed| listed == method));

        let mut copies = Vec::new();
        if !with_key.is_empty() {
            let has_key = format!("{{ name: {}, present_match: true }}", json!(header));
            copies.push(vec![method_matcher(&with_key), has_key]);
        }
        if !others.is_empty() {
            copies.push(vec![method_matcher(&others)]);
        }
        copies
    }

    /// The header matchers by which a copy takes covered requests.
    fn conditions(&self, takes: Takes) -> Vec<String> {
        let rule_methods = method_matcher(&self.methods);

        match takes {
            Takes::Methods => vec![rule_methods],
            Takes::UnsafeMethods => {
                vec![regex_matcher(
                    ":method",
                    &SAFE_METHODS.join("|"),
                    ", invert_match: true",
                )]
            }
            Takes::Detours => vec![rule_methods, regex_matcher(":path", DETOUR, "")],
        }
    }

    fn describe_methods(&self) -> String {
        match &self.methods[..] {
            [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
            one => one.concat(),
        }
    }

    /// Words the message about a route that is split; `None` if the plan has no faults.
    fn describe_split(&self, plan: &Plan) -> Option<String> {
        let first_fault = plan.faults.first()?;
        let methods = self.describe_methods();
        let losses = plan.losses();

        let keyless = match &self.keyed {
            Some((keyed, _)) => format!(", or for a {} without a key", keyed.join(" or ")),
            None => String::new(),
        };

        let split = match plan.takes {
            Takes::Methods => format!(
                "the route is split in two, so that its {methods} requests no longer have the route's {losses}. This \
                 includes requests that no rule covers, because a split by path would miss other spellings of a \
                 covered path. Nothing changes for other methods{keyless}"
            ),
            Takes::UnsafeMethods => format!(
                "the route is split in two, so that only safe methods such as GET keep the route's {losses}"
            ),
            Takes::Detours => format!(
                "the route is split in two, so that {methods} requests no longer have the route's {losses} if their \
                 path has a dot segment or an escaped slash. Such a path can match a rule once it is normalized"
            ),
        };

        Some(match first_fault {
            Fault::Retries(gap) => {
                let kept = if plan.keeps_safe_retries {
                    ". A detached request is still retried if it has not reached the service"
                } else {
                    ""
                };
                format!(
                    "{split}. The retry guard, which keeps the router from sending a request twice, can't stop these \
                     retries, because {}{kept}",
                    gap.reason()
                )
            }
            Fault::Hedging | Fault::Mirrors | Fault::SmallBuffer => split,
        })
    }

    /// Warns if the split takes the retries from requests that the filter doesn't protect.
    fn uncovered_warning(&self, plan: &Plan) -> Option<Diagnostic> {
        let message = format!(
            "the route's {} requests that no rule covers are no longer retried, because {}\n  -> remove that cause. \
             Alternatively, give each path that needs retries its own route before this route, and then ignore this \
             warning. {COPY_THE_ROUTE}",
            self.describe_methods(),
            plan.uncovered_loss?.reason()
        );

        Some(Diagnostic::at(plan.span.line, message))
    }

    /// Words the message about how the route now retries resets; `None` if that is unchanged.
    fn describe_resets(&self, plan: &Plan) -> Option<String> {
        let Resets::Narrowed {
            inline_prefixes,
            is_by_header,
        } = &plan.resets
        else {
            let marked = "the route has new metadata, so that the router can still retry an HTTP/2 stream that your \
                service has refused. The retry guard would otherwise stop that retry";
            return (plan.resets == Resets::Marked).then(|| marked.to_owned());
        };

        let mut requests = Vec::new();
        if !plan.execute_timeouts.is_empty() {
            requests.push("detached requests".to_owned());
        }
        if inline_prefixes.contains("") {
            requests.push(format!("{} requests", self.describe_methods()));
        } else if !inline_prefixes.is_empty() {
            let prefixes = Vec::from_iter(inline_prefixes.iter().map(String::as_str)).join(" or ");
            requests.push(format!(
                "{} requests whose path begins with {prefixes}",
                self.describe_methods()
            ));
        }
        if requests.is_empty() {
            return None;
        }

        let retried = if *is_by_header {
            "not retried".to_owned()
        } else {
            format!("retried only on {}", SAFE_RETRIES.join(","))
        };
        Some(format!(
            "{} are {retried}, because the retry guard can't tell a refused HTTP/2 stream from a request that has run",
            requests.join(", and ")
        ))
    }
}

impl Plan {
    const fn limits_tries(&self) -> bool {
        !self.try_limits.is_empty()
    }

    /// Tells the user that `execute_timeout` replaces the route's timeout, and warns where that
    /// shortens a request's time.
    fn report_timeout(&self, notices: &mut Notices) {
        let line = self.span.line;
        let timeouts = self.execute_timeouts.iter();
        let mut limits: Vec<String> = timeouts.map(|timeout| shown(timeout.limit)).collect();
        limits.dedup();
        let new_timeout = limits.join(" or ");

        let old_timeout = if self.timeout_seconds > 0.0 {
            format!("{}s", self.timeout_seconds)
        } else {
            "none".to_owned()
        };
        let mut other_limits = String::new();
        for name in &self.stream_limits {
            other_limits += &format!(" and its {name}");
        }
        if self.limits_tries() {
            other_limits += " and its per-try timeout";
        }

        let message = format!(
            "a detached request keeps running if its client disconnects. Its time limit is the rule's execute_timeout \
             ({new_timeout}), which replaces the route's timeout ({old_timeout}){other_limits}"
        );
        notices.changes.push(
            Diagnostic::at(line, message).about(format!("timeout {new_timeout} {old_timeout}")),
        );
        let warning = self.shortening_warning(&self.execute_timeouts);
        notices.warnings.add(Harm::Failures, warning);
    }

    /// Warns if the route has given a request more time than the shortest of these
    /// `execute_timeout`s.
    fn shortening_warning(&self, timeouts: &BTreeSet<RuleTimeout>) -> Option<Diagnostic> {
        let RuleTimeout { limit, rule, retry } = timeouts.first()?;
        let new_timeout = shown(*limit);

        let remedy = match self.longest_seconds {
            Some(seconds) if seconds <= limit.as_secs_f64() => return None,
            Some(seconds) if seconds >= MAX_EXECUTE_SECONDS => format!(
                "set execute_timeout: 1h, which is the maximum, and lower this route's timeout to at most \
                 {MAX_EXECUTE_SECONDS}s. A request that takes longer needs a rule with `execution: inline`"
            ),
            Some(seconds) => format!("raise execute_timeout above {seconds}s"),
            // The remedy below leaves this route to streams, which need it without a limit.
            None if self.is_secondary => return None,
            None => format!(
                "the route has no time limit, but a detached request needs one. If {new_timeout} is enough, give the \
                 rule's requests a route with timeout: {}. Otherwise, raise execute_timeout, and give that route the \
                 same timeout. {COPY_THE_ROUTE}",
                Seconds::from(*limit)
            ),
        };
        let of_rule = if timeouts.len() > 1 {
            format!(" under rule {rule}")
        } else {
            String::new()
        };
        let message = format!(
            "a detached request now fails after {new_timeout}{of_rule}, and its retry {retry}\n  -> {remedy}"
        );
        Some(Diagnostic::at(self.span.line, message))
    }

    /// Returns a retry policy that turns retries off, even if a header asks for them.
    const fn no_retries(&self) -> &'static str {
        if self.has_retry_headers {
            NO_RETRIES_BY_HEADER
        } else {
            NO_RETRIES
        }
    }

    /// Lists what the copy of the route loses, for a message: `retries and hedging`.
    fn losses(&self) -> String {
        let limited_retries = format!(
            "retries with their time limits ({})",
            self.try_limits.join(", ")
        );
        let names = self.faults.iter().map(|fault| match fault {
            Fault::Retries(_) if self.limits_tries() => limited_retries.as_str(),
            Fault::Retries(_) => "retries",
            Fault::Hedging => "hedging",
            Fault::Mirrors => "mirrors",
            Fault::SmallBuffer => "small buffer",
        });

        names.collect::<Vec<_>>().join(" and ")
    }
}

/// Finds the plan of a route among sorted ones, unless it is only for detours, which run inline.
fn execution_plan(plans: &[Plan], position: RoutePosition) -> Option<&Plan> {
    let index = plans
        .binary_search_by_key(&position, |plan| plan.position)
        .ok()?;

    plans.get(index).filter(|plan| plan.takes != Takes::Detours)
}

fn host_of<'p>(plan: &Plan, table: &'p mut Part) -> Result<&'p mut Part, Error> {
    let path = format!("virtual_hosts[{}]", plan.position.host);
    Ok(require_editable(table.find_mut(&path), plan.span)?)
}

fn route_of<'p>(plan: &Plan, host: &'p mut Part) -> Result<&'p mut Part, Error> {
    let path = format!("routes[{}]", plan.position.route);
    Ok(require_editable(host.find_mut(&path), plan.span)?)
}

/// Gives an execution listener's route the time limits and the retries of resets that its plan asks
/// for.
fn adapt_timeouts_and_resets(
    plan: &Plan,
    host: &mut Part,
    notices: &mut Notices,
) -> Result<(), Error> {
    set_execution_timeout(plan, host)?;
    if !plan.execute_timeouts.is_empty() {
        plan.report_timeout(notices);
    }

    if let Resets::Narrowed { is_by_header, .. } = plan.resets {
        let narrowed = narrowed_route(plan, host, is_by_header)?;
        route_of(plan, host)?.replace(narrowed);
    }

    Ok(())
}

/// Sets the timeout of an execution listener's route to just below the longest `execute_timeout`
/// of its rules, and removes the limits of its stream. The filter itself ends the requests of the
/// other rules.
fn set_execution_timeout(plan: &Plan, host: &mut Part) -> Result<(), Error> {
    let Some(longest) = plan.execute_timeouts.last() else {
        return Ok(());
    };

    let action = require_editable(route_of(plan, host)?.get_mut("route"), plan.span)?;
    action.set(
        "timeout",
        Part::parse(&Seconds::from(route_timeout(longest.limit)).to_string())?,
    );
    action.remove("idle_timeout");
    action.remove("max_stream_duration");

    Ok(())
}

/// Switches off the retries of an execution listener's route if they have a limit for each try,
/// which would end an execution before its `execute_timeout`.
fn end_limited_tries(plan: &Plan, host: &mut Part) -> Result<(), Error> {
    if plan.limits_tries() && !plan.execute_timeouts.is_empty() {
        let action = require_editable(route_of(plan, host)?.get_mut("route"), plan.span)?;
        action.set(RETRY_POLICY, Part::parse(plan.no_retries())?.copy());
    }

    Ok(())
}

/// Builds a copy of the route that retries only what never reached the service. If a header asks
/// for unsafe retries (`is_by_header`), narrower conditions wouldn't help, so the copy has no
/// retries at all.
fn narrowed_route(plan: &Plan, host: &mut Part, is_by_header: bool) -> Result<Part, Error> {
    let mut route = route_of(plan, host)?.copy();
    let action = require_editable(route.get_mut("route"), plan.span)?;

    if is_by_header {
        action.set(RETRY_POLICY, Part::parse(NO_RETRIES_BY_HEADER)?.copy());
        return Ok(route);
    }

    let current_policy = action.get(RETRY_POLICY).or_else(|| host.get(RETRY_POLICY));
    let mut policy = require_editable(current_policy, plan.span)?.copy();
    policy.set("retry_on", Part::from_text(&SAFE_RETRIES.join(",")));
    action.set(RETRY_POLICY, policy);

    guard::mark_only_safe_resets(&mut route)?;
    Ok(route)
}

/// Copies the route, and adds these header matchers to its `match`.
fn with_conditions(plan: &Plan, route: &Part, header_matchers: &[String]) -> Result<Part, Error> {
    let mut copy = route.copy();

    let condition = require_editable(copy.get_mut("match"), plan.span)?;
    for matcher in header_matchers {
        condition.push("headers", Part::parse(matcher)?.copy());
    }

    Ok(copy)
}

fn method_matcher(methods: &[String]) -> String {
    let escaped: Vec<String> = methods.iter().map(|method| escape(method)).collect();
    // The filter covers `post` too.
    regex_matcher(":method", &format!("(?i){}", escaped.join("|")), "")
}

fn regex_matcher(header: &str, regex: &str, more_fields: &str) -> String {
    format!(
        "{{ name: '{header}', string_match: {{ safe_regex: {{ regex: {} }} }}{more_fields} }}",
        json!(regex)
    )
}

/// Escapes a method for a regex. A method is a token, which may have characters such as `.` and
/// `+`.
fn escape(method: &str) -> String {
    let mut escaped = String::new();

    for character in method.chars() {
        if "$*+.^|".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }

    escaped
}
