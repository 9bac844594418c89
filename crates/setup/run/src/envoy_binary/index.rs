//! Downloads from a Python package index (PEP 503), and keeps the index's credentials out of every
//! message.

use std::io::Read;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use envoy_admin::http::{self, describe};
use idempotency_transport::tls::{self, Verification, Verifier};
use percent_encoding::percent_decode_str;
use reqwest::blocking::{Client, Response};
use url::Url;

const PYPI: &str = "https://pypi.org/simple";

/// How long a server may be silent.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_PAGE_BYTES: u64 = 10 << 20;

pub struct Index {
    /// Without user and password.
    url: Url,
    authorization: Option<String>,
    client: Client,
}

impl Index {
    /// PyPI, or the index that `PIP_INDEX_URL` names.
    pub fn new(pip_index_url: Option<&str>) -> Result<Self, String> {
        let text = pip_index_url.filter(|url| !url.is_empty()).unwrap_or(PYPI);
        let mut url = Url::parse(text)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or("PIP_INDEX_URL is not an http:// or https:// URL")?;

        let authorization = basic_authorization(&url);
        // Only a URL without a host refuses these.
        let _ = url.set_username("");
        let _ = url.set_password(None);

        Ok(Self {
            client: client()?,
            url,
            authorization,
        })
    }

    /// What a message may say of the index. Some indexes have a token in their path.
    pub fn host(&self) -> &str {
        self.url.authority()
    }

    /// Starts the download of one file of a package.
    pub fn open(&self, package: &str, file: &str) -> Result<impl Read + use<>, String> {
        let mut listing = self.url.clone();
        listing.set_path(&format!(
            "{}/{package}/",
            self.url.path().trim_end_matches('/')
        ));

        let response = self.get(&listing)?;
        let redirected = response.url().clone();
        let mut page = Vec::new();
        response
            .take(MAX_PAGE_BYTES)
            .read_to_end(&mut page)
            .map_err(|error| idempotency_transport::innermost_cause(&error))?;

        let link = link_to(file, &String::from_utf8_lossy(&page), &redirected)
            .ok_or_else(|| format!("it doesn't list {file}"))?;
        self.get(&link)
    }

    /// Sends a GET. The credentials go only to the index's own origin.
    fn get(&self, url: &Url) -> Result<Response, String> {
        let mut request = self
            .client
            .get(url.as_str())
            .header("accept", "text/html, */*;q=0.1");
        if let Some(authorization) = &self.authorization
            && url.origin() == self.url.origin()
        {
            request = request.header("authorization", authorization);
        }
        request
            .send()
            .and_then(Response::error_for_status)
            .map_err(describe)
    }
}

/// The `authorization` header for the user and the password of `url`, if it has either.
fn basic_authorization(url: &Url) -> Option<String> {
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }

    let encoded = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    let credentials: Vec<u8> = percent_decode_str(&encoded).collect();
    Some(format!("Basic {}", BASE64_STANDARD.encode(credentials)))
}

/// Builds the HTTP client for the index. It trusts the system's CAs, or those of `SSL_CERT_FILE`
/// and `SSL_CERT_DIR`.
fn client() -> Result<Client, String> {
    let verifier = Verifier::new(Verification::Name, tls::system_certificates());
    let tls =
        tls::client_config(verifier, None, &["http/1.1"]).map_err(|error| error.to_string())?;

    // The referrer of a redirect would tell another host the path of the index.
    http::client()
        .tls_backend_preconfigured(tls)
        .referer(false)
        .timeout(READ_TIMEOUT)
        .build()
        .map_err(describe)
}

/// Finds the link to `file` in the page of a package. The HTML is not parsed: any `href` that names
/// the file will do, because the checksum is verified later.
fn link_to(file: &str, page: &str, base: &Url) -> Option<Url> {
    let mut link = page
        .split("href=")
        .filter_map(|rest| rest.strip_prefix(['"', '\''])?.split(['"', '\'']).next())
        .filter_map(|href| base.join(&href.replace("&amp;", "&")).ok())
        .find(|link| link.path().rsplit('/').next() == Some(file))?;
    link.set_fragment(None);
    Some(link)
}
