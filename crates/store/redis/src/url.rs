//! Parses the address of a Redis, wherever a user writes one.

use std::net::IpAddr;

use percent_encoding::percent_decode_str;
use redis::{ConnectionInfo, IntoConnectionInfo as _};
use url::{Host, Url};

const DEFAULT_PORT: u16 = 6379;

/// `redis://USER:PASSWORD@HOST:PORT/DATABASE`, `rediss://` for TLS, `unix:///PATH`, or `HOST:PORT`.
///
/// The type has no `Debug`, and no error repeats the text, because of the password.
#[derive(Clone)]
pub struct RedisUrl(Url);

/// Why a text is not the address of a Redis.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("Redis URL did not parse")]
    Malformed,
    /// A part such as the database is wrong.
    #[error("{0}")]
    Part(String),
}

impl RedisUrl {
    /// Parses a URL, or `HOST:PORT`.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        Self::parse_with_scheme(&with_scheme(text).unwrap_or_else(|| text.to_owned()))
    }

    /// Parses a URL, for places where `HOST:PORT` could mean something else.
    pub fn parse_with_scheme(text: &str) -> Result<Self, UrlError> {
        redis::parse_redis_url(text)
            .map(Self)
            .ok_or(UrlError::Malformed)
    }

    /// Parses addresses with commas between them.
    pub fn parse_list(list: &str) -> Result<Vec<Self>, UrlError> {
        split_list(list)
            .iter()
            .map(|text| Self::parse(text))
            .collect()
    }

    /// Returns the host and the port, or `None` for a Unix socket. An IPv6 address has no brackets.
    pub fn host_and_port(&self) -> Option<(String, u16)> {
        if self.is_unix_socket() {
            return None;
        }

        let host = match self.0.host()? {
            Host::Ipv6(address) => address.to_string(),
            name @ (Host::Domain(_) | Host::Ipv4(_)) => name.to_string(),
        };
        Some((host, self.0.port().unwrap_or(DEFAULT_PORT)))
    }

    pub fn is_tls(&self) -> bool {
        matches!(self.0.scheme(), "rediss" | "valkeys")
    }

    pub fn user(&self) -> Option<String> {
        percent_decoded(self.0.username())
    }

    pub fn password(&self) -> Option<String> {
        if self.is_unix_socket() {
            return self
                .0
                .query_pairs()
                .find(|(name, _)| name == "pass")
                .map(|(_, value)| value.into_owned());
        }
        self.0.password().and_then(percent_decoded)
    }

    fn is_unix_socket(&self) -> bool {
        self.0.scheme().ends_with("unix")
    }

    pub fn has_default_database(&self) -> bool {
        matches!(self.0.path().trim_matches('/'), "" | "0")
    }

    /// Whether it has a query or a fragment, such as `?protocol=3` or `#insecure`.
    pub fn has_options(&self) -> bool {
        self.0.query().is_some() || self.0.fragment().is_some()
    }

    /// Converts the URL to the settings that this crate's clients connect with.
    pub fn connection_info(&self) -> Result<ConnectionInfo, UrlError> {
        self.0
            .clone()
            .into_connection_info()
            .map_err(|error| match error.detail() {
                Some(detail) => UrlError::Part(detail.to_owned()),
                None => UrlError::Part(error.to_string()),
            })
    }
}

/// Turns `HOST:PORT` into a `redis://` URL. Returns `None` for any other text.
fn with_scheme(text: &str) -> Option<String> {
    let (host, port) = text.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    let port: u16 = port.parse().ok()?;

    if let Ok(IpAddr::V6(_)) = host.parse() {
        return Some(format!("redis://[{host}]:{port}"));
    }

    let is_name = !host.is_empty()
        && host
            .chars()
            .all(|character| character.is_alphanumeric() || "-._".contains(character));
    is_name.then(|| format!("redis://{host}:{port}"))
}

fn percent_decoded(text: &str) -> Option<String> {
    let decoded = percent_decode_str(text).decode_utf8_lossy();
    (!decoded.is_empty()).then(|| decoded.into_owned())
}

/// Splits a list of addresses at its commas. Unless all are `HOST:PORT`, it splits only before a
/// scheme, because a password or a path may contain commas.
fn split_list(list: &str) -> Vec<String> {
    let parts = list.split(',').map(str::trim_start);
    if parts.clone().all(|part| with_scheme(part).is_some()) {
        return parts.map(str::to_owned).collect();
    }

    let mut urls = Vec::<String>::new();
    for part in list.split(',') {
        match urls.last_mut() {
            Some(url) if !starts_with_scheme(part.trim_start()) => url.extend([",", part]),
            _ => urls.push(part.trim_start().to_owned()),
        }
    }
    urls
}

fn starts_with_scheme(text: &str) -> bool {
    let Some((scheme, _)) = text.split_once("://") else {
        return false;
    };
    scheme
        .chars()
        .all(|letter| letter.is_ascii_alphabetic() || letter == '+')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_comma_before_a_scheme_separates_urls() {
        assert_eq!(
            split_list("redis://a:1,rediss://b, redis+unix:///c"),
            ["redis://a:1", "rediss://b", "redis+unix:///c"]
        );
        for one in ["redis://:pass,word@a:1", "unix:///a,b/redis.sock", ""] {
            assert_eq!(split_list(one), [one]);
        }
        assert_eq!(split_list("a:1, [::1]:2"), ["a:1", "[::1]:2"]);
    }

    #[test]
    fn a_password_is_found_where_the_client_finds_it() {
        for text in [
            "redis://:s%40cret@a",
            "unix:///redis.sock?db=1&pass=s%40cret",
            "redis://a?pass=s",
            "unix:///a",
        ] {
            let url = RedisUrl::parse(text).unwrap();
            assert_eq!(
                url.password().as_deref(),
                url.connection_info().unwrap().redis_settings().password()
            );
        }
    }

    #[test]
    fn each_spelling_names_its_server() {
        for (text, host, port) in [
            ("cache.internal:6380", "cache.internal", 6380),
            ("redis:6380", "redis", 6380),
            ("[::1]:6380", "::1", 6380),
            ("::1:6380", "::1", 6380),
            ("redis://10.0.0.1", "10.0.0.1", 6379),
            ("valkeys://user:secret@[::1]:1/2", "::1", 1),
        ] {
            let url = RedisUrl::parse(text).unwrap();
            assert_eq!(url.host_and_port(), Some((host.to_owned(), port)), "{text}");
            assert_eq!(
                crate::endpoint::endpoint_of(&url.connection_info().unwrap()),
                url.host_and_port()
            );
        }

        assert_eq!(
            RedisUrl::parse("unix:///redis.sock")
                .unwrap()
                .host_and_port(),
            None
        );

        for text in [
            "",
            "cache",
            "user:secret@cache:6379",
            "http://cache:6379",
            "cache:65536",
            "a b:1",
        ] {
            assert_eq!(
                RedisUrl::parse(text).err(),
                Some(UrlError::Malformed),
                "{text}"
            );
        }
    }
}
