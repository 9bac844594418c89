//! Parses a complete request body as JSON, a form or multipart data.

mod error;
mod form;
mod json;
mod multipart;

pub use self::error::CanonicalizeError;
pub use self::form::decode_form;
pub use self::json::Canonical;
pub use crate::encoding::json_pointer::{MOST_POINTERS, Pointer, Selection};

use crate::http::headers::HeaderBlock;
use crate::http::parameters::split_parameters;

/// A body's declared format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// `application/json`, or anything that ends with `+json`.
    Json,
    /// `application/x-www-form-urlencoded`.
    Form,
    /// `multipart/form-data`, with its boundary.
    Multipart(Vec<u8>),
    /// A supported format that is compressed or not UTF-8.
    Encoded,
    Other,
}

/// The name of [`CanonicalizeError`] in version 0.2.
#[deprecated(since = "0.3.0", note = "use `CanonicalizeError`")]
pub type Unfit = CanonicalizeError;

impl Kind {
    /// Detects the format from `content-type` and `content-encoding`.
    #[must_use]
    pub fn of(headers: &HeaderBlock) -> Self {
        let is_encoded = headers.first("content-encoding").is_some_and(|encoding| encoding != b"identity");
        let (media_type, parameters) = split_parameters(headers.first("content-type").unwrap_or_default());
        let parameter =
            |name: &[u8]| parameters.iter().find(|(found, _)| found == name).map(|(_, value)| value);
        let is_utf8 = parameter(b"charset")
            .is_none_or(|charset| matches!(&*charset.to_ascii_lowercase(), b"utf-8" | b"utf8"));
        let kind = match (media_type.as_slice(), parameter(b"boundary")) {
            (b"application/x-www-form-urlencoded", _) => Self::Form,
            (b"multipart/form-data", Some(boundary)) => Self::Multipart(boundary.clone()),
            (json, _) if json == b"application/json" || json.ends_with(b"+json") => Self::Json,
            _ => return Self::Other,
        };
        if is_encoded || !is_utf8 { Self::Encoded } else { kind }
    }

    /// Returns a hash tag that keeps different formats distinct.
    #[must_use]
    pub const fn tag(&self) -> u8 {
        match self {
            Self::Json => 3,
            Self::Form => 4,
            Self::Multipart(_) => 5,
            Self::Encoded | Self::Other => 6,
        }
    }

    /// Reads a body of this kind. A form is an object that has a list of the values of each name.
    ///
    /// # Errors
    /// Returns the reason if the body can't be parsed.
    pub fn read(
        &self,
        body: &[u8],
        selection: &Selection,
        sought: &[Pointer],
    ) -> Result<Canonical, CanonicalizeError> {
        let fields = match self {
            Self::Encoded => return Err(CanonicalizeError::Encoding),
            Self::Json if body.starts_with("\u{feff}".as_bytes()) => return Err(CanonicalizeError::Encoding),
            Self::Json => return json::read(body, selection, sought),
            Self::Form => form::fields(body),
            Self::Multipart(boundary) => multipart::fields(body, boundary),
            Self::Other => return Err(CanonicalizeError::Kind),
        };
        let object = fields.ok_or(CanonicalizeError::Form)?.into_object();
        if *selection == Selection::All && sought.is_empty() {
            return Ok(Canonical::of(object));
        }
        json::read(&object, selection, sought)
    }
}
