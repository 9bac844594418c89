//! Compares where the records are.

use idempotency::config::{
    OnStoreError, RecordFormat, RedisConfig, SharedDataConfig, StoreConfig, WhenFull,
};
use idempotency::store::embedded::Geometry;

use super::surroundings::Server;
use super::{Change, Kind, Version, pause};
use crate::run_store::RunStoreChange;

/// The setting by which the records are lost, and what would keep them after all, if anything.
type Loss = (&'static str, Option<&'static str>);

pub fn compare(old: Version<'_>, new: Version<'_>, life: &str) -> Vec<Change> {
    let mut changes = Vec::new();
    let losses = match (&old.config.store, &new.config.store) {
        (StoreConfig::SharedData(before), StoreConfig::SharedData(after)) => {
            if (before.when_full, after.when_full) == (WhenFull::Reject, WhenFull::EvictCompleted) {
                changes.push(Change::possible(
                    Kind::Policy,
                    "store.shared_data.when_full",
                    "if the table gets full, it drops records of earlier requests, and their retries run again",
                    "keep when_full: reject, unless the service tolerates that",
                ));
            }
            let loss = table(old, new, before, after);
            if loss.is_none_or(|(_, unless)| unless.is_some()) {
                changes.extend(table_size(new, before, after, life));
            }
            Vec::from_iter(loss)
        }
        (StoreConfig::Redis(before), StoreConfig::Redis(after)) => {
            if (before.format, after.format) == (RecordFormat::Hash, RecordFormat::Compact) {
                changes.push(Change::possible(
                    Kind::Format,
                    "store.redis.format",
                    "a filter of version 0.2.0 or earlier on the same Redis can't read compact records, and refuses their retries with 503",
                    "first update every store service and filter, and give the Redis user the permissions for compact records",
                ));
            }
            let prefix =
                (before.key_prefix != after.key_prefix).then_some(("store.redis.key_prefix", None));
            prefix
                .into_iter()
                .chain(redis(old, new, before, after))
                .collect()
        }
        _ => vec![("store", None)],
    };
    for (setting, unless) in losses {
        let message = format!(
            "another {setting} would lose the records, and retries of earlier requests would run again"
        );
        let advice = format!(
            "keep it. The filter can't move records, so the only other way is to {}",
            pause(life)
        );
        changes.push(match unless {
            None => Change::certain(Kind::Store, setting, message, advice),
            Some(unless) => Change::possible(
                Kind::Store,
                setting,
                format!("{message}, unless {unless}"),
                advice,
            ),
        });
    }
    if (old.config.on_store_error, new.config.on_store_error)
        == (OnStoreError::Deny, OnStoreError::Allow)
    {
        changes.push(Change::possible(
            Kind::Policy,
            "on_store_error",
            "while the store doesn't answer, retries of earlier requests run again",
            "keep on_store_error: deny, unless the service tolerates that",
        ));
    }
    changes
}

fn table(
    old: Version<'_>,
    new: Version<'_>,
    before: &SharedDataConfig,
    after: &SharedDataConfig,
) -> Option<Loss> {
    let plugins = (&old.surroundings.plugin, &new.surroundings.plugin);
    if let (Some(one), Some(other)) = plugins
        && one.is_native != other.is_native
    {
        return Some(("kind of module (Wasm or native)", None));
    }
    // The native module's default is a name that `namespace` can have too.
    let [name, new_name] = [(before, plugins.0), (after, plugins.1)].map(|(settings, plugin)| {
        settings
            .namespace
            .as_ref()
            .or(plugin.as_ref().filter(|it| it.is_native).map(|it| &it.name))
    });
    if before.namespace != after.namespace && name != new_name {
        return Some(("store.shared_data.namespace", None));
    }
    let (one, other) = match plugins {
        (Some(one), Some(other)) => (one, other),
        (None, None) => return None,
        _ => {
            return Some((
                "vm_id, name or root_id",
                Some("they are the same: only one side shows them"),
            ));
        }
    };
    let is_default = before.namespace.is_none() && after.namespace.is_none();
    let settings = [
        ("vm_id", one.vm_id != other.vm_id),
        ("name of the plugin", is_default && one.name != other.name),
        (
            "kind of resource",
            is_default && one.host == other.host && one.is_wasm_plugin != other.is_wasm_plugin,
        ),
        ("root_id", is_default && one.root_id != other.root_id),
    ];
    let (setting, _) = settings.into_iter().find(|(_, is_changed)| *is_changed)?;
    Some((
        setting,
        (one.host != other.host).then_some("the mesh derives the same one from the resource"),
    ))
}

/// The Wasm module can't resize a table. The native one can, and `max_bytes` is only a limit in both.
fn table_size(
    new: Version<'_>,
    before: &SharedDataConfig,
    after: &SharedDataConfig,
    life: &str,
) -> Option<Change> {
    let is_native = new
        .surroundings
        .plugin
        .as_ref()
        .is_some_and(|plugin| plugin.is_native);
    (!is_native && Geometry::for_records(before.max_records) != Geometry::for_records(after.max_records)).then(|| {
        Change::certain(
            Kind::Store,
            "store.shared_data.max_records",
            "another store.shared_data.max_records would lose the records, and retries of earlier requests would run again",
            format!(
                "keep it. The Wasm module rejects another size until Envoy restarts or the table has a new namespace, and both \
                 begin empty: {}",
                pause(life)
            ),
        )
    })
}

fn redis(
    old: Version<'_>,
    new: Version<'_>,
    before: &RedisConfig,
    after: &RedisConfig,
) -> Option<Loss> {
    const SAME: Option<&str> = Some("both lead to the same data");
    match new.surroundings.run_store {
        Some(RunStoreChange::Same) => return None,
        Some(RunStoreChange::Moved { setting }) => return Some((setting, SAME)),
        None => {}
    }
    let server = |version: Version<'_>, redis: &RedisConfig| match &redis.server {
        Some(server) => Server::from_urls(
            server.urls.iter().map(String::as_str),
            server.sentinel.as_deref(),
        ),
        None => version.surroundings.redis.clone(),
    };
    if let (Some(one), Some(other)) = (server(old, before), server(new, after)) {
        if one.database != other.database {
            return Some(("database of Redis", None));
        }
        let is_other =
            one.addresses.is_disjoint(&other.addresses) || one.sentinel != other.sentinel;
        return is_other.then_some(("address of Redis", SAME));
    }
    let host = |redis: &RedisConfig| {
        redis
            .gateway
            .as_ref()
            .map(|gateway| gateway.authority.clone())
    };
    if host(before) != host(after) {
        return Some(("store.redis.gateway", SAME));
    }
    let (one, other) = (&old.surroundings.endpoints, &new.surroundings.endpoints);
    if !one.is_empty() && !other.is_empty() {
        return one
            .is_disjoint(other)
            .then_some(("address of the store's cluster", SAME));
    }
    let is_other = before.cluster != after.cluster
        || before.service.is_some() != after.service.is_some()
        || before.server.as_ref().map(|it| &it.urls) != after.server.as_ref().map(|it| &it.urls);
    is_other.then_some(("store.redis.cluster", SAME))
}
