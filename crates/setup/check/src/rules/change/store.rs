//! Compares where the records are.

use idempotency::config::{
    OnStoreError, RecordFormat, RedisConfig, SharedDataConfig, StoreConfig, WhenFull,
};
use idempotency::store::embedded::Geometry;

use super::deployment::{Plugin, Server};
use super::{Change, ChangeKind, Version, downtime_advice};
use crate::run_store::RunStoreChange;

/// A change by which the records are lost.
#[derive(Clone, Copy)]
struct Loss {
    setting: &'static str,
    /// What would keep the records after all, if anything.
    unless: Option<&'static str>,
}

impl Loss {
    fn certain(setting: &'static str) -> Self {
        Self {
            setting,
            unless: None,
        }
    }

    fn unless_same_data(setting: &'static str) -> Self {
        Self {
            setting,
            unless: Some("both lead to the same data"),
        }
    }
}

/// Finds the changes of the store that lose records or weaken them. `life` says in words how long
/// the old records live.
pub fn compare(old: Version<'_>, new: Version<'_>, life: &str) -> Vec<Change> {
    let mut changes = Vec::new();

    let losses = match (&old.config.store, &new.config.store) {
        (StoreConfig::SharedData(before), StoreConfig::SharedData(after)) => {
            if (before.when_full, after.when_full) == (WhenFull::Reject, WhenFull::EvictCompleted) {
                changes.push(Change::possible(
                    ChangeKind::Policy,
                    "store.shared_data.when_full",
                    "with when_full: evict_completed, a full embedded store deletes the records of \
                     earlier requests, and their retries run again",
                    "keep when_full: reject, unless your service can safely run a request twice",
                ));
            }

            let loss = table_loss(old, new, before, after);
            // The table's size matters only if the table may be the same one.
            if loss.is_none_or(|loss| loss.unless.is_some()) {
                changes.extend(table_size_change(new, before, after, life));
            }
            Vec::from_iter(loss)
        }
        (StoreConfig::Redis(before), StoreConfig::Redis(after)) => {
            if (before.format, after.format) == (RecordFormat::Hash, RecordFormat::Compact) {
                changes.push(Change::possible(
                    ChangeKind::Format,
                    "store.redis.format",
                    "compact records need more permissions in Redis. If the Redis user lacks them, \
                     protected requests fail",
                    "first give the Redis user the permissions for compact records: see docs/deploy/redis.md#permissions",
                ));
            }

            changes.extend(link_change(old, new));

            let mut losses = Vec::new();
            if before.key_prefix != after.key_prefix {
                losses.push(Loss::certain("store.redis.key_prefix"));
            }
            losses.extend(redis_loss(old, new, before, after));
            losses
        }
        _ => vec![Loss::certain("store")],
    };

    changes.extend(losses.into_iter().map(|loss| loss_to_change(loss, life)));

    if (old.config.on_store_error, new.config.on_store_error)
        == (OnStoreError::Deny, OnStoreError::Allow)
    {
        changes.push(Change::possible(
            ChangeKind::Policy,
            "on_store_error",
            "with on_store_error: allow, retries of earlier requests run again while the store \
             doesn't answer",
            "keep on_store_error: deny, unless your service can safely run a request twice",
        ));
    }

    changes
}

/// Returns a change if the link has lost something without which its Redis may refuse it.
fn link_change(old: Version<'_>, new: Version<'_>) -> Option<Change> {
    let before = old.deployment.link_options.as_ref()?;
    let after = new.deployment.link_options.as_ref()?;
    let lost: Vec<&str> = before.difference(after).copied().collect();
    if lost.is_empty() {
        return None;
    }

    Some(Change::possible(
        ChangeKind::Store,
        "store",
        format!(
            "the cluster of Redis no longer has {}. If your Redis requires that, all protected \
             requests and their retries get 503",
            lost.join(" and ")
        ),
        "restore what is missing. `protect` takes it from the `envoy` section of your settings. \
         `envoy-snippet` needs its options for Redis each time you run it",
    ))
}

/// Words a loss of records as a change, which is certain unless the loss has a condition.
fn loss_to_change(loss: Loss, life: &str) -> Change {
    let Loss { setting, unless } = loss;
    let message = format!(
        "switching to another {setting} would lose the records, and retries of earlier requests \
         would run again"
    );
    let advice = format!(
        "keep the old store, because the filter can't move records. If you need the new store, \
         {}. With `run` on Redis or a database, you can instead chain two proxies, as \
         docs/reference/move-store.md describes",
        downtime_advice(life)
    );

    match unless {
        None => Change::certain(ChangeKind::Store, setting, message, advice),
        Some(unless) => Change::possible(
            ChangeKind::Store,
            setting,
            format!("{message}, unless {unless}"),
            advice,
        ),
    }
}

/// Finds a change after which the filter opens another embedded table than before.
fn table_loss(
    old: Version<'_>,
    new: Version<'_>,
    before: &SharedDataConfig,
    after: &SharedDataConfig,
) -> Option<Loss> {
    let old_plugin = old.deployment.plugin.as_ref();
    let new_plugin = new.deployment.plugin.as_ref();
    if let (Some(old), Some(new)) = (old_plugin, new_plugin)
        && old.is_native != new.is_native
    {
        return Some(Loss::certain("kind of module (Wasm or native)"));
    }

    if before.namespace != after.namespace
        && table_name(before, old_plugin) != table_name(after, new_plugin)
    {
        return Some(Loss::certain("store.shared_data.namespace"));
    }

    let has_default_namespace = before.namespace.is_none() && after.namespace.is_none();
    if let Some(old) = old_plugin
        && let Some(new) = new_plugin
    {
        return plugin_loss(old, new, has_default_namespace);
    }

    let is_shown_on_one_side = old_plugin.is_some() || new_plugin.is_some();
    is_shown_on_one_side.then_some(Loss {
        setting: "vm_id, name or root_id",
        unless: Some(
            "those names are unchanged. Only one of the two configurations shows them, so they \
             can't be compared",
        ),
    })
}

/// The name of the embedded table: `namespace`, or else the plugin's name for the native module. So
/// setting `namespace` to that name keeps the native module's table.
fn table_name<'a>(
    settings: &'a SharedDataConfig,
    plugin: Option<&'a Plugin>,
) -> Option<&'a String> {
    let default = plugin
        .filter(|plugin| plugin.is_native)
        .map(|plugin| &plugin.name);
    settings.namespace.as_ref().or(default)
}

/// Finds a change of the names by which Envoy finds the table.
fn plugin_loss(old: &Plugin, new: &Plugin, has_default_namespace: bool) -> Option<Loss> {
    let setting = if old.vm_id != new.vm_id {
        "vm_id"
    } else if !has_default_namespace {
        return None;
    } else if old.name != new.name {
        "name of the plugin"
    } else if old.host == new.host && old.is_wasm_plugin != new.is_wasm_plugin {
        "kind of resource"
    } else if old.root_id != new.root_id {
        "root_id"
    } else {
        return None;
    };

    let unless =
        (old.host != new.host).then_some("the mesh derives the same one from the resource");
    Some(Loss { setting, unless })
}

/// Returns a change if the Wasm module would need a table of another size, which it can't resize.
/// The native module can, and `max_bytes` is only a limit in both.
fn table_size_change(
    new: Version<'_>,
    before: &SharedDataConfig,
    after: &SharedDataConfig,
    life: &str,
) -> Option<Change> {
    let is_native = new
        .deployment
        .plugin
        .as_ref()
        .is_some_and(|plugin| plugin.is_native);
    if is_native
        || Geometry::for_records(before.max_records) == Geometry::for_records(after.max_records)
    {
        return None;
    }

    Some(Change::certain(
        ChangeKind::Store,
        "store.shared_data.max_records",
        "switching to another store.shared_data.max_records would lose the records, and retries of \
         earlier requests would run again",
        format!(
            "keep the old max_records. The Wasm module rejects another size until Envoy restarts \
             or the embedded store gets a new namespace, and in both cases the store starts empty. \
             If you need the new size, {}",
            downtime_advice(life)
        ),
    ))
}

/// Finds a change that leads to another server. The most direct evidence that both versions have
/// decides: the store under `run`, the server, the gateway, the endpoints, and last the settings.
fn redis_loss(
    old: Version<'_>,
    new: Version<'_>,
    before: &RedisConfig,
    after: &RedisConfig,
) -> Option<Loss> {
    match new.deployment.run_store {
        Some(RunStoreChange::Same) => return None,
        Some(RunStoreChange::Moved { setting }) => return Some(Loss::unless_same_data(setting)),
        None => {}
    }

    // Envoy may reach Redis by another address than the commands on records do.
    if let (Some(old), Some(new)) = (
        &old.deployment.redis_for_commands,
        &new.deployment.redis_for_commands,
    ) && old.addresses != new.addresses
    {
        return Some(Loss::unless_same_data("address of Redis"));
    }

    // The notes name the store of the folder's own service, and say nothing about another one.
    if let Some(old_services) = &old.deployment.remote_store_services
        && let Some(new_services) = &new.deployment.remote_store_services
        && old_services != new_services
    {
        return Some(Loss::unless_same_data("address of the store service"));
    }

    let old_server = redis_server(old, before);
    let new_server = redis_server(new, after);
    match (&old.deployment.database, &new.deployment.database) {
        (Some(old_database), Some(new_database)) => {
            return (old_database != new_database)
                .then_some(Loss::unless_same_data(new_database.setting));
        }
        (Some(_), None) if new_server.is_some() => return Some(Loss::certain("store")),
        (None, Some(_)) if old_server.is_some() => return Some(Loss::certain("store")),
        _ => {}
    }

    if let (Some(old_server), Some(new_server)) = (old_server, new_server) {
        if old_server.database != new_server.database {
            return Some(Loss::certain("database of Redis"));
        }

        // A common address proves nothing, since any of the others may have its own records.
        let has_moved = old_server.addresses != new_server.addresses
            || old_server.sentinel != new_server.sentinel;
        return has_moved.then_some(Loss::unless_same_data("address of Redis"));
    }

    let old_gateway = before.gateway.as_ref().map(|gateway| &gateway.authority);
    let new_gateway = after.gateway.as_ref().map(|gateway| &gateway.authority);
    if old_gateway != new_gateway {
        return Some(Loss::unless_same_data("store.redis.gateway"));
    }

    let old_endpoints = &old.deployment.endpoints;
    let new_endpoints = &new.deployment.endpoints;
    if !old_endpoints.is_empty() && !new_endpoints.is_empty() {
        let has_moved = old_endpoints != new_endpoints;
        return has_moved.then_some(Loss::unless_same_data("address of the store's cluster"));
    }

    let has_moved = before.cluster != after.cluster
        || before.service.is_some() != after.service.is_some()
        || before.server.as_ref().map(|server| &server.urls)
            != after.server.as_ref().map(|server| &server.urls);
    has_moved.then_some(Loss::unless_same_data("store.redis.cluster"))
}

/// The Redis that a configuration names, or else the one that its files lead to.
fn redis_server(version: Version<'_>, redis: &RedisConfig) -> Option<Server> {
    match &redis.server {
        Some(server) => Server::from_urls(
            server.urls.iter().map(String::as_str),
            server.sentinel.as_deref(),
        ),
        None => version.deployment.redis_for_envoy.clone(),
    }
}
