//! Compares the keys that protect records.

use super::{Change, Kind, Version, pause};

pub fn compare(old: Version<'_>, new: Version<'_>, life: &str) -> Vec<Change> {
    let Some(before) = &old.config.protect else {
        return Vec::new();
    };
    // Without `seal_with`, only records from before its removal are protected.
    let is_sealing = before.seal_with.is_some();
    let Some(after) = &new.config.protect else {
        let change = Change::certain(
            Kind::HashKey,
            "protect",
            "without protect, the encrypted records can't be read, and their retries would get 422",
            format!("remove only seal_with, and the rest of protect {life} later"),
        );
        return vec![Change {
            is_certain: is_sealing,
            ..change
        }];
    };
    // `None` if the key is the same, and otherwise whether it is certain to be another.
    let other_key = |one: &str, other: &str| match (
        old.surroundings.variable(one),
        new.surroundings.variable(other),
    ) {
        (Some(one), Some(other)) => (one != other).then_some(true),
        _ => (one != other).then_some(false),
    };
    let unless = |is_certain| {
        if is_certain {
            ""
        } else {
            ", unless the new variable has the same key"
        }
    };
    let mut changes = Vec::new();
    if let Some(is_certain) = other_key(&before.hash_key_env, &after.hash_key_env) {
        let change = Change::certain(
            Kind::HashKey,
            "protect.hash_key_env",
            format!(
                "with another protect.hash_key_env, retries of earlier requests would get 422{}",
                unless(is_certain)
            ),
            format!(
                "keep the key. To replace it, remove seal_with, which leaves new records unprotected, and change the key {life} \
                 later; or {}",
                pause(life)
            ),
        );
        changes.push(Change {
            is_certain: is_certain && is_sealing,
            ..change
        });
    }
    for key in &before.keys {
        let kept = after.keys.iter().find(|kept| kept.id == key.id);
        let Some(is_certain) = kept.map_or(Some(true), |kept| other_key(&key.env, &kept.env))
        else {
            continue;
        };
        let change = Change::certain(
            Kind::SealKey,
            "protect.keys",
            format!(
                "protect: the key {} is gone, so the responses that it encrypted can't be replayed{}",
                key.id,
                unless(is_certain)
            ),
            format!(
                "give a new key a new id, and keep the old one in keys until {life} after seal_with last named it"
            ),
        );
        changes.push(Change {
            is_certain: is_certain && before.seal_with.as_ref() == Some(&key.id),
            ..change
        });
    }
    changes
}
