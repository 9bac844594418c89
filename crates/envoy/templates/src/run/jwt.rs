//! The `jwt_authn` filter, which verifies the tokens of callers.

use std::path::PathBuf;
use std::time::Duration;

use askama::Template;
use idempotency::config::SAFE_METHODS;
use url::{Host, Position, Url};

use crate::address::Address;
use crate::blocks::Scalar;

pub const KEY_CLUSTER: &str = "jwks";
/// The name in the metadata of a token whose client is not checked yet.
pub const UNCHECKED: &str = "idempotency-token";

#[derive(Clone, Template)]
#[template(path = "run/jwt.yaml", escape = "none")]
pub struct Jwt {
    pub keys: Keys,
    pub issuer: String,
    /// A token must have one of each, unless there are none.
    pub audiences: Vec<String>,
    pub clients: Vec<String>,
    pub clock_skew: Duration,
    /// The `metadata_key` of the rules' scopes.
    pub metadata_key: String,
}

/// Where the JSON Web Key Set is.
#[derive(Clone)]
pub enum Keys {
    File(PathBuf),
    Server { url: String, address: Address },
}

/// Quotes a text for Lua. Each byte but letters and digits becomes a decimal escape.
pub fn lua_text(text: &str) -> String {
    let escaped: String = text.bytes().map(lua_byte).collect();
    format!("\"{escaped}\"")
}

fn lua_byte(byte: u8) -> String {
    if byte.is_ascii_alphanumeric() {
        char::from(byte).to_string()
    } else {
        format!("\\{byte:03}")
    }
}

impl Keys {
    /// Parses a URL or a path. No error repeats the text.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str =
            "expected an https:// URL, an http:// URL on this machine, or a file";

        if text.is_empty() {
            return Err(EXPECTED);
        }
        if !text.contains("://") {
            return Ok(Self::File(text.into()));
        }

        let url = Url::parse(text).map_err(|_| EXPECTED)?;
        let address = Address::parse_http(&url[..Position::AfterPort]).map_err(|_| EXPECTED)?;
        if address.user.is_some() || address.password.is_some() {
            return Err("leave out the user and the password: the keys are public");
        }

        let is_local = url.host().is_some_and(|host| match host {
            Host::Domain(name) => name == "localhost",
            Host::Ipv4(ip) => ip.is_loopback(),
            Host::Ipv6(ip) => ip.is_loopback(),
        });
        if !address.is_tls && !is_local {
            return Err("without TLS, the network could replace the keys: use https://, or a file");
        }

        Ok(Self::Server {
            url: url[..Position::AfterQuery].to_owned(),
            address,
        })
    }

    pub const fn server(&self) -> Option<&Address> {
        match self {
            Self::Server { address, .. } => Some(address),
            Self::File(_) => None,
        }
    }
}
