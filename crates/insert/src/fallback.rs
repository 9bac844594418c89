//! Tells the user which requests of detached rules run inline, and refuses where that could repeat one.

use idempotency::config::{Config, Mode, OnAbandoned, OnFailure, Rule};
use idempotency_lint::meaning::Difference;
use idempotency_manifest::{InputError, Loaded};
use serde_json::{Map, Value};

use crate::detachment::{Fallback, Inputs};
use crate::diagnostic::{self, Diagnostic, Error};
use crate::listeners::is_in_bootstrap;
use crate::settings;

const PRICE: &str = "If its client leaves, the request is cancelled, and a retry gets 424";
const PRICE_WITH_RELEASE: &str =
    "If its client leaves, the request is cancelled, and a retry runs it again";
/// With this in front of its name, `--vouch-for` takes a rule whose requests may run again.
const RULE_PREFIX: &str = "rule:";
const DETACHED_ONLY: [&str; 2] = ["execute_timeout", "respond_timeout"];

/// Words a warning for each fallback. Refuses those under which a retry would run a request again,
/// unless the user has vouched for the rule.
pub fn report(fallbacks: &[Fallback], inputs: Inputs<'_>) -> Result<Vec<Diagnostic>, Error> {
    let Inputs {
        config,
        is_native,
        vouched,
        ..
    } = inputs;
    let mut warnings = Vec::new();
    let mut refusals = Vec::new();

    for fallback in fallbacks {
        let releasing = releasing_rules(fallback, config);
        let price = if releasing.is_empty() {
            PRICE
        } else {
            PRICE_WITH_RELEASE
        };

        for cause in &fallback.causes {
            warnings.push(describe(fallback, cause, price, is_native));

            for rule in &releasing {
                if !vouched.contains(&format!("{RULE_PREFIX}{rule}")) {
                    refusals.push(refuse(describe(fallback, cause, price, is_native), rule));
                }
            }
        }
    }

    if refusals.is_empty() {
        return Ok(warnings);
    }
    diagnostic::sort_and_dedup(&mut refusals);
    Err(Error::Refused(refusals))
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
                "--vouch-for {name} has no effect: no route runs inline for an unknown setting of this name, and nobody can vouch \
                 for one that is known to lose its meaning"
            ))
        })
        .collect()
}

/// The rules of a fallback that release the key of a cancelled request.
fn releasing_rules<'c>(fallback: &Fallback, config: &'c Config) -> Vec<&'c str> {
    config
        .rules
        .iter()
        .filter(|rule| fallback.rules.contains(&rule.name))
        .filter(|rule| rule.mode == Mode::Enforce && rule.on_unknown == OnFailure::Release)
        .map(|rule| rule.name.as_str())
        .collect()
}

fn describe(fallback: &Fallback, cause: &Difference, price: &str, is_native: bool) -> Diagnostic {
    let subject = if is_native {
        format!(
            "the native module can't tell routes apart, so all of rule {}",
            fallback.rules.join(", ")
        )
    } else if fallback.route_line.is_some() {
        "this route".to_owned()
    } else {
        "every route of this listener".to_owned()
    };

    let name = &cause.name;
    let remedy = if cause.is_lost() {
        cause.remedy.to_owned()
    } else {
        format!("if you know that it keeps its meaning, add --vouch-for '{name}'")
    };

    // A cause may be in a file that the bootstrap refers to.
    let cause_line = is_in_bootstrap(&cause.path).then_some(cause.span.line);
    let place = match cause_line {
        Some(line) => format!("line {line}"),
        None => cause.path.clone(),
    };

    Diagnostic {
        line: fallback.route_line.or(cause_line),
        message: format!(
            "{subject} runs inline because of `{name}`. {price}\n  -> {place}: {}\n  -> {remedy}",
            cause.reason
        ),
    }
}

fn refuse(mut description: Diagnostic, rule: &str) -> Diagnostic {
    description.message += &format!(
        "\n  -> rule {rule} has on_unknown: release. If its service can take a request twice, add --vouch-for '{RULE_PREFIX}{rule}'"
    );
    description
}

/// Returns the plugin configuration with these rules inline. The native module refuses `execute_if`,
/// so it can fall back only for a whole rule.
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

            // Only a detached rule retains by default.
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
