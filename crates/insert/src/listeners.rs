//! Chooses the connection managers that get the filter.

use idempotency_lint::envoy::{ConnectionManager, Listener};
use idempotency_manifest::{Host, Manifest};

use crate::diagnostic::{Diagnostic, Error};

/// Each filter chain of a listener has its own manager.
pub fn choose<'m>(
    manifest: &'m Manifest,
    wanted: &[String],
) -> Result<Vec<ConnectionManager<'m>>, Error> {
    if let Some(filter) = manifest
        .instances()
        .find(|filter| filter.host != Host::None)
    {
        let message = "it has the idempotency filter already: give the file without it, which stays the source";
        return Err(Diagnostic {
            line: is_own(&filter.path).then_some(filter.settings.line),
            message: message.into(),
        }
        .into());
    }
    let all = (0..manifest.chains.len())
        .filter_map(|index| ConnectionManager::from_index(manifest, index));
    let all = all.filter(|manager| is_own(manager.path()) && !manager.is_bare_list());
    let all: Vec<_> = all
        .filter_map(|manager| Some((manager.listener()?, manager)))
        .collect();
    let mut listeners: Vec<Listener<'_>> = all.iter().map(|(listener, _)| *listener).collect();
    listeners.dedup_by_key(|listener| listener.path());
    let described = || {
        listeners
            .iter()
            .map(|listener| describe(*listener))
            .collect::<Vec<_>>()
            .join(", ")
    };
    if listeners.is_empty() {
        let message = "it has no listener for HTTP under static_resources. For listeners from elsewhere, leave out \
                       --into, and add the printed parts there";
        return Err(Diagnostic::general(message).into());
    }
    if wanted.is_empty() && listeners.len() > 1 {
        return Err(Error::Choice(format!(
            "it has several listeners for HTTP: choose with --listener, among {}",
            described()
        )));
    }
    if let Some(name) = wanted
        .iter()
        .find(|name| !listeners.iter().any(|listener| is_called(*listener, name)))
    {
        return Err(Error::Choice(format!(
            "--listener {name}: the listeners for HTTP are {}",
            described()
        )));
    }
    let is_chosen =
        |listener| wanted.is_empty() || wanted.iter().any(|name| is_called(listener, name));
    Ok(all
        .into_iter()
        .filter(|(listener, _)| is_chosen(*listener))
        .map(|(_, manager)| manager)
        .collect())
}

/// Whether a path of the manifest is in the bootstrap itself, and not in a file that it refers to.
pub fn is_own(path: &str) -> bool {
    ["static_resources.", "staticResources."]
        .iter()
        .any(|start| path.starts_with(start))
}

fn is_called(listener: Listener<'_>, name: &str) -> bool {
    listener.name() == name
        || address(listener).is_some_and(|it| it == name || it.ends_with(&format!(":{name}")))
}

fn describe(listener: Listener<'_>) -> String {
    let address = address(listener).unwrap_or_default();
    let port = address.rsplit(':').next().unwrap_or_default();
    let name = if listener.name().is_empty() {
        port
    } else {
        listener.name()
    };
    format!("{name} (line {})", listener.span().line)
}

fn address(listener: Listener<'_>) -> Option<String> {
    listener.address()?.to_text()
}
