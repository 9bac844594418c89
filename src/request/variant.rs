//! The request headers that change what a request means, such as the account that it is for.
//!
//! They are not in the fingerprint, where they would keep older records from matching their retries.
//! A digest of them is stored with the response instead.

use sha2::{Digest as _, Sha256};

use crate::encoding::framing::{frame_length, update_framed};
use crate::http::headers::{HeaderBlock, trim_ows};

/// The stored header with the digest. No release sends a header with this prefix in a replay.
pub const VARIANT_HEADER: &[u8] = b"x-idempotency-execution-as";

/// Stored digests depend on these names and their order.
const COMPARED_HEADERS: [&str; 9] = [
    "stripe-account",
    "stripe-context",
    PRECOGNITION,
    "sudo",
    "soapaction",
    "x-amz-target",
    "x-http-method-override",
    "x-http-method",
    "x-method-override",
];
/// With `true`, Laravel only validates the request, and says so in the same header.
const PRECOGNITION: &str = "precognition";

const DIGEST_BYTES: usize = 16;

/// What those headers say in one request. The default is that of a request without any.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Variant {
    /// In hexadecimal digits.
    digest: Option<[u8; 2 * DIGEST_BYTES]>,
    asks_for_precognition: bool,
}

impl Variant {
    #[must_use]
    pub fn of_request(headers: &HeaderBlock) -> Self {
        let present = headers.found(&COMPARED_HEADERS);
        if present.is_empty() {
            return Self::default();
        }

        let mut hasher = Sha256::new();
        for name in present {
            update_framed(&mut hasher, name.as_bytes());
            hasher.update(frame_length(headers.lines(name).count()));
            for line in headers.lines(name) {
                update_framed(&mut hasher, trim_ows(line).1);
            }
        }

        let hash = hasher.finalize();
        let mut digest = [0; 2 * DIGEST_BYTES];
        let _ = hex::encode_to_slice(hash.get(..DIGEST_BYTES).unwrap_or_default(), &mut digest);
        Self {
            digest: Some(digest),
            asks_for_precognition: has_precognition(headers),
        }
    }

    /// It is empty if the request has none of the headers.
    #[must_use]
    pub fn digest(&self) -> &[u8] {
        self.digest.as_ref().map_or([].as_slice(), |digest| digest)
    }

    /// Returns the line to store with a response.
    #[must_use]
    pub fn stored_line(&self) -> (&'static [u8], &[u8]) {
        (VARIANT_HEADER, self.digest())
    }

    /// Whether a stored response with these headers answers this request. One without a digest
    /// answers any.
    #[must_use]
    pub fn matches(&self, stored: &[(&[u8], &[u8])]) -> bool {
        let line = stored.iter().rfind(|(name, _)| *name == VARIANT_HEADER);
        line.is_none_or(|line| *line == self.stored_line())
    }

    /// Whether the service has only validated the request, so that no handler has run.
    #[must_use]
    pub fn is_only_validated(&self, response: &HeaderBlock) -> bool {
        self.asks_for_precognition && has_precognition(response)
    }
}

fn has_precognition(headers: &HeaderBlock) -> bool {
    let lines = headers.lines(PRECOGNITION);
    lines.map(|line| trim_ows(line).1).eq([b"true"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_is_frozen() {
        let headers = HeaderBlock::from_pairs([
            ("Sudo", "bob"),
            ("accept", "*/*"),
            ("stripe-account", " acct_1"),
        ]);
        let variant = Variant::of_request(&headers);
        assert_eq!(
            str::from_utf8(variant.stored_line().1),
            Ok("4812b18219e1bf66e2e927706adcf3d0")
        );
    }
}
