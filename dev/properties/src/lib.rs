//! Properties that must hold for all inputs. Each function takes bytes and panics on a violation.
//!
//! The fuzz targets search for violations, and `tests/corpus.rs` replays the corpus in the ordinary
//! tests. Reference implementations are libraries, or simple code written independently of the
//! product.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a violation panics"
)]

mod config;
mod control;
mod grpc;
mod headers;
mod isolation;
mod key;
mod key_sources;
mod outcome;
mod payload;
mod redis;
mod request;
mod stored;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use idempotency::config::Config;

pub use config::{config, config_struct, encode as encode_struct, path_match};
pub use control::control_header;
pub use grpc::grpc_message;
pub use headers::{header_map, response_head};
pub use isolation::isolation;
pub use key::{key_header, problem_detail};
pub use key_sources::key_sources;
pub use outcome::outcome;
pub use payload::{form, payload};
pub use redis::{redis_reply, resp};
pub use request::{fingerprint, query, scope};
pub use stored::{embedded_record, outbox_spill, record_codec};

/// A property, by the name of its target and its corpus.
pub type Target = (&'static str, fn(&[u8]));

pub const TARGETS: [Target; 22] = [
    ("config", config),
    ("config_struct", config_struct),
    ("control_header", control_header),
    ("embedded_record", embedded_record),
    ("fingerprint", fingerprint),
    ("form", form),
    ("grpc_message", grpc_message),
    ("header_map", header_map),
    ("isolation", isolation),
    ("key_header", key_header),
    ("key_sources", key_sources),
    ("outbox_spill", outbox_spill),
    ("outcome", outcome),
    ("path_match", path_match),
    ("payload", payload),
    ("problem_detail", problem_detail),
    ("query", query),
    ("record_codec", record_codec),
    ("redis_reply", redis_reply),
    ("resp", resp),
    ("response_head", response_head),
    ("scope", scope),
];

/// Splits into `N` lines. The last holds the remaining input.
fn lines<const N: usize>(data: &[u8]) -> [&[u8]; N] {
    let mut lines = data.splitn(N, |byte| *byte == b'\n');
    std::array::from_fn(|_| lines.next().unwrap_or_default())
}

/// Both sides of the first `separator`.
fn split_once<'a>(data: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let at = data
        .windows(separator.len())
        .position(|window| window == separator)?;
    Some((&data[..at], &data[at + separator.len()..]))
}

/// A configuration whose only rule has these settings beside its name. Each is loaded once.
fn plugin(rule: &'static str) -> Rc<Config> {
    thread_local! { static LOADED: RefCell<BTreeMap<&'static str, Rc<Config>>> = RefCell::default(); }
    LOADED.with_borrow_mut(|loaded| {
        let load = || {
            let json = format!(
                r#"{{"store": {{"shared_data": {{}}}}, "rules": [{{"name": "r", {rule}}}]}}"#
            );
            let config = idempotency::config::load(json.as_bytes());
            Rc::new(config.unwrap_or_else(|errors| panic!("{errors}")))
        };
        Rc::clone(loaded.entry(rule).or_insert_with(load))
    })
}
