//! The framing of a gRPC call's body: a flag, a length and a message, exactly once.

/// The length of the flag and the length in front of each message.
pub const PREFIX_BYTES: usize = 5;

/// Why a request is no unary gRPC call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.as_str())]
pub enum CallError {
    SecondMessage,
    StaysOpen,
    NoMessage,
    Web,
    /// The body ends within its message.
    Cut,
    /// The flag for compression is neither 0 nor 1.
    Flag,
}

impl CallError {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::SecondMessage => {
                "Only unary calls are protected, and this one has a second message"
            }
            Self::StaysOpen => {
                "Only unary calls are protected, and this one stayed open after its message"
            }
            Self::NoMessage => "Only unary calls are protected, and this one has no message",
            Self::Web => "gRPC-Web is protected only behind Envoy's grpc_web filter",
            Self::Cut => "The gRPC message is shorter than its announced length",
            Self::Flag => "The body does not begin with a gRPC message",
        }
    }

    /// Whether the request is no gRPC at all, rather than a kind of call that can't be protected.
    #[must_use]
    pub const fn is_malformed(self) -> bool {
        matches!(self, Self::Cut | Self::Flag)
    }
}

/// What a call says of its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prefix {
    is_compressed: bool,
    /// The length of the prefix and the message together.
    pub body_bytes: u64,
}

impl Prefix {
    /// Reads the start of a body. Returns `None` if that is too short.
    ///
    /// # Errors
    /// Fails if the flag is unknown.
    pub fn parse(start: &[u8]) -> Result<Option<Self>, CallError> {
        let Some([flag, length @ ..]) = start.first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        if *flag > 1 {
            return Err(CallError::Flag);
        }

        let body_bytes = u64::from(u32::from_be_bytes(*length)) + PREFIX_BYTES as u64;
        Ok(Some(Self {
            is_compressed: *flag == 1,
            body_bytes,
        }))
    }

    /// Whether a body of this size so far has the whole message.
    ///
    /// # Errors
    /// Fails if the body goes on after it.
    pub const fn is_whole_at(self, size: u64) -> Result<bool, CallError> {
        if size > self.body_bytes {
            Err(CallError::SecondMessage)
        } else {
            Ok(size == self.body_bytes)
        }
    }
}

/// A message as it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    pub is_compressed: bool,
    pub bytes: &'a [u8],
}

/// Returns the one message of a call's whole body.
///
/// # Errors
/// Fails if the body is anything else.
pub fn unary_message(body: &[u8]) -> Result<Message<'_>, CallError> {
    if body.is_empty() {
        return Err(CallError::NoMessage);
    }
    let prefix = Prefix::parse(body)?.ok_or(CallError::Cut)?;
    if !prefix.is_whole_at(body.len() as u64)? {
        return Err(CallError::Cut);
    }

    Ok(Message {
        is_compressed: prefix.is_compressed,
        bytes: body.get(PREFIX_BYTES..).unwrap_or_default(),
    })
}
