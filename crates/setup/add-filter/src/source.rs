//! The user's file, as far as Envoy reads it.

use envoy_model::envoy::ConnectionManager;
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_yaml::{File, FileKind, InputError};
use idempotency::config::Config;

use crate::diagnostic::{Diagnostic, Error};
use crate::listeners::DYNAMIC_LISTENER_ADVICE;

/// Each of these routes gets a copy. With many more, the result would exceed the limit of values,
/// which shows only when all work is done.
const MAX_DETACHED_ROUTES: usize = 10_000;

/// Returns the file's text without a final `---`. Refuses an empty file, and a `.json` file that is
/// not valid JSON.
pub fn check_and_trim(file: &File) -> Result<File, InputError> {
    let name = file.name.clone();
    let text = file.text()?;

    if text.trim_ascii().is_empty() {
        return Err(InputError(format!("{name}: the file is empty")));
    }
    if name.ends_with(".json")
        && let Err(error) = serde_json::from_str::<serde::de::IgnoredAny>(&text)
    {
        check_no_template(file)?;
        return Err(InputError(format!(
            "{name}: Envoy reads this file as JSON: {error}"
        )));
    }

    let trimmed = without_last_marker(&text).unwrap_or_else(|| text.into_owned());
    let bytes = trimmed.into_bytes();
    Ok(File { name, bytes })
}

/// Refuses a file that is no bootstrap, and says what to do with it.
pub fn check_kind(file: &File, kind: &FileKind) -> Result<(), Error> {
    let advice = match kind {
        FileKind::Bootstrap => return Ok(()),
        FileKind::BrokenJson => return Ok(check_no_template(file)?),
        FileKind::ConfigMap(_) => {
            "save that entry as a file, and use that file instead. To put the result into a ConfigMap, use `kubectl \
             create configmap --from-file`"
        }
        FileKind::TemplateInConfigMap => {
            "the placeholders need values, so fill them in, save the bootstrap as a file, and use that file instead"
        }
        FileKind::ConfigDump => {
            "use the file that this Envoy starts from. If Istio or Envoy Gateway configures this Envoy, use the Helm \
             chart instead. See docs/README.md#choose-a-set-up"
        }
        FileKind::Listeners => DYNAMIC_LISTENER_ADVICE,
        FileKind::Routes | FileKind::Clusters => {
            "use the file that Envoy starts from, which must contain the listener"
        }
        FileKind::MeshResource(_) => {
            "with Istio or Envoy Gateway, use the Helm chart to add the filter. See docs/README.md#choose-a-set-up"
        }
        FileKind::Secret => {
            "if the Secret contains a bootstrap, decode that entry, save it as a file, and use that file instead"
        }
        FileKind::Rules => {
            "give the file that Envoy gets with -c. For `envoy-snippet`, the order is: idempotency envoy-snippet RULES --into \
             BOOTSTRAP"
        }
        FileKind::Resource(_) | FileKind::Other => "give the file that Envoy gets with -c",
    };

    let message = format!(
        "it is {kind}, but the filter can only be added to a bootstrap, which is Envoy's main configuration file\n  -> \
         {advice}"
    );
    Err(Diagnostic::general(message).into())
}

/// Refuses a file in whose managers detached rules cover too many routes.
pub fn check_route_count(
    file: &File,
    managers: &[ConnectionManager<'_>],
    config: &Config,
) -> Result<(), InputError> {
    let rules = RuleSet::filtered(config, |rule| {
        config
            .rules_through_listener()
            .any(|detached| detached.name == rule.name)
    });

    let mut count = 0;
    for table in managers
        .iter()
        .filter_map(|manager| manager.inline_routes())
    {
        route_table::walk(table, config, |visited| {
            count += usize::from(visited.overlap(&rules) != Overlap::No);
        });
    }

    if count > MAX_DETACHED_ROUTES {
        return Err(InputError(format!(
            "{}: detached rules cover {count} routes, more than the limit of {MAX_DETACHED_ROUTES}",
            file.name
        )));
    }
    Ok(())
}

/// Fails if a placeholder is why the file is not JSON. Any other syntax error is left to the
/// caller.
fn check_no_template(file: &File) -> Result<(), InputError> {
    let Err(error) = serde_json::from_str::<serde::de::IgnoredAny>(&file.text()?) else {
        return Ok(());
    };
    file.template_error(error.line()).map_or(Ok(()), Err)
}

/// The text without a final `---`, if it has one. That marker would begin a second, empty document.
fn without_last_marker(text: &str) -> Option<String> {
    let (document, rest) = text.rsplit_once("\n---")?;
    let is_empty = rest
        .lines()
        .map(str::trim)
        .all(|line| line.is_empty() || line.starts_with('#'));
    is_empty.then(|| format!("{document}\n{}", rest.trim_start()))
}
