//! Downloads from a Python package index (PEP 503), and keeps the index's credentials out of every message.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use percent_encoding::percent_decode_str;
use ureq::config::RedirectAuthHeaders;
use ureq::http::Response;
use ureq::tls::{Certificate, TlsConfig};
use ureq::{Agent, Body, ResponseExt as _};
use url::Url;

const PYPI: &str = "https://pypi.org/simple";

/// How long a server may be silent.
const PATIENCE: Option<Duration> = Some(Duration::from_secs(30));

pub struct Index {
    /// Without user and password.
    url: Url,
    authorization: Option<String>,
    agent: Agent,
}

impl Index {
    /// PyPI, or the index that `PIP_INDEX_URL` names.
    pub fn new(pip_index_url: Option<&str>) -> Result<Self, String> {
        let text = pip_index_url.filter(|url| !url.is_empty()).unwrap_or(PYPI);
        let mut url = Url::parse(text)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or("PIP_INDEX_URL is not an http:// or https:// URL")?;
        let authorization = (!url.username().is_empty() || url.password().is_some()).then(|| {
            let pair = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            format!("Basic {}", BASE64_STANDARD.encode(percent_decode_str(&pair).collect::<Vec<_>>()))
        });
        // Only a URL without a host refuses these.
        let _ = (url.set_username(""), url.set_password(None));
        Ok(Self { url, authorization, agent: agent() })
    }

    /// What a message may say of the index. Some indexes have a token in their path.
    pub fn host(&self) -> &str {
        self.url.authority()
    }

    /// Starts the download of one file of a package.
    pub fn open(&self, package: &str, file: &str) -> Result<impl Read + use<>, String> {
        let mut listing = self.url.clone();
        listing.set_path(&format!("{}/{package}/", self.url.path().trim_end_matches('/')));
        let mut response = self.get(&listing)?;
        let redirected = Url::parse(&response.get_uri().to_string()).unwrap_or(listing);
        let page = response.body_mut().read_to_string().map_err(describe)?;
        let link = link_to(file, &page, &redirected).ok_or_else(|| format!("it doesn't list {file}"))?;
        Ok(self.get(&link)?.into_body().into_reader())
    }

    fn get(&self, url: &Url) -> Result<Response<Body>, String> {
        let mut request = self.agent.get(url.as_str()).header("accept", "text/html, */*;q=0.1");
        if let Some(authorization) = self.authorization.as_ref().filter(|_| url.origin() == self.url.origin())
        {
            request = request.header("authorization", authorization);
        }
        request.call().map_err(describe)
    }
}

/// Trusts the system's authorities, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`.
fn agent() -> Agent {
    let roots = rustls_native_certs::load_native_certs().certs;
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .root_certs(roots.iter().map(|root| Certificate::from_der(root).to_owned()).into())
        .build();
    Agent::config_builder()
        .tls_config(tls)
        .user_agent(concat!("idempotency/", env!("CARGO_PKG_VERSION")))
        .redirect_auth_headers(RedirectAuthHeaders::SameHost)
        .timeout_connect(PATIENCE)
        .timeout_per_read(PATIENCE)
        .build()
        .new_agent()
}

/// The checksum decides whether the file is the right one, so any attribute of the page that names it will do.
fn link_to(file: &str, page: &str, base: &Url) -> Option<Url> {
    let mut link = page
        .split("href=")
        .filter_map(|rest| rest.strip_prefix(['"', '\''])?.split(['"', '\'']).next())
        .filter_map(|href| base.join(&href.replace("&amp;", "&")).ok())
        .find(|link| link.path().rsplit('/').next() == Some(file))?;
    link.set_fragment(None);
    Some(link)
}

/// ureq quotes a URL that it can't use, and a URL may hold a token.
fn describe(error: ureq::Error) -> String {
    if matches!(error, ureq::Error::BadUri(_) | ureq::Error::Protocol(_)) {
        return "its answer is not valid".to_owned();
    }
    error.into_io().to_string()
}
