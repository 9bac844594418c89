//! Parses a complete request body as JSON, a form or multipart data.

mod declared;
mod error;
mod form;
mod json;
mod multipart;
mod search;

pub use self::declared::BodyFormat;
pub(crate) use self::declared::Declared;
pub use self::error::CanonicalizeError;
pub use self::form::decode_form;
pub use self::json::Canonical;
pub(crate) use self::search::{may_be_misread, search};
pub use crate::encoding::json_pointer::{MAX_POINTERS, Pointer, Selection};

use crate::http::headers::HeaderBlock;

/// A body's values at a rule's `key_pointers` (for a gRPC call: in its protobuf fields), or why it
/// can't be read.
pub type Found = Result<Vec<Option<Vec<u8>>>, CanonicalizeError>;

impl BodyFormat {
    /// Detects the format from `content-type` and `content-encoding`.
    #[must_use]
    pub fn from_headers(headers: &HeaderBlock) -> Self {
        Declared::from_headers(headers).kind()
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
            Self::Json if body.starts_with("\u{feff}".as_bytes()) => {
                return Err(CanonicalizeError::Encoding);
            }
            Self::Json => return json::read(body, selection, sought),
            Self::Form => form::fields(body),
            Self::Multipart(boundary) => multipart::fields(body, boundary),
            Self::Other => return Err(CanonicalizeError::BodyFormat),
        };

        let object = fields.ok_or(CanonicalizeError::Form)?.into_object();
        if *selection == Selection::All && sought.is_empty() {
            return Ok(Canonical::from_text(object));
        }
        json::read(&object, selection, sought)
    }
}
