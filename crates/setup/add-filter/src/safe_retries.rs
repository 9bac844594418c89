//! Lets a pinned route retry only what has not run.
//!
//! This ignores the rules' modes: after an update to shadow mode, open connections still send
//! claimed requests to the new execution listener.

use envoy_model::envoy::{RETRY_FIELDS, RetryFields, TRY_LIMITS, safe_part_of};
use envoy_yaml::edit::{EditError, Part};

pub const RETRY_POLICY: &str = RETRY_FIELDS.policy;
pub const NO_RETRIES: &str = "{ num_retries: 0 }";

/// Removes all that a route could inherit from the copy of its virtual host or its table.
pub fn remove_policies(level: &mut Part) {
    let RetryFields {
        policy,
        hedging,
        mirrors,
    } = RETRY_FIELDS;

    for name in [policy, hedging, mirrors] {
        level.remove(name);
    }
}

/// Gives the copy of a route a policy of its own, with the safe part of the one that it had in
/// `host`. A policy that can't be read has no safe part.
pub fn narrow(route: &mut Part, host: &Part) -> Result<(), EditError> {
    let Some(action) = route.get_mut("route") else {
        return Ok(());
    };

    let mut policy = match action.get(RETRY_POLICY).or(host.get(RETRY_POLICY)) {
        Some(policy) if policy.is_map() => policy.copy(),
        Some(_) => Part::parse(NO_RETRIES)?.copy(),
        None => Part::parse("{}")?.copy(),
    };
    for name in TRY_LIMITS {
        policy.remove(name);
    }
    if let Some(retry_on) = policy.get("retry_on") {
        let safe_part = safe_part_of(&retry_on.text().unwrap_or_default());
        policy.set("retry_on", Part::from_text(&safe_part));
    }

    remove_policies(action);
    action.set(RETRY_POLICY, policy);
    Ok(())
}
