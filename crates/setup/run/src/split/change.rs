//! Plans the way from what Envoy runs to a new output. Each error is a clause that says why there is
//! none but a restart.

use std::collections::{BTreeMap, BTreeSet};

use envoy_templates::blocks::Pinning;
use envoy_yaml::split::NAMESPACE;
use idempotency_check::change::{self, Deployment, Version};
use serde_json::{Value, json};

use super::cut::{Cut, NOTES_PATH, is_execution_listener, is_the_filter};
use super::part::{Part, PartKind};
use super::{Split, Swap, breakers, earlier_routes, json, off};

const OTHER_STORE: &str = "the store has changed";
const MATCHERS_PATH: [&str; 4] = ["typed_config", "xds_matcher", "matcher_list", "matchers"];

pub fn plan(running: &Split, new: Cut) -> Result<Swap, String> {
    let old = &running.latest;
    let new = off::with_filter_of(running, &new).unwrap_or(new);
    let deployment = &Deployment::without_overrides();
    let [before, after] = [old, &new].map(|cut| Version {
        config: &cut.config,
        deployment,
    });

    if change::has_other_store(before, after) {
        return Err(OTHER_STORE.to_owned());
    }
    if vm(old) != vm(&new) {
        return Err("the module, or a variable that Envoy passes to it, has changed".to_owned());
    }
    check_execution_listener(old, &new)?;
    let added = added_clusters(&running.clusters, &new)?;
    check_bootstrap(&old.fixed, &new.fixed)?;

    let changes = change::compare(before, after);
    let covers_less = changes
        .iter()
        .any(|change| change.kind == change::ChangeKind::Coverage);
    check_steps_between(old, &new, covers_less)?;

    // The listeners are equal and name each file, so the parts come in pairs.
    let mut parts = Vec::new();
    for (part, fresh) in running.parts.iter().zip(&new.parts) {
        let value = match part.kind {
            PartKind::Clusters => {
                let earlier = part.value.as_array().into_iter().flatten();
                earlier.chain(added.values()).cloned().collect()
            }
            PartKind::ExecutionRoutes => {
                earlier_routes::keep(&part.value, &fresh.value, &new.parts)?
            }
            PartKind::Filter | PartKind::Routes => fresh.value.clone(),
        };
        parts.push(Part {
            value,
            ..fresh.clone()
        });
    }

    let steps = steps(&running.parts, &parts);
    let mut next = Split {
        parts,
        latest: new,
        ..running.clone()
    };
    next.clusters.extend(added);
    Ok(Swap { parts: steps, next })
}

/// Orders the changed parts. The filter relies on its helpers for each request that it covers, and
/// each has its own file. So while the filter changes, they skip only what both versions skip.
fn steps(old: &[Part], new: &[Part]) -> Vec<Part> {
    let mut widened = Vec::new();
    let mut steps = Vec::new();

    for (old, new) in old.iter().zip(new).filter(|(old, new)| old != new) {
        if new.kind == PartKind::Filter && !is_the_filter(new) {
            // A helper behind the filter removes what one in front adds, so it must be first.
            widened.splice(..0, skipping_less(old, new));
        }
        steps.push(new.clone());
    }

    steps.sort_by_key(|part| (part.kind, !is_the_filter(part)));
    let first_filter = steps.partition_point(|part| part.kind < PartKind::Filter);
    steps.splice(first_filter..first_filter, widened);
    steps
}

/// The new helper, which skips a request only if the old one does too. `None` if it has no such
/// list.
fn skipping_less(old: &Part, new: &Part) -> Option<Part> {
    let predicate = |part: &Part| {
        let [matcher] = json::at(&part.value, &MATCHERS_PATH)?
            .as_array()?
            .as_slice()
        else {
            return None;
        };
        let action = json::at(matcher, &["on_match", "action", "typed_config"])?;
        let skips = json::text(action, "@type").ends_with(".SkipFilter");

        matcher.get("predicate").filter(|_| skips).cloned()
    };
    let both = json!({ "and_matcher": { "predicate": [predicate(old)?, predicate(new)?] } });

    let mut part = new.clone();
    let matcher = json::at_mut(&mut part.value, &MATCHERS_PATH)?.get_mut(0)?;
    json::set(matcher, &["predicate"], both);
    Some(part)
}

fn vm(cut: &Cut) -> Option<&Value> {
    cut.parts.iter().find_map(Part::vm)
}

fn check_execution_listener(old: &Cut, new: &Cut) -> Result<(), String> {
    let why = match (old.has_execution_listener(), new.has_execution_listener()) {
        (false, true) => {
            "Envoy was started without an active detached rule, so it lacks the listener for detached requests"
        }
        (true, false) if new.config.active_rules().next().is_none() => {
            "the filter is switched off together with a change of your Envoy's file or of the section `envoy`"
        }
        (true, false) => {
            "no detached rule is left, which removes the listener for detached requests"
        }
        (true, true) | (false, false) => return Ok(()),
    };

    Err(why.to_owned())
}

/// Envoy replaces a cluster that has changed. That resets the gauges by which `restart-service`
/// knows of running payments.
fn added_clusters(
    running: &BTreeMap<String, Value>,
    new: &Cut,
) -> Result<BTreeMap<String, Value>, String> {
    let may_name_any = new.parts.iter().any(|part| {
        let fields = [
            "cluster_header",
            "cluster_specifier_plugin",
            "inline_cluster_specifier_plugin",
        ];
        fields.iter().any(|name| json::has_below(&part.value, name))
    });

    let mut clusters = new.clusters_by_name();
    for (name, old) in running {
        match clusters.remove(name) {
            Some(cluster) if cluster == *old => {}
            _ if json::at(old, &NOTES_PATH).is_some() => return Err(OTHER_STORE.to_owned()),
            Some(cluster) if breakers::are_otherwise_equal(old, &cluster) => {
                return Err(format!(
                    "the cluster {name} gets or loses the circuit breaker for detached requests"
                ));
            }
            Some(_) => return Err(format!("the cluster {name} has changed")),
            None if may_name_any => {
                return Err(format!(
                    "the cluster {name} was removed, and until a restart, a route that chooses its cluster for \
                     each request could still reach it"
                ));
            }
            None => {}
        }
    }

    Ok(clusters)
}

fn check_bootstrap(old: &Value, new: &Value) -> Result<(), String> {
    let listeners = |bootstrap| {
        let resources = json::field(bootstrap, "static_resources");
        json::items(resources.unwrap_or(&Value::Null), "listeners")
    };
    let old_listeners = listeners(old);
    let new_listeners = listeners(new);

    let mut pairs = old_listeners.iter().zip(&new_listeners);
    if let Some((listener, _)) = pairs.find(|(old, new)| old != new) {
        return Err(match json::text(listener, "name") {
            "" => "a listener has changed".to_owned(),
            _ if is_execution_listener(listener) => {
                "the listener for detached requests has changed".to_owned()
            }
            name => format!("the listener {name} has changed"),
        });
    }
    if old_listeners.len() != new_listeners.len() {
        return Err("a listener was added or removed".to_owned());
    }

    let fields = [old, new].into_iter().filter_map(Value::as_object);
    let names: BTreeSet<&String> = fields.flat_map(|fields| fields.keys()).collect();
    match names
        .into_iter()
        .find(|name| old.get(name) != new.get(name))
    {
        Some(name) if name == "admin" => Err("the admin interface has changed".to_owned()),
        Some(name) => Err(format!("Envoy's setting {name} has changed")),
        None => Ok(()),
    }
}

/// For a moment, the new filter works with the old routes. Such a route could forward a retry
/// without a claim, although both outputs prevent that.
fn check_steps_between(old: &Cut, new: &Cut, covers_less: bool) -> Result<(), String> {
    let old_tables = users_tables(old);
    let mut pairs = old.parts.iter().zip(&new.parts);
    let has_other_rules = pairs.any(|(old, new)| old.settings() != new.settings());
    if !has_other_rules || old_tables == users_tables(new) {
        return Ok(());
    }

    let names_rule = |value: &Value| json::at(value, &["filter_metadata", "idempotency"]).is_some();
    if covers_less {
        Err("the rules cover less, and the routes have changed too".to_owned())
    } else if old_tables.iter().any(|table| json::any(table, &names_rule)) {
        Err("the rules have changed, and so have routes that name rules".to_owned())
    } else {
        Ok(())
    }
}

/// The clients' route tables, without our marks and notes.
fn users_tables(cut: &Cut) -> Vec<Value> {
    let parts = cut
        .parts
        .iter()
        .filter(|part| part.kind == PartKind::Routes);
    let mut tables: Vec<Value> = parts.map(|part| part.value.clone()).collect();

    for table in &mut tables {
        remove_metadata(table, NAMESPACE);
        for host in json::items_mut(table, "virtual_hosts") {
            for route in json::items_mut(host, "routes") {
                remove_metadata(route, Pinning::NAMESPACE);
            }
        }
    }
    tables
}

/// Leaves the same message whether or not it had this namespace.
fn remove_metadata(message: &mut Value, namespace: &str) {
    let path = ["metadata", "filter_metadata", namespace];
    json::set(message, &path, Value::Null);
}
