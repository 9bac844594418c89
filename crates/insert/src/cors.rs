//! Lets browsers send a key. Without it, the filter would refuse each of their covered requests.

use std::collections::BTreeSet;

use idempotency::config::Config;
use idempotency_manifest::edit::Part;

use crate::diagnostic::Diagnostic;
use crate::routes::TABLE;

const ALLOWED: &str = "allow_headers";

pub fn allow_keys(config: &Config, manager: &mut Part, changes: &mut Vec<Diagnostic>) {
    let keyed = config
        .active_rules()
        .filter(|rule| rule.key_from.is_empty());
    let headers: BTreeSet<&str> = keyed.map(|rule| &*rule.header).collect();
    let Some(table) = manager.get_mut(TABLE) else {
        return;
    };
    table.walk_mut(&mut |policy| {
        let Some(place) = policy
            .get(ALLOWED)
            .or_else(|| policy.get("allow_origin_string_match"))
        else {
            return;
        };
        let (line, list) = (place.line(), place.text().unwrap_or_default());
        let allows = |header: &str| {
            list.split(',')
                .map(str::trim)
                .any(|it| it == "*" || it.eq_ignore_ascii_case(header))
        };
        let missing: Vec<&str> = headers
            .iter()
            .copied()
            .filter(|header| !allows(header))
            .collect();
        if missing.is_empty() {
            return;
        }
        let missing = missing.join(",");
        policy.set(
            ALLOWED,
            Part::from_text(format!("{list},{missing}").trim_start_matches(',')),
        );
        changes.push(Diagnostic {
            line,
            message: format!(
                "CORS also allows the header {missing}, so that a browser can send a key"
            ),
        });
    });
}
