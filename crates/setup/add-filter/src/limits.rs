//! Raises the buffers and the idle timeout of a listener, where they are too low for the rules.

use envoy_model::envoy::{ConnectionManager, Field};
use envoy_templates::snippet::{idle_timeout, longest_silence};
use envoy_templates::{buffer_limit, largest_body};
use envoy_yaml::edit::Part;
use idempotency::config::Config;

use crate::diagnostic::{Diagnostic, Error, require_editable};

/// Raises the listener's buffer, the HTTP/2 stream window and the idle timeout where they are too
/// low, and records each change.
pub fn raise(
    manager: ConnectionManager<'_>,
    config: &Config,
    root: &mut Part,
    changes: &mut Vec<Diagnostic>,
) -> Result<(), Error> {
    if let Some(listener) = manager.listener() {
        let buffer = listener.buffer_limit();
        changes.extend(raise_buffer(root, listener.path(), &buffer, config)?);
    }

    if let Some(window) = manager.stream_window().present() {
        let path = format!("{}.http2_protocol_options", manager.path());
        changes.extend(raise_buffer(root, &path, &window, config)?);
    }

    changes.extend(raise_idle_timeout(root, manager, config)?);
    Ok(())
}

/// Raises a buffer of the part at `path`, unless it can hold the largest request body.
fn raise_buffer(
    root: &mut Part,
    path: &str,
    buffer: &Field<u64>,
    config: &Config,
) -> Result<Option<Diagnostic>, Error> {
    if buffer.value > largest_body(config) {
        return Ok(None);
    }

    let limit = buffer_limit(config).to_string();
    let reason = format!(
        "from {}, because the filter buffers the whole request body",
        buffer.value
    );
    set_and_describe(root, path, buffer, &limit, &reason).map(Some)
}

/// Raises the idle timeout, if it is on and can end a request that is still running.
fn raise_idle_timeout(
    root: &mut Part,
    manager: ConnectionManager<'_>,
    config: &Config,
) -> Result<Option<Diagnostic>, Error> {
    let idle = manager.stream_idle_seconds();
    let is_too_short = idle.value > 0.0 && idle.value <= longest_silence(config).as_secs_f64();
    if !is_too_short {
        return Ok(None);
    }

    let timeout = idle_timeout(config).to_string();
    let reason = format!(
        "from {}s, because the stream is idle while a client waits for its response",
        idle.value
    );
    set_and_describe(root, manager.path(), &idle, &timeout, &reason).map(Some)
}

/// Sets a field of the part at `path`, and describes the change. A new field goes above the part's
/// filters.
fn set_and_describe<T>(
    root: &mut Part,
    path: &str,
    field: &Field<T>,
    value: &str,
    reason: &str,
) -> Result<Diagnostic, Error> {
    let parent = require_editable(root.find_mut(path), field.span)?;
    let next_field = if parent.get("filter_chains").is_some() {
        "filter_chains"
    } else {
        "http_filters"
    };
    parent.set_before(next_field, field.name, Part::parse(value)?);

    let message = format!("{} is raised to {value} {reason}", field.name);
    Ok(Diagnostic::at(field.span.line, message).about(format!("{} {value}", field.name)))
}
