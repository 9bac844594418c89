//! Checks that the user of Redis may work with compact records.

use idempotency::config::{Config, RecordFormat};
use idempotency_records::session::Node;
use idempotency_store_service::COMPACT_PROBES;

use crate::error::Error;
use crate::store::redis::Redis;

/// Fails if `config` writes compact records, and a primary denies what they need.
pub fn check(redis: Option<&Redis>, config: &Config) -> Result<(), Error> {
    let Some(redis) = redis else {
        return Ok(());
    };
    let Some(prefix) = compact_prefix(config) else {
        return Ok(());
    };

    // Each node of a cluster has its own users.
    for node in &mut redis.primaries()? {
        let missing = missing_rights(node, prefix)?;
        if !missing.is_empty() {
            return Err(Error::store(format!(
                "Redis at {}: the user lacks {} for compact records: grant that with ACL SETUSER. Only if this \
                 Redis has no compact records yet, you can instead set `store.redis.format: hash` in idempotency.yaml, or in the file for --config",
                node.name(),
                missing.join(" ")
            )));
        }
    }
    Ok(())
}

/// Checks the user's rights only if `new` switches to compact records, so that other changes apply
/// while Redis is down.
pub fn check_change(redis: Option<&Redis>, old: &Config, new: &Config) -> Result<(), Error> {
    if compact_prefix(old).is_some() {
        Ok(())
    } else {
        check(redis, new)
    }
}

/// The `key_prefix`, if new records are compact.
fn compact_prefix(config: &Config) -> Option<&str> {
    let store = config.redis()?;
    (store.format == RecordFormat::Compact).then_some(&store.key_prefix)
}

/// Tries each command of `COMPACT_PROBES`, and returns the rights that the user lacks, in the words
/// of `ACL SETUSER`.
fn missing_rights(node: &mut Node, prefix: &str) -> Result<Vec<String>, Error> {
    // The key has the form of a record's name, which the user's key pattern may demand, but is no
    // request's hash.
    let key = format!("{prefix}{}", "0".repeat(64));
    let replies = node.query_each(|probes| {
        for (command, arguments) in COMPACT_PROBES {
            probes.cmd(command).arg(&key).arg(arguments);
        }
    })?;

    let mut missing = Vec::new();
    for ((command, _), answer) in COMPACT_PROBES.iter().zip(replies.each) {
        // Redis checks rights first, so a redirect or a full memory means that they are granted.
        let Some(denial) = answer.err().filter(|error| error.code() == Some("NOPERM")) else {
            continue;
        };

        // Redis has one code for a denied command and for a denied key.
        let is_for_command = denial.to_string().contains("to run the");
        let right = if is_for_command {
            format!("+{command}")
        } else {
            format!("~{prefix}*")
        };
        if !missing.contains(&right) {
            missing.push(right);
        }
    }
    Ok(missing)
}
