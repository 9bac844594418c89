//! Why a body has no canonical form.

/// Why a body can't be parsed as a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CanonicalizeError {
    /// The request's headers name another format.
    BodyFormat,
    /// The body is compressed, names another character set, or begins with a byte order mark.
    Encoding,
    /// The body is not UTF-8.
    NotUtf8,
    /// The body doesn't match its content type.
    Syntax,
    /// The body is a form that services read in different ways, or one with too many fields.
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
    /// A gRPC message is not protobuf.
    Protobuf,
    /// A gRPC message is compressed with an unknown algorithm, or is damaged.
    Compression,
    /// A gRPC message inflates to more than `max_request_body_bytes`.
    InflatedTooLarge,
    /// Inflating a gRPC message takes work out of proportion to its size.
    CostlyCompression,
    /// A protobuf field of the key occurs twice.
    RepeatedField,
    /// A protobuf field of the key is not a string.
    FieldType,
}

impl CanonicalizeError {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::BodyFormat => "its content-type is neither JSON nor a form",
            Self::Encoding => {
                "it has a content-encoding, a byte order mark, or another charset than UTF-8"
            }
            Self::NotUtf8 => "it is not UTF-8",
            Self::Syntax => "it does not match its content-type",
            Self::Form => {
                "it is a form that is malformed, not UTF-8, or has more than 100,000 fields"
            }
            Self::RepeatedName => "an object has two members of one name",
            Self::LoneSurrogate => "a string has half of a surrogate pair",
            Self::TooDeep => "it is nested more than 127 levels deep",
            Self::TooMany => "it has more than 100,000 members",
            Self::Exponent => "the exponent of a number has more than 18 digits",
            Self::NothingSelected => "it has none of the values that count",
            Self::Protobuf => "its message is not protobuf",
            Self::Compression => {
                "its message is compressed, and is not one whole gzip or deflate stream"
            }
            Self::InflatedTooLarge => "its message inflates to more than max_request_body_bytes",
            Self::CostlyCompression => {
                "its message inflates more than 100-fold, or has too many deflate blocks"
            }
            Self::RepeatedField => "the key's field occurs more than once",
            Self::FieldType => "the key's field is not a string",
        }
    }
}
