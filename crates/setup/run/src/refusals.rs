//! The two reasons for which `run` doesn't serve until the user accepts them: a Redis that can lose
//! records, and a changed scope.

use idempotency_check::{Code, Finding, allowed_by_comments, how_to_accept, is_allowed};

use crate::error::Error;
use crate::journal::Journal;
use crate::options::Options;
use crate::plugin::Plugin;
use crate::redis::Redis;

/// The findings that `--allow` can accept.
pub const ALLOWABLE: [Code; 4] = [
    Code::ChangedScope,
    Code::ScopeForgeable,
    Code::StoreEviction,
    Code::StorePersistence,
];

/// Fails if Redis may evict records or keeps no append-only file, unless that is accepted. Nothing
/// remembers an acceptance, so the user meets this at the first start, and not during an outage.
pub fn check_redis(options: &Options, redis: &Redis) -> Result<(), Error> {
    let file = &options.config;
    let mut allowed = allowed_by_comments(&file.bytes);
    allowed.extend_from_slice(&options.allow);

    let mut refusals = Vec::new();
    for finding in &redis.primaries.findings {
        if is_allowed(finding, &file.name, &allowed) {
            continue;
        }

        let flag = format!("pass --allow {} at every start", finding.code);
        let acceptance = match options.config_path {
            Some(_) => format!("{}, or {flag}", how_to_accept(finding.code, &file.name)),
            None => format!("to accept this, {flag}"),
        };
        refusals.push(format!("{}\n  -> {acceptance}", finding.describe()));
    }
    refuse(&refusals)
}

/// Fails if the store's note has another scope for the same requests, unless that is accepted. A
/// comment can't accept it, because it would hide the next change too.
pub fn check_scope(options: &Options, journal: &Journal, plugin: &Plugin) -> Result<(), Error> {
    if options.allows_changed_scope() {
        return Ok(());
    }

    // A store that doesn't answer refuses nothing. The attempt to write the note warns of it.
    let findings = journal.changed_scopes(&plugin.json).unwrap_or_default();
    let describe = |finding: &Finding| {
        format!(
            "{}\n  -> to accept this change, start the command once with --allow {}",
            finding.describe(),
            finding.code
        )
    };
    refuse(&Vec::from_iter(findings.iter().map(describe)))
}

fn refuse(refusals: &[String]) -> Result<(), Error> {
    if refusals.is_empty() {
        return Ok(());
    }
    Err(Error::refused(refusals.join("\n")))
}
