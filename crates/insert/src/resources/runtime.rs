//! Sets the runtime key without which a draining Envoy closes the link to Redis after each reply.

use envoy_config::blocks::LINK_RUNTIME;
use idempotency_lint::envoy::Listener;
use idempotency_manifest::edit::{EditError, Part};
use idempotency_manifest::{Manifest, Span};

use crate::diagnostic::{Diagnostic, require_editable};
use crate::listeners::is_in_bootstrap;
use crate::report::Report;
use crate::warnings::Harm;

const RUNTIME: &str = "layered_runtime";
const LAYERS: &str = "layers";
const ADMIN_LAYER: &str = "{ name: admin, admin_layer: {} }";
const KEY: &str = "redis.drain_close_enabled";
const HARM: &str = "a draining Envoy closes the filter's link to Redis, and some requests get 503";

/// Adds a runtime layer with the key. It only warns if the user has given the key another value,
/// or has a `redis_proxy`, which the key would change too.
pub fn keep_link_open(
    manifest: &Manifest,
    root: &mut Part,
    report: &mut Report,
) -> Result<(), EditError> {
    if let Some(value) = find_users_value(root) {
        if !is_zero(&value)? {
            let warning = Diagnostic {
                line: value.line(),
                message: format!("{HARM}\n  -> set {KEY} to 0"),
            };
            report.warnings.add(Harm::Failures, [warning]);
        }
        return Ok(());
    }

    let users_proxy = manifest
        .listeners
        .iter()
        .find(|listener| Listener::from(*listener).redis_proxy().is_some());
    if let Some(listener) = users_proxy {
        let warning = Diagnostic {
            line: is_in_bootstrap(&listener.path).then_some(listener.node.line),
            message: format!(
                "{HARM}\n  -> set `{KEY}: 0` in a static_layer of {RUNTIME}. A drain then also leaves \
                 the connections of your own redis_proxy open"
            ),
        };
        report.warnings.add(Harm::Failures, [warning]);
        return Ok(());
    }

    add_layer(root)?;
    report.changes.push(Diagnostic::general(format!(
        "{RUNTIME} sets {KEY} to 0, so that no redis_proxy closes its connections while Envoy drains"
    )));
    Ok(())
}

/// Returns the key's value in the last static layer that has one, since that layer wins.
fn find_users_value(root: &mut Part) -> Option<Part> {
    let layers = root.get_mut(RUNTIME)?.list_mut(LAYERS);

    layers.into_iter().rev().find_map(|layer| {
        let keys = layer.get("static_layer")?;
        let nested = || keys.get("redis")?.get("drain_close_enabled");
        keys.get(KEY).or_else(nested).cloned()
    })
}

fn is_zero(percentage: &Part) -> Result<bool, EditError> {
    Ok(*percentage == Part::parse("0")? || percentage.text().as_deref() == Some("0"))
}

/// Puts our layer first, so that each of the user's can override it.
fn add_layer(root: &mut Part) -> Result<(), EditError> {
    let mut template = Part::parse(LINK_RUNTIME)?;
    let ours = require_editable(template.get_mut(RUNTIME), Span::NONE)?;

    let Some(runtime) = root.get_mut(RUNTIME) else {
        root.set(RUNTIME, ours.copy());
        return Ok(());
    };

    if runtime.list_mut(LAYERS).is_empty() {
        // Envoy gives an empty runtime this layer by itself, but neither ours nor an absent one.
        runtime.push(LAYERS, Part::parse(ADMIN_LAYER)?.copy());
    }

    // Envoy refuses two layers of one name.
    let taken: Vec<String> = runtime
        .list_mut(LAYERS)
        .iter()
        .filter_map(|layer| name_of(layer))
        .collect();
    let mut layer = require_editable(ours.list_mut(LAYERS).first(), Span::NONE)?.copy();
    while let Some(name) = name_of(&layer).filter(|name| taken.contains(name)) {
        layer.set("name", Part::from_text(&format!("{name}-link")));
    }

    runtime.insert(LAYERS, 0, layer);
    Ok(())
}

fn name_of(layer: &Part) -> Option<String> {
    layer.get("name")?.text()
}
