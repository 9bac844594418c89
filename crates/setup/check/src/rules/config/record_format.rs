//! Finds the rules whose responses are too large for hash records.

use envoy_yaml::Filter;
use idempotency::config::{Config, Mode, RecordFormat};

use crate::codes::Code;
use crate::report::Report;

const MAX_HASH_BYTES: u64 = 1 << 20;

pub fn check(filter: &Filter, config: &Config, report: &mut Report) {
    let Some(redis) = config.redis() else {
        return;
    };
    if redis.format != RecordFormat::Hash {
        return;
    }

    let mut rules = config.rules.iter().enumerate();
    let Some((index, rule)) = rules
        .find(|(_, rule)| rule.mode != Mode::Off && rule.max_response_body_bytes > MAX_HASH_BYTES)
    else {
        return;
    };

    let setting = format!("rules[{index}].max_response_body_bytes");
    let at = (filter.path.as_str(), filter.plugin.span_at(&setting));
    let message = format!(
        "rule {} stores responses above 1 MiB in the record format hash. With such records, one \
         caller's retries can keep Redis so busy that other callers get 503",
        rule.name
    );
    let advice = "set format: compact in store.redis, or lower max_response_body_bytes to 1MiB. \
        The retry of a larger response then gets 409";

    // The file doesn't show whether a store service has Redis behind it.
    if redis.service.is_some() {
        report.note(Code::RecordFormat, at, message, advice);
    } else {
        report.warn(Code::RecordFormat, at, message, advice);
    }
}
