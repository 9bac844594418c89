//! The secret that the service shares, and the signature of Standard Webhooks.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use crate::start_error::StartError;

/// The environment variable that has the secret.
pub const SECRET: &str = "IDEMPOTENCY_SETTLE_SECRET";

const PREFIX: &str = "whsec_";
/// The least that the specification allows.
const MIN_BYTES: usize = 24;

#[derive(Clone)]
pub struct Secret(Hmac<Sha256>);

impl Secret {
    pub fn from_environment() -> Result<Self, StartError> {
        let text = std::env::var_os(SECRET).unwrap_or_default();
        Self::parse(&text.to_string_lossy()).map_err(|why| {
            StartError::Secret(format!(
                "{SECRET} {why}. It signs the status queries, and the service needs the same one. To make one: \
                 echo \"{PREFIX}$(openssl rand -base64 32)\""
            ))
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.is_empty() {
            return Err("is not set".to_owned());
        }

        let decode = |base64: &str| STANDARD_NO_PAD.decode(base64.trim_end_matches('=')).ok();
        let key = text
            .strip_prefix(PREFIX)
            .and_then(decode)
            .ok_or_else(|| format!("is not {PREFIX} and base64"))?;

        match Hmac::new_from_slice(&key) {
            Ok(signer) if key.len() >= MIN_BYTES => Ok(Self(signer)),
            _ => Err(format!(
                "is too short: it needs at least {MIN_BYTES} random bytes"
            )),
        }
    }

    /// The value of `webhook-signature`.
    pub(crate) fn sign(&self, id: &str, unix_seconds: u64, body: &str) -> String {
        let signed = self
            .0
            .clone()
            .chain_update(format!("{id}.{unix_seconds}."))
            .chain_update(body);
        format!("v1,{}", STANDARD.encode(signed.finalize().into_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_is_that_of_the_test_vector_of_standard_webhooks() {
        let secret = Secret::parse("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\n").unwrap();
        assert_eq!(
            secret.sign(
                "msg_p5jXN8AQM9LWM0D4loKWxJek",
                1_614_265_330,
                r#"{"test": 2432232314}"#
            ),
            "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
        );
    }

    #[test]
    fn a_secret_needs_its_prefix_and_24_bytes() {
        let of = |bytes: usize| format!("whsec_{}", STANDARD.encode(vec![7; bytes]));
        for (text, why) in [
            (" ", "is not set"),
            (
                "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
                "is not whsec_ and base64",
            ),
            (
                "whsec_a secret that is long, but no base64",
                "is not whsec_ and base64",
            ),
            ("whsec_", "is too short"),
            (&of(23), "is too short"),
        ] {
            assert!(
                Secret::parse(text).is_err_and(|said| said.starts_with(why)),
                "{text}"
            );
        }
        assert!(
            [24, 32, 64]
                .iter()
                .all(|bytes| Secret::parse(&of(*bytes)).is_ok())
        );
    }
}
