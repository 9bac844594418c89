//! Reads the address of an Envoy's admin interface, or of its metrics.

use std::time::Duration;

use url::Url;

/// A busy Envoy with a large configuration needs several seconds to print it.
pub const PATIENCE: Duration = Duration::from_secs(15);

/// The error doesn't repeat the text, which may hold a password.
pub fn parse_url(text: &str) -> Result<Url, &'static str> {
    let url = if text.contains("://") {
        Url::parse(text)
    } else {
        Url::parse(&format!("http://{text}"))
    };
    // As a host, a bare port would be an IPv4 address.
    let is_bare_port = text.parse::<u16>().is_ok();

    url.ok()
        .filter(|url| url.scheme() == "http" && !url.authority().contains('@') && !is_bare_port)
        .ok_or("expected http://HOST:PORT, such as http://127.0.0.1:9901")
}
