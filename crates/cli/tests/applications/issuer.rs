//! An identity provider: an RSA key, its public key set (JWKS), and the tokens that it signs.

use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::json;
use tempfile::TempDir;
use testkit::process::run;
use testkit::unique_key;

const ISSUER: &str = "https://login.example";
const AUDIENCE: &str = "shop";

pub struct Issuer {
    folder: TempDir,
}

impl Issuer {
    pub fn new() -> Self {
        let issuer = Self {
            folder: tempfile::tempdir().unwrap(),
        };
        issuer.openssl(&["genrsa", "-out", "key.pem", "2048"]);
        let printed = issuer.openssl(&["rsa", "-in", "key.pem", "-noout", "-modulus"]);
        let modulus =
            BASE64.encode(hex::decode(printed.trim().trim_start_matches("Modulus=")).unwrap());

        // `AQAB` is 65537, the exponent that openssl uses.
        let keys = json!({"keys": [{"kty": "RSA", "alg": "RS256", "n": modulus, "e": "AQAB"}]});
        std::fs::write(issuer.key_set(), keys.to_string()).unwrap();
        issuer
    }

    /// The path of its JWKS.
    pub fn key_set(&self) -> String {
        format!("{}/jwks.json", self.folder.path().display())
    }

    /// The options of `init` for its tokens.
    pub fn options(jwks: &str) -> [&str; 8] {
        [
            "--scope",
            "jwt:sub",
            "--jwks",
            jwks,
            "--jwt-issuer",
            ISSUER,
            "--jwt-audience",
            AUDIENCE,
        ]
    }

    /// An `Authorization` header with a token that it has not issued before.
    /// It is valid for an hour.
    pub fn bearer(&self, subject: &str) -> String {
        let end = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs()
            + 3600;
        let claims = json!({"iss": ISSUER, "aud": AUDIENCE, "sub": subject, "exp": end, "jti": unique_key()});
        let signed = [json!({"alg": "RS256"}), claims]
            .map(|part| BASE64.encode(part.to_string()))
            .join(".");
        std::fs::write(self.folder.path().join("signed"), &signed).unwrap();
        self.openssl(&[
            "dgst",
            "-sha256",
            "-sign",
            "key.pem",
            "-out",
            "signature",
            "signed",
        ]);
        let signature = std::fs::read(self.folder.path().join("signature")).unwrap();
        format!("Bearer {signed}.{}", BASE64.encode(signature))
    }

    fn openssl(&self, arguments: &[&str]) -> String {
        run(Command::new("openssl")
            .args(arguments)
            .current_dir(self.folder.path()))
    }
}
