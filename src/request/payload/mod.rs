//! Parses a complete request body as JSON, a form or multipart data.

mod form;
mod json;
mod multipart;

pub use self::form::decode_form;
pub use self::json::Canonical;
pub use crate::encoding::json_pointer::{MOST_POINTERS, Pointer, Selection};

use crate::http::headers::HeaderBlock;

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

/// Why a body can't be parsed as a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CanonicalizeError {
    /// Its headers name another format.
    Kind,
    /// It is compressed, names another character set, or begins with a byte order mark.
    Encoding,
    /// It is not UTF-8.
    NotUtf8,
    /// It doesn't match its content type.
    Syntax,
    /// It is a form that services read in different ways, or one with too many fields.
    Form,
    /// An object has two members of one name.
    RepeatedName,
    /// A string has an unpaired surrogate.
    LoneSurrogate,
    /// Containers are nested too deeply.
    TooDeep,
    /// There are too many members.
    TooMany,
    /// A number's exponent has too many digits.
    Exponent,
    /// No selected value is present.
    NothingSelected,
}

/// The name of [`CanonicalizeError`] in version 0.2.
#[deprecated(since = "0.3.0", note = "use `CanonicalizeError`")]
pub type Unfit = CanonicalizeError;

impl CanonicalizeError {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Kind => "its content-type is neither JSON nor a form",
            Self::Encoding => "it has a content-encoding, a byte order mark, or another charset than UTF-8",
            Self::NotUtf8 => "it is not UTF-8",
            Self::Syntax => "it does not match its content-type",
            Self::Form => "it is a form that is malformed, not UTF-8, or has more than 100,000 fields",
            Self::RepeatedName => "an object has two members of one name",
            Self::LoneSurrogate => "a string has half of a surrogate pair",
            Self::TooDeep => "it is nested more than 127 levels deep",
            Self::TooMany => "it has more than 100,000 members",
            Self::Exponent => "the exponent of a number has more than 18 digits",
            Self::NothingSelected => "it has none of the values that count",
        }
    }
}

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

type Parameter = (Vec<u8>, Vec<u8>);

/// Splits a header into value and parameters (RFC 9110 section 5.6.6). Lower-cases the value and names, and strips spaces and quotes.
fn split_parameters(line: &[u8]) -> (Vec<u8>, Vec<Parameter>) {
    let (mut parts, mut part) = (Vec::new(), (Vec::new(), Vec::new()));
    let (mut in_name, mut is_quoted, mut is_escaped) = (true, false, false);
    for byte in line.iter().chain(b";") {
        match byte {
            b'=' if in_name => in_name = false,
            b'"' if !is_escaped => is_quoted = !is_quoted,
            b'\\' if is_quoted && !is_escaped => is_escaped = true,
            b' ' | b'\t' | b'\r' if !is_quoted => {}
            b';' if !is_quoted => {
                parts.push(std::mem::take(&mut part));
                in_name = true;
            }
            _ => {
                is_escaped = false;
                if in_name { part.0.push(byte.to_ascii_lowercase()) } else { part.1.push(*byte) }
            }
        }
    }
    let (value, _) = if parts.is_empty() { part } else { parts.remove(0) };
    (value, parts)
}
