//! Marks the listener for clients as `INBOUND`, because a drain closes only such listeners.

use envoy_model::envoy::{ConnectionManager, Listener};
use envoy_yaml::Manifest;
use envoy_yaml::edit::Part;

use crate::diagnostic::{Diagnostic, Error, require_editable};
use crate::listeners::{describe_all, lds_source};
use crate::notices::Notices;
use crate::warnings::Harm;

/// Marks an Envoy's only listener. Among several, only the user knows which ones face clients, and
/// a wrong mark lets the drain harm running requests.
pub fn mark(
    manifest: &Manifest,
    protected: &[ConnectionManager<'_>],
    root: &mut Part,
    notices: &mut Notices,
) -> Result<(), Error> {
    let mut unmarked: Vec<Listener<'_>> = protected
        .iter()
        .filter_map(|manager| manager.listener())
        .filter(|listener| !listener.has_direction())
        .collect();
    unmarked.dedup_by_key(|listener| listener.path());
    let Some(listener) = unmarked.first() else {
        return Ok(());
    };

    let discovers_listeners = lds_source(root).is_some();
    if manifest.listeners.len() > 1 || discovers_listeners || !listener.binds_port() {
        notices.warnings.add(Harm::Minor, [warning(&unmarked)]);
        return Ok(());
    }

    let part = require_editable(root.find_mut(listener.path()), listener.span())?;
    part.set_before(
        "filter_chains",
        "traffic_direction",
        Part::parse("INBOUND")?,
    );
    notices.changes.push(Diagnostic::at(
        listener.span().line,
        "traffic_direction is INBOUND, so that a drain closes this listener. If your service also sends its own \
         requests through this listener, for example to its ledger, a drain makes running payments fail. In that \
         case, give those requests a separate OUTBOUND listener",
    ).about("direction"));
    Ok(())
}

fn warning(unmarked: &[Listener<'_>]) -> Diagnostic {
    Diagnostic::general(format!(
        "a drain can't close these listeners, because they have no traffic_direction: {}\n  -> add `traffic_direction: \
         INBOUND` beside the address of each listener that clients call, and of each listener that hands connections \
         to such a listener. A listener for your service's outgoing requests must stay open, because running payments \
         need it. For that listener, add `traffic_direction: OUTBOUND`, and pass its name to `idempotency drain \
         --keep-open`",
        describe_all(unmarked)
    ))
}
