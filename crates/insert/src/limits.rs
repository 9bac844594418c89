//! Raises the buffers and the idle timeout of a listener, where they are too low for the rules.

use envoy_config::snippet::{idle_timeout, longest_silence};
use envoy_config::{buffer_limit, largest_body};
use idempotency::config::Config;
use idempotency_lint::envoy::{ConnectionManager, Field};
use idempotency_manifest::edit::Part;

use crate::diagnostic::{Diagnostic, Error, found};

pub fn raise(
    manager: ConnectionManager<'_>,
    config: &Config,
    root: &mut Part,
    changes: &mut Vec<Diagnostic>,
) -> Result<(), Error> {
    let mut set = |path: &str, (name, span), value: String, why: &str| -> Result<(), Error> {
        let owner = found(root.find_mut(path), span)?;
        let next = if owner.get("filter_chains").is_some() {
            "filter_chains"
        } else {
            "http_filters"
        };
        owner.set_before(next, name, Part::parse(&value)?);
        changes.push(Diagnostic::at(
            span.line,
            format!("{name} is {value}, {why}"),
        ));
        Ok(())
    };
    let buffer = manager
        .listener()
        .map(|listener| (listener.path().to_owned(), listener.buffer_limit()));
    let window = manager
        .stream_window()
        .present()
        .map(|it| (format!("{}.http2_protocol_options", manager.path()), it));
    for (path, Field { name, value, span }) in buffer.into_iter().chain(window) {
        if value <= largest_body(config) {
            let why = format!("not {value}, since the filter holds a whole request body");
            set(&path, (name, span), buffer_limit(config).to_string(), &why)?;
        }
    }
    let Field { name, value, span } = manager.stream_idle_seconds();
    if value > 0.0 && value <= longest_silence(config).as_secs_f64() {
        let why = format!("not {value}s, since a client waits in silence for its response");
        set(
            manager.path(),
            (name, span),
            idle_timeout(config).to_string(),
            &why,
        )?;
    }
    Ok(())
}
