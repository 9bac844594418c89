//! The attributes that the native module can read, for the module and for `idempotency validate`.
//!
//! Envoy gives such a module headers, filter state, and a few attributes by number. Claims come as
//! JSON in a filter state, which keeps their types. Here they become what the Wasm module gets from
//! Envoy, so that both make the same store keys.

use serde_json::{Map, Value};

use crate::config::{Config, KeyPart, Rule, Scope};
use crate::encoding::protobuf::delimited_field;
use crate::request::scope::{JWT_AUTHN, attribute_path};

/// The filter state that has the claims.
pub const CLAIMS_STATE: &str = "idempotency.jwt_authn";
/// What Envoy's filter `set_filter_state` has to write there.
pub const CLAIMS_FORMAT: &str = "%DYNAMIC_METADATA(envoy.filters.http.jwt_authn)%";

const HINT: &str =
    "have Envoy's filter set_filter_state write it, as docs/reference/native.md shows";

/// A setting needs an attribute that only the Wasm module can read.
#[derive(Debug, thiserror::Error)]
pub enum AttributeError {
    #[error(
        "execute_if: the native module can't tell listeners apart: give each one a filter of its own"
    )]
    ExecuteIf,
    #[error("rule {rule}, {setting}: the native module can't read {path}: {HINT}")]
    Unreadable {
        rule: String,
        setting: &'static str,
        path: String,
    },
}

/// Checks that the native module can read all attributes, and logs how to supply claims.
pub fn check_attributes(config: &Config) -> Result<(), AttributeError> {
    if !config.execute_if.is_empty() {
        return Err(AttributeError::ExecuteIf);
    }

    for rule in &config.rules {
        let name = &rule.name;
        if let Some((setting, path)) = unreadable(rule) {
            return Err(AttributeError::Unreadable {
                rule: name.clone(),
                setting,
                path,
            });
        }
        if needs_claims(rule) {
            log::info!(
                "rule {name} refuses requests without the filter state {CLAIMS_STATE}: {HINT}"
            );
        }
    }
    Ok(())
}

/// Finds an attribute that the native module can't read; returns its setting and path.
#[must_use]
pub fn unreadable(rule: &Rule) -> Option<(&'static str, String)> {
    if let Some(path) = scope_paths(rule).find(|path| !is_readable(path) && !is_claim(path)) {
        return Some(("scope", path.join(".")));
    }

    // JWT claims are not allowed: without their filter state a request would seem to have no key,
    // and might run unprotected.
    for part in rule.key_from.iter().flat_map(|source| &source.0) {
        let KeyPart::Property(path) = part else {
            continue;
        };
        let path: Vec<_> = path.iter().map(String::as_str).collect();
        if !is_readable(&path) {
            return Some(("key.from", path.join(".")));
        }
    }

    None
}

/// Whether the rule needs [`CLAIMS_STATE`].
#[must_use]
pub fn needs_claims(rule: &Rule) -> bool {
    scope_paths(rule).any(|path| is_claim(&path))
}

/// Builds the attribute `metadata`, or a claim in it, as Envoy would serialize it. `claims` is the
/// value of the filter state `CLAIMS_STATE`.
#[must_use]
pub fn metadata_attribute(claims: &[u8], path: &[&str]) -> Option<Vec<u8>> {
    // Without a token Envoy writes a hyphen, which is not JSON.
    let claims: Value = serde_json::from_slice(claims).ok()?;

    match path {
        ["metadata"] => Some(map_entry(JWT_AUTHN, &protobuf_struct(claims.as_object()?))),
        ["metadata", "filter_metadata", JWT_AUTHN, below @ ..] => {
            let claim = below
                .iter()
                .try_fold(&claims, |value, name| value.get(name))?;
            serialize_claim(claim)
        }
        _ => None,
    }
}

/// Encodes a claim as Envoy gives it to a Wasm module.
fn serialize_claim(claim: &Value) -> Option<Vec<u8>> {
    match claim {
        Value::Null => None,
        Value::String(text) => Some(text.clone().into_bytes()),
        Value::Bool(is_true) => Some(vec![u8::from(*is_true)]),
        Value::Number(number) => Some(number.as_f64()?.to_le_bytes().to_vec()),
        // Encode it as empty, since a scope rejects this type anyway.
        Value::Array(_) | Value::Object(_) => Some(vec![0; 4]),
    }
}

fn scope_paths(rule: &Rule) -> impl Iterator<Item = Vec<&str>> {
    let parts = match &rule.scope {
        Scope::Shared => &[][..],
        Scope::Parts(parts) => parts,
    };
    parts.iter().map(attribute_path)
}

fn is_claim(path: &[&str]) -> bool {
    matches!(path, ["metadata", "filter_metadata", JWT_AUTHN, _, ..])
}

/// Whether the native module can read this attribute. The empty path is that of a scope part which
/// is no attribute.
fn is_readable(path: &[&str]) -> bool {
    matches!(
        path,
        [] | ["filter_state", _]
            | ["request", "headers", _]
            | [
                "request",
                "path" | "url_path" | "host" | "scheme" | "method" | "query"
            ]
            | [
                "connection",
                "subject_peer_certificate"
                    | "uri_san_peer_certificate"
                    | "sha256_peer_certificate_digest"
            ]
    )
}

/// Encodes a `google.protobuf.Struct`, without lists and nulls. `serde_json` bounds the depth.
fn protobuf_struct(members: &Map<String, Value>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (name, value) in members {
        if let Some(value) = protobuf_value(value) {
            bytes.extend(map_entry(name, &value));
        }
    }
    bytes
}

/// Encodes a `google.protobuf.Value`. Returns `None` for a list or null.
fn protobuf_value(value: &Value) -> Option<Vec<u8>> {
    const NUMBER_TAG: u8 = 0x11;
    const BOOL_TAG: u8 = 0x20;

    match value {
        Value::Number(number) => {
            Some([&[NUMBER_TAG][..], &number.as_f64()?.to_le_bytes()].concat())
        }
        Value::String(text) => Some(delimited_field(3, text.as_bytes())),
        Value::Bool(is_true) => Some(vec![BOOL_TAG, u8::from(*is_true)]),
        Value::Object(members) => Some(delimited_field(5, protobuf_struct(members))),
        Value::Null | Value::Array(_) => None,
    }
}

/// Encodes an entry of the map in field 1.
fn map_entry(name: &str, value: &[u8]) -> Vec<u8> {
    delimited_field(
        1,
        [delimited_field(1, name), delimited_field(2, value)].concat(),
    )
}
