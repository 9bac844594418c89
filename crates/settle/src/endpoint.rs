//! The URL that gets the questions.

use std::fmt;

use url::Url;

/// It is shown without its path and its query, which may hold a token.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint(Url);

impl Endpoint {
    /// The error doesn't repeat the text.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url =
            url.ok_or("expected a URL with http:// or https://, such as http://127.0.0.1:8080/settle")?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err("expected a URL without a user or a password: the signature says who asks");
        }
        Ok(Self(url))
    }

    pub const fn url(&self) -> &Url {
        &self.0
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.origin().ascii_serialization())
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
