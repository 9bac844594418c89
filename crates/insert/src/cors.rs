//! Lets browsers send a key. Without it, the filter would refuse each of their covered requests.

use std::collections::BTreeSet;

use idempotency::config::Config;
use idempotency_manifest::edit::Part;

use crate::diagnostic::Diagnostic;
use crate::routes::TABLE;

const ALLOW_HEADERS: &str = "allow_headers";

/// Adds the rules' key headers to each CORS policy in the manager's route table.
pub fn allow_keys(config: &Config, manager: &mut Part, changes: &mut Vec<Diagnostic>) {
    let Some(table) = manager.get_mut(TABLE) else {
        return;
    };

    let key_headers: BTreeSet<&str> = config
        .active_rules()
        .filter(|rule| rule.key_from.is_empty())
        .map(|rule| &*rule.header)
        .collect();
    table.walk_mut(&mut |part| changes.extend(allow_headers(part, &key_headers)));
}

/// Adds the headers that `policy` lacks, and describes the change. A part that is no CORS policy stays as it is.
fn allow_headers(policy: &mut Part, headers: &BTreeSet<&str>) -> Option<Diagnostic> {
    // Either field marks a CORS policy. The second is a list, which has no text, so `allowed` is
    // then empty.
    let field = policy
        .get(ALLOW_HEADERS)
        .or_else(|| policy.get("allow_origin_string_match"))?;
    let line = field.line();
    let allowed = field.text().unwrap_or_default();

    let missing: Vec<&str> = headers
        .iter()
        .copied()
        .filter(|header| !allows(&allowed, header))
        .collect();
    if missing.is_empty() {
        return None;
    }

    let missing = missing.join(",");
    let extended = format!("{allowed},{missing}");
    policy.set(
        ALLOW_HEADERS,
        Part::from_text(extended.trim_start_matches(',')),
    );

    let message =
        format!("CORS also allows the header {missing}, so that a browser can send a key");
    Some(Diagnostic { line, message })
}

fn allows(list: &str, header: &str) -> bool {
    list.split(',')
        .map(str::trim)
        .any(|entry| entry == "*" || entry.eq_ignore_ascii_case(header))
}
