//! Plans the way from what Envoy runs to a new output.

use std::collections::{BTreeMap, BTreeSet};

use envoy_templates::blocks::Pinning;
use envoy_yaml::split::NAMESPACE;
use idempotency_check::change::{self, Deployment, Version};
use serde_json::{Value, json};

use super::part::{Part, PartKind};
use super::pieces::{NOTES_PATH, Pieces, is_execution_listener, is_the_filter};
use super::{Split, Swap, breakers, earlier_routes, json, off};
use crate::obstacle::Obstacle;

const MATCHERS_PATH: [&str; 4] = ["typed_config", "xds_matcher", "matcher_list", "matchers"];

pub fn plan(running: &Split, new: Pieces) -> Result<Swap, Obstacle> {
    let old = &running.latest;
    let new = off::with_filter_of(running, &new).unwrap_or(new);
    let deployment = &Deployment::without_overrides();
    let [before, after] = [old, &new].map(|pieces| Version {
        config: &pieces.config,
        deployment,
    });

    if change::has_other_store(before, after) {
        return Err(Obstacle::Store);
    }
    if vm(old) != vm(&new) {
        return Err(Obstacle::Vm);
    }
    check_execution_listener(old, &new)?;
    let added = added_clusters(&running.clusters, &new)?;
    check_bootstrap(&old.fixed, &new.fixed)?;

    if !running.has_harmless_routes {
        let is_coverage = |change: &change::Change| change.kind == change::ChangeKind::Coverage;
        let covers_less = change::compare(before, after).iter().any(is_coverage);
        check_steps_between(old, &new, covers_less)?;
    }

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

/// Orders the changed parts. Beside the filter stand others of ours, such as the one that passes on
/// a request's route. The filter needs them for each request that it covers, and each has its own
/// file. So while the filter changes, they skip only the requests that both versions skip.
fn steps(old: &[Part], new: &[Part]) -> Vec<Part> {
    let mut for_both_versions = Vec::new();
    let mut steps = Vec::new();

    for (old, new) in old.iter().zip(new).filter(|(old, new)| old != new) {
        if new.kind == PartKind::Filter && !is_the_filter(new) {
            // One behind the filter removes what one in front adds, so it must be first.
            for_both_versions.splice(..0, skipping_less(old, new));
        }
        steps.push(new.clone());
    }

    steps.sort_by_key(|part| (part.kind, !is_the_filter(part)));
    let first_filter = steps.partition_point(|part| part.kind < PartKind::Filter);
    steps.splice(first_filter..first_filter, for_both_versions);
    steps
}

/// The new version of such a filter, which skips a request only if the old one does too. `None` if it has no such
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

fn vm(pieces: &Pieces) -> Option<&Value> {
    pieces.parts.iter().find_map(Part::vm)
}

fn check_execution_listener(old: &Pieces, new: &Pieces) -> Result<(), Obstacle> {
    match (old.has_execution_listener(), new.has_execution_listener()) {
        (false, true) => Err(Obstacle::FirstDetachedRule),
        (true, false) if new.config.active_rules().next().is_none() => {
            Err(Obstacle::OffWithOtherChange)
        }
        (true, false) => Err(Obstacle::LastDetachedRule),
        (true, true) | (false, false) => Ok(()),
    }
}

/// Envoy replaces a cluster that has changed. That resets the gauges by which `restart-service`
/// knows of running payments.
fn added_clusters(
    running: &BTreeMap<String, Value>,
    new: &Pieces,
) -> Result<BTreeMap<String, Value>, Obstacle> {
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
            _ if json::at(old, &NOTES_PATH).is_some() => return Err(Obstacle::Store),
            Some(cluster) if breakers::are_otherwise_equal(old, &cluster) => {
                return Err(Obstacle::Breaker(name.clone()));
            }
            Some(_) => return Err(Obstacle::Cluster(name.clone())),
            None if may_name_any => {
                return Err(Obstacle::RemovedCluster(name.clone()));
            }
            None => {}
        }
    }

    Ok(clusters)
}

fn check_bootstrap(old: &Value, new: &Value) -> Result<(), Obstacle> {
    let listeners = |bootstrap| {
        let resources = json::field(bootstrap, "static_resources");
        json::items(resources.unwrap_or(&Value::Null), "listeners")
    };
    let old_listeners = listeners(old);
    let new_listeners = listeners(new);

    let mut pairs = old_listeners.iter().zip(&new_listeners);
    if let Some((listener, _)) = pairs.find(|(old, new)| old != new) {
        return Err(match json::text(listener, "name") {
            "" => Obstacle::UnnamedListener,
            _ if is_execution_listener(listener) => Obstacle::ExecutionListener,
            name => Obstacle::Listener(name.to_owned()),
        });
    }
    if old_listeners.len() != new_listeners.len() {
        return Err(Obstacle::ListenerCount);
    }

    let fields = [old, new].into_iter().filter_map(Value::as_object);
    let names: BTreeSet<&String> = fields.flat_map(|fields| fields.keys()).collect();
    match names
        .into_iter()
        .find(|name| old.get(name) != new.get(name))
    {
        Some(name) if name == "admin" => Err(Obstacle::Admin),
        Some(name) => Err(Obstacle::BootstrapField(name.clone())),
        None => Ok(()),
    }
}

/// For a moment, the new filter works with the old routes. Such a route could forward a retry
/// without a claim, although both outputs prevent that.
fn check_steps_between(old: &Pieces, new: &Pieces, covers_less: bool) -> Result<(), Obstacle> {
    let old_tables = users_tables(old);
    let mut pairs = old.parts.iter().zip(&new.parts);
    let has_other_rules = pairs.any(|(old, new)| old.settings() != new.settings());
    if !has_other_rules || old_tables == users_tables(new) {
        return Ok(());
    }

    let names_rule = |value: &Value| json::at(value, &["filter_metadata", "idempotency"]).is_some();
    if covers_less {
        Err(Obstacle::LessCoverageWithRoutes)
    } else if old_tables.iter().any(|table| json::any(table, &names_rule)) {
        Err(Obstacle::RoutesNameRules)
    } else {
        Ok(())
    }
}

/// The clients' route tables, without our marks and notes.
fn users_tables(pieces: &Pieces) -> Vec<Value> {
    let parts = pieces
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
