//! Reads the user's runtime, and sets the key without which a draining Envoy closes the link to
//! Redis after each reply.

use envoy_model::envoy::Listener;
use envoy_templates::blocks::LINK_RUNTIME;
use envoy_yaml::edit::{EditError, Part};
use envoy_yaml::{Manifest, Node, Span};

use crate::diagnostic::{Diagnostic, require_editable};
use crate::listeners::is_in_bootstrap;
use crate::notices::Notices;
use crate::warnings::Harm;

const RUNTIME: &str = "layered_runtime";
const LAYERS: &str = "layers";
const STATIC_LAYER: &str = "static_layer";
const BREAKER_LIMITS: [&str; 4] = ["connections", "pending_requests", "requests", "retries"];
const ADMIN_LAYER: &str = "{ name: admin, admin_layer: {} }";
const KEY: &str = "redis.drain_close_enabled";
const HARM: &str =
    "while Envoy drains, it closes the filter's connection to Redis, so some requests get 503";

/// Adds a runtime layer with the key. It only warns if the user has given the key another value,
/// or has a `redis_proxy`, which the key would change too.
pub fn keep_link_open(
    manifest: &Manifest,
    root: &mut Part,
    notices: &mut Notices,
) -> Result<(), EditError> {
    if let Some(value) = static_value(manifest, KEY) {
        if value.integer() != Some(0) {
            let warning = Diagnostic {
                line: Some(value.line),
                message: format!("{HARM}\n  -> set {KEY} to 0"),
                ..Diagnostic::default()
            };
            notices.warnings.add(Harm::Failures, [warning]);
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
                "{HARM}\n  -> set `{KEY}: 0` in a static_layer of {RUNTIME}. A drain will then also leave the \
                 connections of your own redis_proxy open"
            ),
            ..Diagnostic::default()
        };
        notices.warnings.add(Harm::Failures, [warning]);
        return Ok(());
    }

    add_layer(root)?;
    notices.changes.push(Diagnostic::general(format!(
        "{RUNTIME} sets {KEY} to 0, so that the filter can still reach Redis while Envoy drains. The setting keeps the \
         connections of every redis_proxy open"
    )).about("redis-drain"));
    Ok(())
}

/// Returns a key's value in the last static layer that has one, since that layer wins.
pub fn static_value<'m>(manifest: &'m Manifest, key: &str) -> Option<&'m Node> {
    let mut layers = manifest.runtime_layers.iter().rev();

    layers.find_map(|layer| find_key(layer.get(STATIC_LAYER)?, key))
}

/// Whether no layer can change a key while Envoy runs.
pub fn is_static(manifest: &Manifest) -> bool {
    let mut layers = manifest.runtime_layers.iter();

    layers.all(|layer| layer.get(STATIC_LAYER).is_some())
}

/// Whether a static layer sets a limit of this cluster's circuit breakers.
pub fn sets_breakers(manifest: &Manifest, cluster: &str) -> bool {
    ["default", "high"].iter().any(|priority| {
        BREAKER_LIMITS.iter().any(|limit| {
            let key = format!("circuit_breakers.{cluster}.{priority}.max_{limit}");
            static_value(manifest, &key).is_some()
        })
    })
}

/// A layer may nest a key at any of its dots.
fn find_key<'m>(keys: &'m Node, key: &str) -> Option<&'m Node> {
    keys.members()
        .iter()
        .find_map(|(name, value)| match key.strip_prefix(name.as_str())? {
            "" => Some(value),
            rest => find_key(value, rest.strip_prefix('.')?),
        })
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

    let mut layer = require_editable(ours.list_mut(LAYERS).first(), Span::NONE)?.copy();
    rename_if_taken(&mut layer, runtime, "link");
    runtime.insert(LAYERS, 0, layer);
    Ok(())
}

/// Puts an admin layer last, where it overrides the others. Returns `false` if there is one
/// already.
pub fn add_admin_layer(root: &mut Part) -> Result<bool, EditError> {
    let Some(runtime) = root.get_mut(RUNTIME) else {
        root.set(
            RUNTIME,
            Part::parse(&format!("{LAYERS}:\n- {ADMIN_LAYER}\n"))?,
        );
        return Ok(true);
    };

    let layers = runtime.list_mut(LAYERS);
    if layers
        .iter()
        .any(|layer| layer.get("admin_layer").is_some())
    {
        return Ok(false);
    }

    let mut layer = Part::parse(ADMIN_LAYER)?.copy();
    rename_if_taken(&mut layer, runtime, "layer");
    runtime.push(LAYERS, layer);
    Ok(true)
}

/// Envoy refuses two layers of one name.
fn rename_if_taken(layer: &mut Part, runtime: &mut Part, suffix: &str) {
    let taken: Vec<String> = runtime
        .list_mut(LAYERS)
        .iter()
        .filter_map(|layer| name_of(layer))
        .collect();

    while let Some(name) = name_of(layer).filter(|name| taken.contains(name)) {
        layer.set("name", Part::from_text(&format!("{name}-{suffix}")));
    }
}

fn name_of(layer: &Part) -> Option<String> {
    layer.get("name")?.text()
}
