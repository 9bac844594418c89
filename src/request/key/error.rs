//! Why a key is refused.

/// Which rule a key header broke. Indexes count bytes of the field line's value from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The header occurs more than once.
    #[error("the header occurs more than once")]
    SeveralLines,
    /// A comma outside quotes: a list, or lines that a proxy joined (RFC 9110 section 5.3).
    #[error("a list of keys: comma outside quotes at byte {index}")]
    List {
        /// The comma's offset.
        index: usize,
    },
    /// No value, or the empty String.
    #[error("the key is empty")]
    Empty,
    /// Strict syntax requires a quoted String.
    #[error("not a quoted string (RFC 9651 section 3.3.3) at byte {index}")]
    NotAString {
        /// The value's offset.
        index: usize,
    },
    /// The value begins like another structured type: a Boolean or a Byte Sequence (RFC 9651
    /// sections 3.3.5, 3.3.6).
    #[error("begins like another structured field type at byte {index}")]
    OtherType {
        /// The value's offset.
        index: usize,
    },
    /// A character that a bare token can't have: `"`, `;`, `\`, `(` or `)`.
    #[error("a character that an unquoted key can't have at byte {index}")]
    ForbiddenCharacter { index: usize },
    /// A space within the key.
    #[error("a space within the key at byte {index}")]
    Space { index: usize },
    /// A control character within the key.
    #[error("a control character at byte {index}")]
    ControlCharacter { index: usize },
    /// A byte beyond ASCII within the key.
    #[error("a non-ASCII byte at byte {index}")]
    NonAscii { index: usize },
    /// A backslash before something other than `"` or `\` (RFC 9651 section 4.2.5).
    #[error("an invalid escape at byte {index}")]
    InvalidEscape {
        /// The backslash's offset.
        index: usize,
    },
    /// A String without its closing quote.
    #[error("the quote at byte {index} is never closed")]
    Unterminated {
        /// The opening quote's offset.
        index: usize,
    },
    /// Parameters that RFC 9651 section 4.2.3.2 can't parse.
    #[error("an invalid parameter at byte {index}")]
    InvalidParameter {
        /// The error's offset.
        index: usize,
    },
    /// Something other than parameters after the String.
    #[error("something other than parameters after the key at byte {index}")]
    TrailingCharacters {
        /// The first extra byte's offset.
        index: usize,
    },
    /// The decoded value is over `max_length`.
    #[error("the key is longer than {max_length} bytes")]
    TooLong { max_length: usize },
    /// The rule requires a UUID, and the key isn't one.
    #[error("the key is not a UUID of 36 characters")]
    NotAUuid,
    /// The rule requires a UUID of version 7, and the key is another UUID.
    #[error("the key is not a UUID of version 7")]
    NotAUuid7,
    /// The time in a UUID of version 7 is too far ahead of the proxy's clock.
    #[error("the time in the key is more than 5 minutes ahead of the server's clock")]
    FromTheFuture,
    /// The value at the key's place is neither a string nor an integer.
    #[error("the key is neither a string nor an integer")]
    NotAText,
    /// The request has different keys in different places.
    #[error("there are different keys in different places")]
    SeveralKeys,
    /// The key may be in a body that the filter can't read.
    #[error("the body can't be read: {why}")]
    UnreadableBody { why: &'static str },
}

impl KeyError {
    /// A name for metrics and logs.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            KeyError::SeveralLines => "several_lines",
            KeyError::List { .. } => "list",
            KeyError::Empty => "empty",
            KeyError::NotAString { .. } => "not_a_string",
            KeyError::OtherType { .. } => "other_type",
            KeyError::ForbiddenCharacter { .. } => "forbidden_character",
            KeyError::Space { .. } => "space",
            KeyError::ControlCharacter { .. } => "control_character",
            KeyError::NonAscii { .. } => "non_ascii",
            KeyError::InvalidEscape { .. } => "invalid_escape",
            KeyError::Unterminated { .. } => "unterminated",
            KeyError::InvalidParameter { .. } => "invalid_parameter",
            KeyError::TrailingCharacters { .. } => "trailing_characters",
            KeyError::TooLong { .. } => "too_long",
            KeyError::NotAUuid => "not_a_uuid",
            KeyError::NotAUuid7 => "not_a_uuid7",
            KeyError::FromTheFuture => "from_the_future",
            KeyError::NotAText => "not_a_text",
            KeyError::SeveralKeys => "several_keys",
            KeyError::UnreadableBody { .. } => "unreadable_body",
        }
    }
}
