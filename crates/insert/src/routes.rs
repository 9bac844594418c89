//! Splits the routes that would send a covered request twice.
//!
//! A copy in front of such a route takes the rules' methods. A split by path would miss `/Payments`, which the filter covers too.

use std::collections::BTreeSet;
use std::time::Duration;

use envoy_configuration::blocks::Seconds;
use envoy_configuration::{buffer_limit, largest_body, route_timeout};
use idempotency::config::{Config, Rule, SAFE_METHODS, shown};
use idempotency_lint::envoy::{ConnectionManager, RouteLevel};
use idempotency_lint::overlap::{Overlap, RuleSet};
use idempotency_lint::route_table::{self, VisitedRoute};
use idempotency_manifest::edit::Part;
use idempotency_manifest::{Manifest, Span};
use serde_json::json;

use crate::Inserted;
use crate::remark::{Error, Remark, found};

pub const TABLE: &str = "route_config";
const NO_RETRIES: &str = "{ num_retries: 0 }";
/// A dot segment, a backslash, or an escape of a dot, a slash, a backslash or another escape.
const DETOUR: &str = r"[^?]*(/\.\.?([/;?]|$)|\\|%(2[5EFef]|5[Cc]|[25]?%)).*";

/// The changes of one table.
pub struct Routes {
    /// The last route comes first, so that no copy moves a route that is still to be changed.
    plans: Vec<Plan>,
    /// The methods of the rules.
    methods: Vec<String>,
    buffer_limit: u64,
}

struct Plan {
    /// The path of the virtual host, and the route's position in it.
    place: (String, usize),
    span: Span,
    takes: Takes,
    faults: Vec<Fault>,
    /// The `execute_timeout` of each of the route's detached rules, with its name.
    execute_timeouts: BTreeSet<(Duration, String)>,
    /// In seconds.
    own_timeout: f64,
    /// Whether it has a time limit for each try.
    limits_tries: bool,
}

/// Which covered requests a route can take.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Takes {
    Methods,
    /// Its metadata names a rule, which then covers every method that isn't safe.
    UnsafeMethods,
    /// Only those like `/static/../payments`, which run inline.
    Detours,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Retries,
    Hedging,
    Mirrors,
    SmallBuffer,
}

impl Routes {
    /// `place` is the filter's position in the chain. Routes from RDS stay as they are.
    pub fn plan(manifest: &Manifest, manager: ConnectionManager<'_>, place: usize, config: &Config) -> Self {
        let methods: BTreeSet<&String> =
            config.active_rules().flat_map(|rule| &rule.matcher.methods).collect();
        let methods = methods.into_iter().cloned().collect();
        let mut routes = Self { plans: Vec::new(), methods, buffer_limit: buffer_limit(config) };
        let Some(table) = manager.routes(manifest).filter(|_| !manager.uses_rds()) else { return routes };
        let rules = RuleSet::new(config);
        let is_rerouted = manager.http_filters().iter().skip(place).any(|filter| filter.may_reroute());
        route_table::walk(&table.node, config, |visited| {
            let plan = routes.plan_route(visited, config, &rules, is_rerouted);
            routes.plans.extend(plan);
        });
        routes.plans.reverse();
        routes
    }

    fn plan_route(
        &self,
        visited: &VisitedRoute<'_, '_>,
        config: &Config,
        rules: &RuleSet<'_>,
        is_rerouted: bool,
    ) -> Option<Plan> {
        let (route, action) = (visited.route(), visited.route().action()?);
        let (host, index) = visited.path.strip_prefix('.')?.strip_suffix(']')?.rsplit_once(".routes[")?;
        let has_methods = self.methods.iter().any(|method| visited.has_method(method));
        let is_covered = is_rerouted || visited.overlap(rules) != Overlap::No;
        let takes = match (is_covered, route.named_rule()) {
            (true, Some(_)) => Takes::UnsafeMethods,
            (true, None) => Takes::Methods,
            (false, None) if has_methods && visited.takes_detours(config) => Takes::Detours,
            (false, _) => return None,
        };
        let meeting = |overlaps: fn(Overlap) -> bool| -> BTreeSet<_> {
            let meets =
                |rule: &&Rule| is_rerouted || overlaps(visited.find(rules, |it| it.name == rule.name).0);
            let detached = config.rules_through_listener().filter(meets);
            detached.filter_map(|rule| Some((rule.execute_timeout()?, rule.name.clone()))).collect()
        };
        // Another spelling of one rule's path must not shorten the time of the route's own rules.
        let own = Some(meeting(|overlap| overlap == Overlap::Yes)).filter(|own| !own.is_empty());
        Some(Plan {
            place: (host.to_owned(), index.parse().ok()?),
            span: route.span(),
            takes,
            faults: faults(visited, action.level(), config, takes),
            execute_timeouts: own.unwrap_or_else(|| meeting(|overlap| overlap != Overlap::No)),
            own_timeout: action.timeout_seconds().value,
            limits_tries: [action.level(), visited.settings()[1]]
                .iter()
                .find_map(|it| it.retry_policy())
                .is_some_and(|it| it.limits_tries()),
        })
    }

    /// Changes the table of the manager for clients.
    pub fn split(&self, manager: &mut Part, changes: &mut Vec<Remark>) -> Result<(), Error> {
        for plan in self.plans.iter().filter(|plan| !plan.faults.is_empty()) {
            self.insert_copy(plan, found(manager.get_mut(TABLE), plan.span)?)?;
            changes.push(Remark::at(plan.span.line, self.describe(plan)));
        }
        Ok(())
    }

    /// Changes the execution listener's copy of that table. There a route ends just before the filter would give up.
    pub fn adapt_to_execution(&self, table: &mut Part, result: &mut Inserted) -> Result<(), Error> {
        // The listener for clients has removed them, and its filters may have set them since.
        table.remove("internal_only_headers");
        for plan in &self.plans {
            if !plan.faults.is_empty() {
                self.insert_copy(plan, table)?;
            }
            let Some(&(limit, _)) = plan.execute_timeouts.first() else { continue };
            let (host, index) = &plan.place;
            let action = found(table.find_mut(&format!("{host}.routes[{index}].route")), plan.span)?;
            action.set("timeout", Part::parse(&Seconds::from(route_timeout(limit)).to_string())?);
            if plan.limits_tries {
                action.set("retry_policy", Part::parse(NO_RETRIES)?.copy());
            }
            action.remove("idle_timeout");
            action.remove("max_stream_duration");
            plan.tell_timeout(limit, result);
        }
        Ok(())
    }

    fn insert_copy(&self, plan: &Plan, table: &mut Part) -> Result<(), Error> {
        let (host, index) = &plan.place;
        let host = found(table.find_mut(host), plan.span)?;
        let mut copy = found(host.find_mut(&format!("routes[{index}]")), plan.span)?.copy();
        let condition = found(copy.get_mut("match"), plan.span)?;
        for header in self.conditions(plan.takes) {
            condition.push("headers", Part::parse(&header)?.copy());
        }
        if plan.faults.contains(&Fault::SmallBuffer) {
            copy.remove("per_request_buffer_limit_bytes");
            copy.set(RouteLevel::BUFFER_LIMIT, Part::parse(&self.buffer_limit.to_string())?);
        }
        let action = found(copy.get_mut("route"), plan.span)?;
        for (name, off) in plan.faults.iter().filter_map(|fault| fault.remedy()) {
            action.set(name, Part::parse(off)?.copy());
        }
        let comment =
            format!("Added for the idempotency filter: the next route without its {}.", plan.losses());
        host.insert("routes", *index, copy.with_comment(&comment));
        Ok(())
    }

    fn conditions(&self, takes: Takes) -> Vec<String> {
        let header = |name: &str, regex: &str, more: &str| {
            format!(
                "{{ name: '{name}', string_match: {{ safe_regex: {{ regex: {} }} }}{more} }}",
                json!(regex)
            )
        };
        let escaped: Vec<String> = self.methods.iter().map(|method| escape(method)).collect();
        // The filter covers `post` too.
        let of_rules = header(":method", &format!("(?i){}", escaped.join("|")), "");
        match takes {
            Takes::Methods => vec![of_rules],
            Takes::UnsafeMethods => vec![header(":method", &SAFE_METHODS.join("|"), ", invert_match: true")],
            Takes::Detours => vec![of_rules, header(":path", DETOUR, "")],
        }
    }

    fn describe(&self, plan: &Plan) -> String {
        let (methods, losses) = (self.methods.join(" and "), plan.losses());
        match plan.takes {
            Takes::Methods => format!(
                "the route is split: its {methods} requests lose their {losses}, also those that no rule covers, since a split by path would miss other spellings of a covered one. Other methods keep them"
            ),
            Takes::UnsafeMethods => {
                format!("the route is split: only safe methods such as GET keep their {losses}")
            }
            Takes::Detours => format!(
                "the route is split: {methods} requests lose their {losses} if their path has a dot segment or an escaped \
                 slash, which can lead to a rule"
            ),
        }
    }
}

impl Plan {
    fn tell_timeout(&self, limit: Duration, result: &mut Inserted) {
        let own = if self.own_timeout > 0.0 { format!("{}s", self.own_timeout) } else { "none".to_owned() };
        let tries = if self.limits_tries { " and its limit for each try" } else { "" };
        let (line, shown) = (self.span.line, shown(limit));
        let message = format!(
            "a detached request has execute_timeout ({shown}) in place of the route's timeout ({own}){tries}"
        );
        result.changes.push(Remark::at(line, message));
        if self.own_timeout > limit.as_secs_f64() {
            let message = format!(
                "a detached request now fails after {shown}, and its retry gets 424\n  -> raise execute_timeout above {own}"
            );
            result.warnings.push(Remark::at(line, message));
        }
        for (_, rule) in self.execute_timeouts.iter().filter(|(own, _)| *own > limit) {
            let message = format!(
                "the route ends requests of rule {rule} after {shown}, the shortest execute_timeout of its rules\n  -> give \
                 the rules the same execute_timeout, or routes of their own"
            );
            result.warnings.push(Remark::at(line, message));
        }
    }

    fn losses(&self) -> String {
        let name = |fault: &Fault| match fault {
            Fault::Retries if self.limits_tries => "retries with their time limits",
            Fault::Retries => "retries",
            Fault::Hedging => "hedging",
            Fault::Mirrors => "mirrors",
            Fault::SmallBuffer => "small buffer",
        };
        self.faults.iter().map(name).collect::<Vec<_>>().join(" and ")
    }
}

impl Fault {
    /// The setting of the action that overrides its own, and that of its virtual host.
    const fn remedy(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Retries => Some(("retry_policy", NO_RETRIES)),
            Self::Hedging => Some(("hedge_policy", "{ hedge_on_per_try_timeout: false }")),
            // An empty list would not override anything.
            Self::Mirrors => Some((
                "request_mirror_policies",
                "[{ cluster_header: x-idempotency-no-mirror, runtime_fraction: { default_value: { numerator: 0 } } }]",
            )),
            Self::SmallBuffer => None,
        }
    }
}

fn faults(
    visited: &VisitedRoute<'_, '_>,
    action: RouteLevel<'_>,
    config: &Config,
    takes: Takes,
) -> Vec<Fault> {
    let [route, host, table] = visited.settings();
    let levels = [action, host, table];
    // A rule that distrusts retries records a failure after one, even if nothing ran.
    let is_trusted = config.active_rules().all(|rule| rule.trust_route_retries);
    let retries = levels.iter().find_map(|level| level.retry_policy()).is_some_and(|policy| {
        let resends = policy.allows_retries() && !policy.retry_on().value.is_empty();
        resends && (policy.limits_tries() || !is_trusted || !policy.unsafe_conditions().is_empty())
    });
    let hedges = levels.iter().find_map(|level| level.hedge_policy()).is_some_and(|it| it.sends_copies());
    let buffer = [route, host].into_iter().find_map(RouteLevel::buffer_limit).and_then(|limit| limit.value);
    let is_small = takes != Takes::Detours && buffer.is_some_and(|room| room < largest_body(config));
    let all = [
        (retries, Fault::Retries),
        (hedges, Fault::Hedging),
        (RouteLevel::mirrors_span(&levels).is_some(), Fault::Mirrors),
        (is_small, Fault::SmallBuffer),
    ];
    all.into_iter().filter_map(|(applies, fault)| applies.then_some(fault)).collect()
}

/// A method is a token, which may have characters such as `.` and `+`.
fn escape(method: &str) -> String {
    method.chars().map(|c| if "$*+.^|".contains(c) { format!("\\{c}") } else { c.to_string() }).collect()
}
