//! Adds the listeners and the clusters of the executions and of the store.

pub mod breakers;
mod overload;
pub mod runtime;

use envoy_templates::blocks::{INTERNAL_LISTENERS, Store};
use envoy_yaml::PROTECT_NOTES;
use envoy_yaml::edit::{Document, EditError, Part};
use envoy_yaml::{Manifest, NodeAtPath, Span};

use crate::diagnostic::{Diagnostic, Error, require_editable};
use crate::execution::ExecutionParts;
use crate::listeners::is_in_bootstrap;
use crate::notices::Notices;

const EXTENSIONS: &str = "bootstrap_extensions";
/// Where each of our HTTP listeners has its connection manager.
const MANAGER: &str = "filter_chains[0].filters[0].typed_config";

/// Appends the listeners and clusters of the executions and the store to `static_resources`, and
/// gives the bootstrap the extension, the limits and the runtime key that they need. Fails if one
/// of the names is taken.
pub fn add(
    manifest: &Manifest,
    root: &mut Part,
    executions: ExecutionParts,
    store: Option<(&Store, Option<&str>)>,
    notices: &mut Notices,
) -> Result<(), Error> {
    let ExecutionParts {
        mut listeners,
        mut clusters,
    } = executions;
    if !listeners.is_empty() {
        breakers::separate(manifest, root, &mut listeners, notices)?;
        overload::stop_idle_timers(manifest, &mut listeners)?;
        overload::count_only_clients(manifest, root, notices)?;
    }

    if let Some((Store::Link(link), _)) = store {
        listeners.push(Document::parse(&link.listener().to_string())?);
        runtime::keep_link_open(manifest, root, notices)?;
    }
    if let Some((store, notes)) = store {
        clusters.extend(clusters_of_store(store, notes)?);
    }

    let has_internal = listeners
        .iter()
        .any(|listener| listener.root.get("internal_listener").is_some());
    if has_internal && !manifest.has_internal_listener_extension {
        let mut template = Part::parse(INTERNAL_LISTENERS)?;
        for extension in template.list_mut(EXTENSIONS) {
            root.push(EXTENSIONS, extension.copy());
        }
    }

    let resources = require_editable(root.get_mut("static_resources"), Span::NONE)?;
    for listener in listeners {
        let listener = listener.into_part()?;
        check_name_is_free(&listener, &manifest.listeners)?;
        resources.push("listeners", listener);
    }
    for cluster in clusters {
        check_name_is_free(&cluster, &manifest.clusters)?;
        resources.push("clusters", cluster);
    }

    Ok(())
}

/// The last one has the addresses of Redis or of the store service, and gets the notes.
fn clusters_of_store(store: &Store, notes: Option<&str>) -> Result<Vec<Part>, EditError> {
    let mut text = store.to_string();

    if let Some(notes) = notes {
        text.truncate(text.trim_end().len());
        text += &format!("\n  metadata:\n    filter_metadata:\n      {PROTECT_NOTES}:");
        for line in notes.lines() {
            text += &format!("\n        {line}");
        }
    }
    Part::parse_items(&text)
}

fn check_name_is_free(part: &Part, existing: &[NodeAtPath]) -> Result<(), Diagnostic> {
    let has_same_name =
        |resource: &&NodeAtPath| part.get("name") == Some(&Part::from_text(resource.name()));
    let Some(taken) = existing.iter().find(has_same_name) else {
        return Ok(());
    };

    let message = format!(
        "the filter needs the name {} for a listener or cluster of its own, so rename yours",
        taken.name()
    );
    Err(Diagnostic {
        line: is_in_bootstrap(&taken.path).then_some(taken.node.line),
        message,
        ..Diagnostic::default()
    })
}
