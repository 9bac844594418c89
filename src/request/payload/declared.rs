//! What a request's headers say of its body.

use crate::http::headers::HeaderBlock;
use crate::http::parameters::split_parameters;

/// A body's declared format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BodyFormat {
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

/// The meaning of `content-type` and `content-encoding`.
#[derive(Debug, Clone)]
pub(crate) struct Declared {
    /// The format under its encodings.
    pub(super) format: BodyFormat,
    pub(super) encoding: Encoding,
    /// The media type is one for several JSON texts, such as `application/x-ndjson`.
    pub(super) is_sequence: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    Utf8,
    /// A charset in which the bytes of ASCII mean nothing else.
    ExtendedAscii,
    /// A content coding, or any other charset.
    Opaque,
}

impl Declared {
    /// Reads the body's format and encoding from `content-type` and `content-encoding`.
    pub fn from_headers(headers: &HeaderBlock) -> Self {
        let is_encoded = headers
            .first("content-encoding")
            .is_some_and(|encoding| encoding != b"identity");
        let (media_type, parameters) =
            split_parameters(headers.first("content-type").unwrap_or_default());
        let parameter = |name: &[u8]| {
            parameters
                .iter()
                .find(|(found, _)| found == name)
                .map(|(_, value)| value)
        };

        let format = match media_type.as_slice() {
            b"application/x-www-form-urlencoded" => BodyFormat::Form,
            b"multipart/form-data" => match parameter(b"boundary") {
                Some(boundary) => BodyFormat::Multipart(boundary.clone()),
                None => BodyFormat::Other,
            },
            b"application/json" => BodyFormat::Json,
            other if other.ends_with(b"+json") => BodyFormat::Json,
            _ => BodyFormat::Other,
        };
        let encoding = if is_encoded {
            Encoding::Opaque
        } else {
            parameter(b"charset").map_or(Encoding::Utf8, |name| Encoding::from_charset(name))
        };
        let is_sequence = ["ndjson", "jsonl", "jsonlines", "json-seq"]
            .iter()
            .any(|suffix| media_type.ends_with(suffix.as_bytes()));

        Self {
            format,
            encoding,
            is_sequence,
        }
    }

    /// Returns the format in which the body is compared.
    pub fn kind(&self) -> BodyFormat {
        if self.encoding == Encoding::Utf8 || self.format == BodyFormat::Other {
            self.format.clone()
        } else {
            BodyFormat::Encoded
        }
    }
}

impl Encoding {
    fn from_charset(name: &[u8]) -> Self {
        let name = name.to_ascii_lowercase();
        let families = [
            "us-ascii",
            "ascii",
            "iso-8859-",
            "latin",
            "windows-125",
            "cp125",
        ];

        if matches!(&*name, b"utf-8" | b"utf8") {
            Self::Utf8
        } else if families
            .iter()
            .any(|family| name.starts_with(family.as_bytes()))
        {
            Self::ExtendedAscii
        } else {
            Self::Opaque
        }
    }
}
