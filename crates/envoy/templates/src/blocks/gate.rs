//! A gate is a composite filter that creates one of our filters only for the requests that need it.
//!
//! The module itself never gets one: a route's own matcher could replace the gate's action, and
//! with it the module. Nor does `idempotency-grpc`, which would lose the message of a replay.

use std::fmt::Display;

use askama::Template;

use super::skipping::SkipList;

/// An item of `http_filters`, without its dash. It keeps the name of the filter in it.
#[derive(Template)]
#[template(path = "blocks/gate/filter.yaml", escape = "none")]
pub struct Gate {
    /// The filter's name and comments.
    head: String,
    typed_config: String,
    passes: Passes,
}

/// The requests for which a gate creates its filter.
pub enum Passes {
    AllBut(SkipList),
    /// Those that the module has forwarded, and that must not be sent twice.
    Claimed,
}

impl Gate {
    /// The filter states that mark a claimed request, each with a regex for its value. The second
    /// is the module's log line. `validate` recognises a gate only if it has both.
    pub const CLAIM_STATES: [(&str, &str); 2] = [
        ("wasm.idempotency.claimed", "true"),
        ("wasm.idempotency", "(executing|unprotected).*"),
    ];

    /// Wraps a filter whose last field is `typed_config`.
    pub fn new(filter: impl Display, passes: Passes) -> Self {
        let text = filter.to_string();
        let (head, settings) = text.split_once("\ntyped_config:").unwrap_or_default();

        Self {
            head: head.to_owned(),
            typed_config: format!("typed_config:{settings}"),
            passes,
        }
    }
}
