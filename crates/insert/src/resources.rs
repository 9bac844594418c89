//! Adds the listeners and the clusters of the executions and of the store.

use envoy_config::blocks::{INTERNAL_LISTENERS, Store};
use idempotency_manifest::edit::Part;
use idempotency_manifest::{Manifest, Placed, Span};

use crate::diagnostic::{Diagnostic, Error, found};
use crate::execution::Executions;
use crate::listeners::is_own;

const EXTENSIONS: &str = "bootstrap_extensions";

pub fn add(
    manifest: &Manifest,
    root: &mut Part,
    executions: Executions,
    store: Option<&Store>,
) -> Result<(), Error> {
    let (mut listeners, mut clusters): (Vec<Part>, Vec<Part>) =
        executions.into_parts()?.into_iter().unzip();
    if let Some(Store::Link(link)) = store {
        listeners.push(Part::parse(&link.listener().to_string())?);
    }
    if let Some(store) = store {
        clusters.extend(Part::parse_items(&store.to_string())?);
    }
    let has_internal = listeners
        .iter()
        .any(|listener| listener.get("internal_listener").is_some());
    if has_internal && !manifest.has_internal_listener_extension {
        let mut own = Part::parse(INTERNAL_LISTENERS)?;
        own.list_mut(EXTENSIONS)
            .into_iter()
            .for_each(|extension| root.push(EXTENSIONS, extension.copy()));
    }
    let resources = found(root.get_mut("static_resources"), Span::NONE)?;
    for (list, parts, known) in [
        ("listeners", listeners, &manifest.listeners),
        ("clusters", clusters, &manifest.clusters),
    ] {
        for part in parts {
            check_name(&part, known)?;
            resources.push(list, part);
        }
    }
    Ok(())
}

fn check_name(part: &Part, known: &[Placed]) -> Result<(), Diagnostic> {
    let Some(taken) = known
        .iter()
        .find(|it| part.get("name") == Some(&Part::from_text(it.name())))
    else {
        return Ok(());
    };
    let message = format!(
        "the filter needs the name {} for a part of its own: rename yours, or choose another store.redis.cluster or execute_cluster",
        taken.name()
    );
    Err(Diagnostic {
        line: is_own(&taken.path).then_some(taken.node.line),
        message,
    })
}
