//! Compares the keys that protect records.

use idempotency::config::EncryptionConfig;

use super::{Change, ChangeKind, Version, downtime_advice};

/// Finds the changes of `protect` that make old records unreadable. `life` says in words how long
/// those records live.
pub fn compare(old: Version<'_>, new: Version<'_>, life: &str) -> Vec<Change> {
    let Some(before) = &old.config.protect else {
        return Vec::new();
    };

    // Without `seal_with`, new records are not encrypted, so there may be no encrypted one left.
    let is_sealing = before.seal_with.is_some();
    let Some(after) = &new.config.protect else {
        let change = Change::certain(
            ChangeKind::HashKey,
            "protect",
            "without protect (the setting for encryption), the filter can't read the encrypted \
             records, so their retries would get 422",
            format!(
                "first remove only seal_with, so that new records are not encrypted. Then wait for \
                 {life}, and only then remove the rest of protect"
            ),
        );
        return vec![Change {
            is_certain: is_sealing,
            ..change
        }];
    };

    let mut changes = Vec::from_iter(hash_key_change(old, new, before, after, life));
    changes.extend(seal_key_changes(old, new, before, after, life));
    changes
}

/// Finds a change of the hash key. It is certain only if the old version encrypts its records.
fn hash_key_change(
    old: Version<'_>,
    new: Version<'_>,
    before: &EncryptionConfig,
    after: &EncryptionConfig,
    life: &str,
) -> Option<Change> {
    let is_certain = certainty_of_key_change(old, new, &before.hash_key_env, &after.hash_key_env)?;

    let change = Change::certain(
        ChangeKind::HashKey,
        "protect.hash_key_env",
        format!(
            "with another protect.hash_key_env, retries of earlier requests would get 422{}",
            unless_same_key(is_certain)
        ),
        format!(
            "keep the old hash key. To replace the hash key, first remove seal_with, which leaves \
             new records unencrypted. Then wait for {life}, and only then change the hash key. \
             Alternatively, {}",
            downtime_advice(life)
        ),
    );
    Some(Change {
        is_certain: is_certain && before.seal_with.is_some(),
        ..change
    })
}

/// Finds the encryption keys that the new version drops, or whose id it gives to another key.
fn seal_key_changes(
    old: Version<'_>,
    new: Version<'_>,
    before: &EncryptionConfig,
    after: &EncryptionConfig,
    life: &str,
) -> Vec<Change> {
    let mut changes = Vec::new();
    for key in &before.keys {
        let kept = after.keys.iter().find(|kept| kept.id == key.id);
        let certainty = match kept {
            Some(kept) => certainty_of_key_change(old, new, &key.env, &kept.env),
            None => Some(true),
        };
        let Some(is_certain) = certainty else {
            continue;
        };

        let change = Change::certain(
            ChangeKind::SealKey,
            "protect.keys",
            format!(
                "protect: the encryption key {} is gone, so the filter can't replay the responses \
                 that were encrypted with it{}",
                key.id,
                unless_same_key(is_certain)
            ),
            format!(
                "give each new encryption key a new id, and keep the old one in keys. Once \
                 seal_with no longer specifies the old encryption key, wait for {life}, and only \
                 then remove it"
            ),
        );
        changes.push(Change {
            is_certain: is_certain && before.seal_with.as_ref() == Some(&key.id),
            ..change
        });
    }

    changes
}

/// Compares the keys in two environment variables. `Some(true)` if their values differ. If the
/// files lack a value, `Some(false)` if the names differ. Otherwise `None`.
fn certainty_of_key_change(
    old: Version<'_>,
    new: Version<'_>,
    old_variable: &str,
    new_variable: &str,
) -> Option<bool> {
    let old_key = old.deployment.variable(old_variable);
    let new_key = new.deployment.variable(new_variable);

    if let Some(old_key) = old_key
        && let Some(new_key) = new_key
    {
        return (old_key != new_key).then_some(true);
    }

    (old_variable != new_variable).then_some(false)
}

fn unless_same_key(is_certain: bool) -> &'static str {
    if is_certain {
        ""
    } else {
        ", unless the new environment variable has the same value as the old one"
    }
}
