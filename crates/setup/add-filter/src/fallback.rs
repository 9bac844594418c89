//! Tells the user which requests of detached rules run inline, and refuses where that could repeat
//! one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use envoy_model::meaning::Difference;
use envoy_yaml::{InputError, Loaded};
use idempotency::config::{Config, Mode, OnAbandoned, OnFailure, Rule};
use idempotency_check::describe_retries;
use serde_json::{Map, Value};

use crate::detachment::{Fallback, Inputs};
use crate::diagnostic::{self, Diagnostic, Error};
use crate::listeners::is_in_bootstrap;
use crate::settings;

const LOST_WAIT: &str =
    ". While the service restarts, these requests get 503 at once, despite wait_for_service";
/// With this in front of its name, `--vouch-for` takes a rule whose requests may run again.
const RULE_PREFIX: &str = "rule:";
/// Follows the flag `--vouch-for` in a message.
const AS_SETTING: &str = "(`protect` uses the setting envoy.vouch_for instead)";
const DETACHED_ONLY: [&str; 3] = ["execute_timeout", "respond_timeout", "wait_for_service"];

/// Words one warning for the fallbacks that have the same causes. Refuses those under which a retry
/// would run a request again, unless the user has vouched for the rule.
pub fn report(fallbacks: &[Fallback], inputs: Inputs<'_>) -> Result<Vec<Diagnostic>, Error> {
    let mut warnings = Vec::new();
    let mut refusals = Vec::new();

    for group in group_by_causes(fallbacks) {
        let mut releasing = releasing_rules(&group, inputs.config);
        let rules = inputs.config.active_rules();
        let mut price = format!(
            "If a client disconnects, Envoy cancels its request, and a retry {}",
            describe_retries(rules.filter(|rule| group.rules.contains(rule.name.as_str())))
        );
        if waits_for_service(&group, inputs.config) {
            price += LOST_WAIT;
        }
        let description = describe(&group, &price, inputs.is_native);

        releasing.retain(|rule| !inputs.vouched.contains(&format!("{RULE_PREFIX}{rule}")));
        if releasing.is_empty() {
            warnings.push(description);
        } else {
            refusals.push(refuse(description, &releasing));
        }
    }

    if refusals.is_empty() {
        return Ok(warnings);
    }
    diagnostic::sort_and_dedup(&mut refusals);
    Err(Error::Refused(refusals))
}

/// Routes, or whole listeners, that run inline for the same causes.
#[derive(Default)]
struct Group<'f> {
    /// Empty if it concerns every route.
    route_lines: BTreeSet<usize>,
    /// How many routes or connection managers it has.
    size: usize,
    /// Each cause, with the places that have it.
    causes: BTreeMap<Cause<'f>, BTreeSet<CauseLocation<'f>>>,
    rules: BTreeSet<&'f str>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cause<'f> {
    name: &'f str,
    reason: &'f str,
    /// `None` if the user can vouch for it.
    remedy: Option<&'static str>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum CauseLocation<'f> {
    Line(usize),
    /// A path in a file that the bootstrap refers to.
    Elsewhere(&'f str),
}

fn group_by_causes(fallbacks: &[Fallback]) -> Vec<Group<'_>> {
    let mut groups = BTreeMap::new();

    for fallback in fallbacks {
        let causes: BTreeSet<_> = fallback.causes.iter().map(Cause::from_difference).collect();
        let is_for_listener = fallback.route_line.is_none();
        let group: &mut Group<'_> = groups.entry((is_for_listener, causes)).or_default();

        group.size += 1;
        group.route_lines.extend(fallback.route_line);
        group
            .rules
            .extend(fallback.rules.iter().map(String::as_str));
        for difference in &fallback.causes {
            let places = group
                .causes
                .entry(Cause::from_difference(difference))
                .or_default();
            places.insert(CauseLocation::from_difference(difference));
        }
    }

    groups.into_values().collect()
}

impl<'f> Cause<'f> {
    fn from_difference(difference: &'f Difference) -> Self {
        Self {
            name: &difference.name,
            reason: &difference.reason,
            remedy: difference.is_lost().then_some(difference.remedy),
        }
    }
}

impl<'f> CauseLocation<'f> {
    fn from_difference(difference: &'f Difference) -> Self {
        if is_in_bootstrap(&difference.path) {
            Self::Line(difference.span.line)
        } else {
            Self::Elsewhere(&difference.path)
        }
    }

    const fn line(&self) -> Option<usize> {
        match self {
            Self::Line(line) => Some(*line),
            Self::Elsewhere(_) => None,
        }
    }
}

impl fmt::Display for CauseLocation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Elsewhere(path) => f.write_str(path),
        }
    }
}

/// Warns of each name of `--vouch-for` that has changed nothing.
pub fn warn_of_unused_vouches(inputs: Inputs<'_>, used: &[String]) -> Vec<Diagnostic> {
    let Inputs {
        config, vouched, ..
    } = inputs;
    let names_rule = |name: &str| {
        config
            .rules
            .iter()
            .any(|rule| name.strip_prefix(RULE_PREFIX) == Some(&rule.name))
    };

    vouched
        .iter()
        .filter(|name| !used.contains(name) && !names_rule(name))
        .map(|name| {
            Diagnostic::general(format!(
                "--vouch-for {name} has no effect: either no setting with this name affects an enforced rule, or the \
                 setting is known to fail for a detached request\n  -> leave the flag out, unless a rule will need it \
                 once you enforce that rule {AS_SETTING}"
            ))
        })
        .collect()
}

fn rules_of<'c>(group: &Group<'_>, config: &'c Config) -> impl Iterator<Item = &'c Rule> {
    config
        .rules
        .iter()
        .filter(|rule| group.rules.contains(rule.name.as_str()))
        .map(Rc::as_ref)
}

/// The rules of a group that release the key of a cancelled request.
fn releasing_rules<'c>(group: &Group<'_>, config: &'c Config) -> Vec<&'c str> {
    rules_of(group, config)
        .filter(|rule| rule.mode == Mode::Enforce && rule.on_unknown == OnFailure::Release)
        .map(|rule| rule.name.as_str())
        .collect()
}

fn waits_for_service(group: &Group<'_>, config: &Config) -> bool {
    rules_of(group, config).any(|rule| !rule.wait_for_service.is_zero())
}

/// Names all causes, each with its places, and all that the user must do about them.
fn describe(group: &Group<'_>, price: &str, is_native: bool) -> Diagnostic {
    let subject = if is_native {
        format!(
            "the native module can't tell routes apart, so all of rule {}",
            join(&group.rules, ", ")
        )
    } else if group.route_lines.is_empty() {
        "every route of this listener".to_owned()
    } else {
        "this route".to_owned()
    };

    let names: BTreeSet<&str> = group.causes.keys().map(|cause| cause.name).collect();
    let mut sentences = format!("{subject} runs inline because of {}", quoted(&names));
    if group.route_lines.len() > 1 {
        let others = group
            .route_lines
            .iter()
            .skip(1)
            .copied()
            .map(CauseLocation::Line);
        sentences += &format!(", as do the routes at {}", join(others, ", "));
    } else if group.route_lines.is_empty() && group.size > 1 && !is_native {
        sentences += ", as do the routes of every other filter chain with the same cause";
    }

    let mut lines = vec![format!("{sentences}. {price}")];
    let mut unknown = BTreeSet::new();
    for (cause, places) in &group.causes {
        lines.push(format!("{}: {}", join(places, ", "), cause.reason));

        if let Some(remedy) = cause.remedy {
            lines.push(remedy.to_owned());
        } else {
            unknown.insert(cause.name);
        }
    }
    lines.extend(vouching_remedy(&unknown));

    let cause_lines = group
        .causes
        .values()
        .flatten()
        .filter_map(CauseLocation::line);
    Diagnostic {
        line: group.route_lines.first().copied().or(cause_lines.min()),
        message: lines.join("\n  -> "),
        ..Diagnostic::default()
    }
}

/// The one remedy for all unknown settings; `None` if there are none.
fn vouching_remedy(names: &BTreeSet<&str>) -> Option<String> {
    let condition = match names.len() {
        0 => return None,
        1 => format!("{} also works for a detached request", quoted(names)),
        _ => format!("{} also work for a detached request", quoted(names)),
    };

    // A name may have an apostrophe, which would end its quotes in a shell.
    let flags = names
        .iter()
        .map(|name| format!("--vouch-for '{}'", name.replace('\'', r"'\''")));
    Some(format!(
        "if you know that {condition}, add {} {AS_SETTING}",
        join(flags, " ")
    ))
}

fn refuse(mut description: Diagnostic, rules: &[&str]) -> Diagnostic {
    for rule in rules {
        description.message += &format!(
            "\n  -> rule {rule} has on_unknown: release. If your service can safely run a request twice, add --vouch-for '{RULE_PREFIX}{rule}' {AS_SETTING}"
        );
    }
    description
}

fn quoted(names: &BTreeSet<&str>) -> String {
    join(names.iter().map(|name| format!("`{name}`")), " and ")
}

fn join(items: impl IntoIterator<Item: fmt::Display>, separator: &str) -> String {
    let texts: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    texts.join(separator)
}

/// Returns the plugin configuration with these rules inline. The native module refuses
/// `execute_if`, so it can fall back only for a whole rule.
pub fn with_inline_rules(
    json: &str,
    config: &Config,
    names: &[String],
) -> Result<Loaded, InputError> {
    let mut plugin: Map<String, Value> =
        serde_json::from_str(json).map_err(|error| InputError(error.to_string()))?;

    let written_rules = plugin.get_mut("rules").and_then(Value::as_array_mut);
    for (written, rule) in written_rules.into_iter().flatten().zip(&config.rules) {
        if let Some(written) = written
            .as_object_mut()
            .filter(|_| names.contains(&rule.name))
        {
            settings::remove(written, &DETACHED_ONLY);
            settings::set(written, "execution", "inline".into());

            // An inline rule may take over by default.
            if rule.on_abandoned == OnAbandoned::Retain {
                settings::set(written, "on_abandoned", "retain".into());
            }
        }
    }

    let stays_detached =
        |rule: &Rule| rule.execute_timeout().is_some() && !names.contains(&rule.name);
    if !config.rules.iter().any(|rule| stays_detached(rule)) {
        settings::remove(&mut plugin, &["execute_cluster"]);
        if let Some(defaults) = plugin.get_mut("defaults").and_then(Value::as_object_mut) {
            settings::remove(defaults, &DETACHED_ONLY);
        }
    }

    let json = Value::Object(plugin).to_string();
    let config = idempotency::config::load(json.as_bytes())
        .map_err(|errors| InputError(errors.to_string()))?;
    Ok(Loaded { json, config })
}
