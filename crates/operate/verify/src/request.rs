//! One request that a check sends.

use hyper::body::Bytes;
use reqwest::header::{self, HeaderMap, HeaderName, HeaderValue};
use reqwest::{Client, Method, Url};

use crate::call;
use crate::fields::{PROBE, Syntax};

/// Headers that belong to one connection or one body; the client sets its own.
const TRANSFER_HEADERS: [&str; 5] = [
    "content-length",
    "transfer-encoding",
    "connection",
    "expect",
    "te",
];

/// A request that is ready to be sent.
#[derive(Clone)]
pub struct Request {
    pub client: Client,
    pub method: Method,
    pub url: Url,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The key that was made for the request.
    pub key: Option<String>,
}

impl Request {
    pub fn is_call(&self) -> bool {
        call::is_call(&self.headers)
    }

    pub fn syntax(&self) -> Syntax {
        let content_type = self.headers.get(header::CONTENT_TYPE);
        Syntax::new(
            &self.body,
            content_type.map(HeaderValue::as_bytes).unwrap_or_default(),
        )
    }

    pub fn query(&self) -> &[u8] {
        self.url.query().unwrap_or_default().as_bytes()
    }

    /// The request with the field `PROBE` added to its body. `None` if the body has no place for
    /// it.
    pub fn with_other_body(&self) -> Option<Self> {
        let body = if self.is_call() {
            call::with_probe(&self.headers, &self.body)
        } else {
            self.syntax().with_probe(&self.body)
        };
        Some(Self {
            body: body?.into(),
            ..self.clone()
        })
    }

    pub fn with_other_query(&self) -> Self {
        let mut request = self.clone();
        request.url.query_pairs_mut().append_pair(PROBE, "1");
        request
    }

    /// The request with `headers` in place of its own of those names.
    pub fn with_headers(&self, headers: HeaderMap) -> Self {
        let mut request = self.clone();
        request.headers.extend(headers);
        request
    }
}

/// The headers to send. Like curl, this leaves out a header that is given without a value.
pub fn header_map(lines: &[(String, String)]) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();

    for (name, value) in lines {
        if value.is_empty() || TRANSFER_HEADERS.contains(&name.as_str()) {
            continue;
        }

        let name = HeaderName::try_from(name)
            .map_err(|_| "a header's name has a character that is not allowed")?;
        let value = HeaderValue::try_from(value)
            .map_err(|_| format!("the header {name} has a control character"))?;
        headers.append(name, value);
    }

    Ok(headers)
}
