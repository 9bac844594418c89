//! Finds the changes after which `key.format: uuid7` no longer refuses a key whose record is gone.

use idempotency::config::{KeyFormat, Rule, shown};

use super::{Change, ChangeKind};

pub fn compare(old: &Rule, new: &Rule) -> Option<Change> {
    if old.key.format != KeyFormat::Uuid7 {
        return None;
    }

    if new.key.format != KeyFormat::Uuid7 {
        let advice = format!("keep key.format: uuid7 in rule {}", new.name);
        return Some(admits_old_keys(old, "key.format", "without uuid7", advice));
    }

    if new.key_memory > old.key_memory && new.key_not_before <= old.key_not_before {
        let setting = if old.key_memory == old.record_ttl {
            "record_ttl"
        } else {
            "failed_ttl"
        };
        let advice = format!(
            "set key.not_before in rule {} to the time of this change. A key from before that time gets 424 if it has \
             no record, so first let your clients finish their operations",
            new.name
        );
        return Some(admits_old_keys(old, setting, "with a longer TTL", advice));
    }

    if new.key_not_before < old.key_not_before {
        let advice = format!(
            "keep key.not_before in rule {} until that time is {} in the past",
            new.name,
            shown(new.key_memory)
        );
        let cause = "without its key.not_before";
        return Some(admits_old_keys(old, "key.not_before", cause, advice));
    }

    None
}

fn admits_old_keys(old: &Rule, setting: &'static str, cause: &str, advice: String) -> Change {
    let message = format!(
        "rule {}: {cause}, the filter accepts older keys than before, so a late retry whose record \
         is gone can run again instead of getting 424",
        old.name
    );
    Change::possible(ChangeKind::Policy, setting, message, advice)
}
