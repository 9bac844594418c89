//! Adds the filter's headers to the CORS policies of a route table.

use envoy_yaml::edit::{EditError, Part};
use idempotency::config::Config;

use super::HeaderList;
use crate::diagnostic::Diagnostic;
use crate::routes::TABLE;

/// Whether a higher level has a policy, from which a lower one takes each list that it lacks. Envoy
/// doesn't mix the two ways to write a policy.
#[derive(Clone, Copy, Default)]
struct Above {
    has_typed_policy: bool,
    has_cors_field: bool,
}

/// Extends both lists of each policy in the manager's route table.
pub fn extend_policies(
    config: &Config,
    manager: &mut Part,
    changes: &mut Vec<Diagnostic>,
) -> Result<(), EditError> {
    let Some(table) = manager.get_mut(TABLE) else {
        return Ok(());
    };

    for list in [HeaderList::allowed(config), HeaderList::exposed(config)] {
        let Some(missing) = list.missing_in("") else {
            continue;
        };
        let option = format!("header: {{ key: {}, value: \"{missing}\" }}", list.header);

        let mut extension = Extension {
            header_option: Part::parse(&option)?,
            list,
            changes,
        };
        extension.extend_level(table, Above::default());
    }

    Ok(())
}

/// Extends one of the two lists.
struct Extension<'a> {
    list: HeaderList<'a>,
    /// An item of `response_headers_to_add` with all needed headers.
    header_option: Part,
    changes: &'a mut Vec<Diagnostic>,
}

impl Extension<'_> {
    /// Extends the policies of a table, a virtual host, a route or a weighted cluster, and of all
    /// below it.
    fn extend_level(&mut self, level: &mut Part, above: Above) {
        let mut for_lower = above;
        let mut needs_header = false;

        // A route has this field in its action.
        let field: &[&str] = if level.get("route").is_some() {
            &["route", "cors"]
        } else {
            &["cors"]
        };
        if let Some(policy) = level.at_mut(field) {
            needs_header |= self.extend_policy(policy, above.has_cors_field);
            for_lower.has_cors_field = true;
        }
        if let Some(settings) = level.get_mut("typed_per_filter_config") {
            settings.walk_mut(&mut |part| {
                if let Some(policy) = typed_policy(part) {
                    needs_header |= self.extend_policy(policy, above.has_typed_policy);
                    for_lower.has_typed_policy = true;
                }
            });
        }

        if needs_header {
            level.push("response_headers_to_add", self.header_option.copy());
        }
        self.extend_lower_levels(level, for_lower);
    }

    fn extend_lower_levels(&mut self, level: &mut Part, above: Above) {
        for name in ["virtual_hosts", "routes"] {
            for lower in level.list_mut(name) {
                self.extend_level(lower, above);
            }
        }

        if let Some(weighted) = level.at_mut(&["route", "weighted_clusters"]) {
            for cluster in weighted.list_mut("clusters") {
                self.extend_level(cluster, above);
            }
        }

        // A matcher has its routes at any depth.
        if let Some(matcher) = level.get_mut("matcher") {
            matcher.walk_mut(&mut |part| {
                if part.get("match").is_some() {
                    self.extend_level(part, above);
                }
            });
        }
    }

    /// Adds the headers that the policy's list lacks, and describes the change.
    ///
    /// Returns `true` if they must be appended to the response in its place, because a new
    /// `expose_headers` would replace the list that the service sends.
    fn extend_policy(&mut self, policy: &mut Part, can_inherit: bool) -> bool {
        let list = &self.list;
        let field = policy.get(list.field);
        let line = field.unwrap_or(policy).line();
        let written = field.and_then(Part::text).unwrap_or_default();

        // A list of its own would hide the inherited one, which has the headers by now.
        if written.is_empty() && can_inherit {
            return false;
        }
        let Some(missing) = list.missing_in_policy(&written) else {
            return false;
        };

        let noun = if missing.contains(',') {
            "headers"
        } else {
            "header"
        };
        let message = format!(
            "CORS also {}s the {noun} {missing}, so that a browser can {}",
            list.verb, list.purpose
        );
        self.changes
            .push(Diagnostic::new(line, message).about(format!("cors {} {missing}", list.field)));

        if written.is_empty() && list.field == "expose_headers" {
            return true;
        }
        let extended = format!("{written},{missing}");
        policy.set(
            list.field,
            Part::from_text(extended.trim_start_matches(',')),
        );
        false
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
