//! Chooses the connection managers that get the filter.

use envoy_model::envoy::{ConnectionManager, Listener};
use envoy_yaml::edit::Part;
use envoy_yaml::{Host, Manifest};

use crate::diagnostic::{Diagnostic, Error};

/// What to do if the listener to protect comes from LDS. The steps need no settings file, because
/// `init` can't write one for such a bootstrap.
pub const DYNAMIC_LISTENER_ADVICE: &str = "move the listener to static_resources.listeners of the bootstrap. \
    Alternatively, add the filter to the listener by hand. This command prints the parts to add: `idempotency init \
    --scope header:NAME --path /PREFIX - | idempotency envoy-snippet - --redis HOST:PORT`. Then \
    run `idempotency validate`, which finds the routes whose retries would repeat a payment. If you already have \
    settings, give `envoy-snippet` that file and its store instead of the output of `init`, or retries of earlier \
    requests can run again. If that file has the section `envoy` with Redis, first add `cluster: redis-link` under \
    store.redis, and `execute_cluster: idempotency-execute`";

/// Follows the flag `--listener` in a message.
const AS_SETTING: &str = "(`protect` uses the setting envoy.listeners instead)";

/// Like [`select`], for a command that may have the names from a setting.
pub fn choose<'m>(
    manifest: &'m Manifest,
    wanted: &[String],
) -> Result<Vec<ConnectionManager<'m>>, Error> {
    select(manifest, wanted).map_err(|error| match error {
        Error::Choice(message) => Error::Choice(format!("{message} {AS_SETTING}")),
        Error::Input(_) | Error::Refused(_) => error,
    })
}

/// Selects the connection managers of the listeners named in `wanted`, or of the only HTTP listener
/// if none is named. Each filter chain of a listener has its own manager.
pub fn select<'m>(
    manifest: &'m Manifest,
    wanted: &[String],
) -> Result<Vec<ConnectionManager<'m>>, Error> {
    check_filter_is_absent(manifest)?;

    let mut managers: Vec<_> = ConnectionManager::all(manifest)
        .filter(|manager| is_in_bootstrap(manager.path()) && !manager.is_bare_list())
        .collect();

    let mut listeners: Vec<_> = managers
        .iter()
        .filter_map(|manager| manager.listener())
        .collect();
    // The managers of one listener follow each other, so this leaves each listener once.
    listeners.dedup_by_key(|listener| listener.path());
    check_choice(&listeners, wanted)?;

    let is_chosen = |listener: Listener<'_>| {
        wanted.is_empty() || wanted.iter().any(|name| listener.is_called(name))
    };
    managers.retain(|manager| manager.listener().is_some_and(is_chosen));
    Ok(managers)
}

/// Names the listeners that send requests to a cluster and are not among the `chosen`. The file
/// can't show that another cluster is another service. The managers at `reported_lines` have a
/// warning of their own.
pub fn left_out_warning(
    manifest: &Manifest,
    chosen: &[ConnectionManager<'_>],
    reported_lines: &[usize],
) -> Option<Diagnostic> {
    let mut left_out: Vec<String> = ConnectionManager::all(manifest)
        .filter(|manager| is_in_bootstrap(manager.path()))
        .filter(|manager| chosen.iter().all(|other| other.path() != manager.path()))
        .filter(|manager| !reported_lines.contains(&manager.span().line))
        .filter(|manager| may_forward(manifest, *manager))
        .filter_map(|manager| manager.listener().map(describe))
        .collect();
    left_out.dedup();

    if left_out.is_empty() {
        return None;
    }
    Some(Diagnostic::general(format!(
        "these listeners stay unprotected: {}\n  -> add --listener for each of them that leads to the same service \
         {AS_SETTING}",
        left_out.join(", ")
    )))
}

/// Whether the manager has a route to a cluster, or routes that the file doesn't show.
fn may_forward(manifest: &Manifest, manager: ConnectionManager<'_>) -> bool {
    manager
        .routes(manifest)
        .is_none_or(|table| table.node.any(&|node| node.get("route").is_some()))
}

/// Refuses a file that loads the module already. A bare plugin configuration, which has
/// `Host::None`, loads nothing and doesn't count.
fn check_filter_is_absent(manifest: &Manifest) -> Result<(), Diagnostic> {
    let Some(filter) = manifest
        .instances()
        .find(|filter| filter.host != Host::None)
    else {
        return Ok(());
    };

    let message = "this file has the idempotency filter already. Use your original file, without the filter, and keep \
        making your changes there";
    Err(Diagnostic {
        line: is_in_bootstrap(&filter.path).then_some(filter.settings.line),
        message: message.into(),
        ..Diagnostic::default()
    })
}

/// Checks that each wanted listener exists, or that there is exactly one if none is named.
fn check_choice(listeners: &[Listener<'_>], wanted: &[String]) -> Result<(), Error> {
    if listeners.is_empty() {
        let message = format!(
            "this file has no listener for HTTP under static_resources\n  -> {DYNAMIC_LISTENER_ADVICE}"
        );
        return Err(Diagnostic::general(message).into());
    }

    if wanted.is_empty() && listeners.len() > 1 {
        return Err(Error::Choice(format!(
            "this file has several listeners for HTTP, so choose with --listener, among {}",
            describe_all(listeners)
        )));
    }

    for name in wanted {
        if !listeners.iter().any(|listener| listener.is_called(name)) {
            return Err(Error::Choice(format!(
                "--listener {name} matches no listener: the listeners for HTTP are {}",
                describe_all(listeners)
            )));
        }
    }

    Ok(())
}

/// Where Envoy discovers further listeners, if it does.
pub fn lds_source(root: &Part) -> Option<&Part> {
    root.get("dynamic_resources")?.get("lds_config")
}

/// Whether a path of the manifest is in the bootstrap itself, and not in a file that it refers to.
pub fn is_in_bootstrap(path: &str) -> bool {
    ["static_resources.", "staticResources."]
        .iter()
        .any(|start| path.starts_with(start))
}

pub fn describe_all(listeners: &[Listener<'_>]) -> String {
    let descriptions: Vec<String> = listeners.iter().copied().map(describe).collect();
    descriptions.join(", ")
}

/// Names a listener for a message, by its name or else its port, with its line.
fn describe(listener: Listener<'_>) -> String {
    format!("{} (line {})", listener.label(), listener.span().line)
}
