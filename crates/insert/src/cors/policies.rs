//! Adds the filter's headers to the CORS policies of a route table.

use idempotency::config::Config;
use idempotency_manifest::edit::Part;

use super::HeaderList;
use crate::diagnostic::Diagnostic;
use crate::routes::TABLE;

/// The fields that lead from a route table down to its weighted clusters.
const LOWER_LEVELS: [&str; 5] = [
    "virtual_hosts",
    "routes",
    "route",
    "weighted_clusters",
    "clusters",
];

/// Whether a higher level has a policy, from which a lower one takes each list that it lacks. Envoy doesn't mix the two
/// ways to write a policy.
#[derive(Clone, Copy, Default)]
struct Above {
    has_typed_policy: bool,
    has_cors_field: bool,
}

/// Extends both lists of each policy in the manager's route table.
pub fn extend_policies(config: &Config, manager: &mut Part, changes: &mut Vec<Diagnostic>) {
    let Some(table) = manager.get_mut(TABLE) else {
        return;
    };

    for list in [HeaderList::allowed(config), HeaderList::exposed(config)] {
        extend_level(table, &list, Above::default(), changes);
    }
}

/// Extends the policies of a table, a virtual host, a route or a weighted cluster, and of all below it.
fn extend_level(
    level: &mut Part,
    list: &HeaderList<'_>,
    above: Above,
    changes: &mut Vec<Diagnostic>,
) {
    let mut for_lower = above;

    if let Some(policy) = level.get_mut("cors") {
        changes.extend(extend_policy(policy, list, above.has_cors_field));
        for_lower.has_cors_field = true;
    }
    if let Some(settings) = level.get_mut("typed_per_filter_config") {
        settings.walk_mut(&mut |part| {
            if let Some(policy) = typed_policy(part) {
                changes.extend(extend_policy(policy, list, above.has_typed_policy));
                for_lower.has_typed_policy = true;
            }
        });
    }

    for name in LOWER_LEVELS {
        for lower in level.list_mut(name) {
            extend_level(lower, list, for_lower, changes);
        }
    }

    // A matcher has its routes at any depth.
    if let Some(matcher) = level.get_mut("matcher") {
        matcher.walk_mut(&mut |part| {
            if part.get("match").is_some() {
                extend_level(part, list, for_lower, changes);
            }
        });
    }
}

/// The fields of a policy, if the part is one, or a `TypedStruct` with one.
fn typed_policy(part: &mut Part) -> Option<&mut Part> {
    if names_policy_type(part, "type_url") {
        return part.get_mut("value");
    }
    names_policy_type(part, "@type").then_some(part)
}

fn names_policy_type(part: &Part, field: &str) -> bool {
    let url = part.get(field).and_then(Part::text);
    url.is_some_and(|url| url.ends_with(".CorsPolicy"))
}

/// Adds the headers that the policy's list lacks, and describes the change.
fn extend_policy(
    policy: &mut Part,
    list: &HeaderList<'_>,
    can_inherit: bool,
) -> Option<Diagnostic> {
    let field = policy.get(list.field);
    let line = field.unwrap_or(policy).line();
    let written = field.and_then(Part::text).unwrap_or_default();

    // A list of its own would hide the inherited one, which has the headers by now.
    if written.is_empty() && can_inherit {
        return None;
    }

    let missing = list.missing_in_policy(&written)?;
    let extended = format!("{written},{missing}");
    policy.set(
        list.field,
        Part::from_text(extended.trim_start_matches(',')),
    );

    let noun = if missing.contains(',') {
        "headers"
    } else {
        "header"
    };
    let mut message = format!(
        "CORS also {}s the {noun} {missing}, so that a browser can {}",
        list.verb, list.purpose
    );
    if written.is_empty() && list.field == "expose_headers" {
        message.push_str(". This list replaces one that the service or a route sends: put such headers into expose_headers");
    }
    Some(Diagnostic { line, message })
}
