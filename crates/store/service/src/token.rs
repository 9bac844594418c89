//! Checks the bearer token of a stream.

use ring::digest::{Digest, SHA256, digest};
use subtle::{Choice, ConstantTimeEq as _};

/// A token. Only its digest is kept, so a comparison doesn't even show its length.
pub struct Token(Digest);

impl Token {
    /// Returns `None` for a text that the filter can't send: an empty one, or one with other than
    /// visible ASCII characters.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        (!text.is_empty() && text.iter().all(u8::is_ascii_graphic))
            .then(|| Self(digest(&SHA256, text)))
    }
}

/// Whether the value of `authorization` has one of the tokens.
pub fn is_among(authorization: &[u8], tokens: &[Token]) -> bool {
    let Some(given) = authorization
        .strip_prefix(b"Bearer ")
        .and_then(Token::parse)
    else {
        return false;
    };

    // Every token is compared, so the time doesn't tell which one has matched.
    let mut found = Choice::from(0);
    for token in tokens {
        found |= token.0.as_ref().ct_eq(given.0.as_ref());
    }
    found.into()
}
