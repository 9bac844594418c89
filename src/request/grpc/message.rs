//! Opens a gRPC call's message for its key and its fingerprint. To open it is to remove its
//! framing and to inflate it.

use std::borrow::Cow;

use super::compression::Compression;
use super::frame::unary_message;
use super::maps::sort_maps;
use super::wire::{Fields, Malformed, Value};
use crate::config::Rule;
use crate::http::headers::HeaderBlock;
use crate::http::parameters::split_parameters;
use crate::request::payload::{CanonicalizeError, Found};

/// The placeholder for a field that holds another type than a string. It is unambiguous, because an
/// empty string is reported as absent.
pub(crate) const NO_STRING: &[u8] = b"";

/// What a call's headers say of its message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MessageFormat {
    compression: Option<Compression>,
    /// The content-type names no other codec.
    is_protobuf: bool,
}

/// A message without its framing and compression.
pub(crate) struct OpenMessage<'a> {
    bytes: Cow<'a, [u8]>,
    is_protobuf: bool,
}

impl MessageFormat {
    pub fn from_headers(headers: &HeaderBlock) -> Self {
        let content_type = headers.first("content-type").unwrap_or_default();
        // Clients rarely send anything that needs to be parsed.
        let is_protobuf =
            is_protobuf_type(content_type) || is_protobuf_type(&split_parameters(content_type).0);

        Self {
            compression: Compression::from_headers(headers),
            is_protobuf,
        }
    }

    /// Takes the message out of a call's whole body, and inflates it if it is compressed.
    /// `inflated` is set to the number of bytes that were inflated, also on failure.
    pub fn open<'a>(
        self,
        body: &'a [u8],
        rule: &Rule,
        inflated: &mut usize,
    ) -> Result<OpenMessage<'a>, CanonicalizeError> {
        let message = unary_message(body).map_err(|_| CanonicalizeError::Protobuf)?;
        let bytes = if message.is_compressed {
            let compression = self.compression.ok_or(CanonicalizeError::Compression)?;
            Cow::Owned(compression.inflate(message.bytes, rule.max_request_body_bytes, inflated)?)
        } else {
            Cow::Borrowed(message.bytes)
        };

        Ok(OpenMessage {
            bytes,
            is_protobuf: self.is_protobuf,
        })
    }
}

impl OpenMessage<'_> {
    /// Returns the string in each of these top-level fields, or `NO_STRING` for another type. An
    /// empty string is absent, as in proto3.
    ///
    /// The message is read as protobuf even if the content-type names another codec, since many
    /// services ignore that name.
    pub fn strings(&self, numbers: &[u32]) -> Found {
        let mut values: Vec<Option<Value>> = vec![None; numbers.len()];
        for field in Fields::new(&self.bytes) {
            let field = field.map_err(|Malformed| CanonicalizeError::Protobuf)?;
            for (number, slot) in numbers.iter().zip(&mut values) {
                if *number != field.number {
                    continue;
                }

                // Parsers skip a field of another type, and read the string beside it.
                if let Some(earlier) = slot
                    && (is_string(earlier) || is_string(&field.value))
                {
                    return Err(CanonicalizeError::RepeatedField);
                }
                *slot = Some(field.value.clone());
            }
        }

        Ok(values
            .into_iter()
            .map(|value| self.string(value?))
            .collect())
    }

    /// Copies a field's string. Returns `None` for an empty one, and [`NO_STRING`] for another
    /// type.
    fn string(&self, value: Value) -> Option<Vec<u8>> {
        match value {
            Value::Delimited(span) => {
                let text = self.bytes.get(span)?;
                (!text.is_empty()).then(|| text.to_vec())
            }
            Value::Number(_) | Value::Group => Some(NO_STRING.to_vec()),
        }
    }

    /// Returns the message with its maps sorted, and the reason if it had to stay as it is.
    pub fn into_canonical(self) -> (Vec<u8>, Option<CanonicalizeError>) {
        let mut bytes = self.bytes.into_owned();
        let is_sorted = self.is_protobuf && sort_maps(&mut bytes).is_ok();
        (bytes, (!is_sorted).then_some(CanonicalizeError::Protobuf))
    }
}

fn is_protobuf_type(media_type: &[u8]) -> bool {
    matches!(media_type, b"application/grpc" | b"application/grpc+proto")
}

const fn is_string(value: &Value) -> bool {
    matches!(value, Value::Delimited(_))
}
