//! Sends a status query, and reads its reply within a time and a size.

use std::time::Duration;

use idempotency::config::StatusMeaning;
use idempotency::http::headers::HeaderBlock;
use idempotency::response::control::{Directives, Malformed};
use idempotency_transport::cause_with_advice;
use idempotency_transport::tls::{self, Verification, Verifier};
use reqwest::header::{ACCEPT_ENCODING, CONTENT_TYPE, TRANSFER_ENCODING};
use reqwest::{Response, Version, redirect, retry};

use crate::endpoint::Endpoint;
use crate::query::StatusQuery;
use crate::secret::Secret;
use crate::start_error::StartError;

pub const CONTROL: &str = "x-idempotency-control";
/// For a status query and its whole reply.
const TIME_LIMIT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    endpoint: Endpoint,
    secret: Secret,
}

pub struct Reply {
    pub status: u16,
    pub headers: HeaderBlock,
    pub directives: Result<Directives, Malformed>,
    pub body: Body,
}

pub enum Body {
    Whole(Vec<u8>),
    /// The reply doesn't say `outcome=complete`.
    Unread,
    TooLarge,
    /// Only the end of the connection ends it, so a crash of the service would go unnoticed.
    Undelimited,
}

impl Client {
    pub fn new(endpoint: Endpoint, secret: Secret) -> Result<Self, StartError> {
        let cannot_build = |cause: String| StartError::Client {
            endpoint: endpoint.to_string(),
            cause,
        };

        let trusted = if endpoint.url().scheme() == "http" {
            Vec::new()
        } else {
            tls::require_system_certificates().map_err(|error| cannot_build(error.to_string()))?
        };
        let verifier = Verifier::new(Verification::Name, trusted);
        let tls =
            tls::client_config(verifier, None, &["h2", "http/1.1"]).map_err(StartError::Tls)?;

        let http = reqwest::Client::builder()
            .redirect(redirect::Policy::none())
            .retry(retry::never())
            .no_proxy()
            .pool_max_idle_per_host(0)
            .timeout(TIME_LIMIT)
            .user_agent(concat!("idempotency-settle/", env!("CARGO_PKG_VERSION")))
            .tls_backend_preconfigured(tls)
            .build()
            .map_err(|error| cannot_build(describe(error)))?;
        Ok(Self {
            http,
            endpoint,
            secret,
        })
    }

    /// Sends a status query and returns the reply, with at most `max_bytes` of body. The error says
    /// why there is no whole reply.
    pub(crate) async fn ask(&self, query: StatusQuery, max_bytes: u64) -> Result<Reply, String> {
        let reply = self.exchange(query, max_bytes).await;
        reply.map_err(|error| format!("no answer from {}: {}", self.endpoint, describe(error)))
    }

    /// Signs and posts the status query. The reply's body is read only if it says
    /// `outcome=complete`.
    async fn exchange(&self, query: StatusQuery, max_bytes: u64) -> reqwest::Result<Reply> {
        let StatusQuery {
            id,
            unix_seconds,
            body,
        } = query;
        let request = self
            .http
            .post(self.endpoint.url().clone())
            .header(CONTENT_TYPE, "application/json")
            // Nothing tells which codings the client of the replay can read.
            .header(ACCEPT_ENCODING, "identity")
            .header(
                "webhook-signature",
                self.secret.sign(&id, unix_seconds, &body),
            )
            .header("webhook-timestamp", unix_seconds)
            .header("webhook-id", id);
        let response = request.body(body).send().await?;

        let lines = response
            .headers()
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()));
        let headers = HeaderBlock::from_pairs(lines);
        let status = response.status().as_u16();
        let directives = Directives::parse(headers.lines(CONTROL));

        // `outcome=complete` is parsed as `Replay`.
        let is_complete =
            directives.is_ok_and(|directives| directives.outcome == Some(StatusMeaning::Replay));
        let body = if is_complete {
            read_body(response, max_bytes).await?
        } else {
            Body::Unread
        };

        Ok(Reply {
            status,
            headers,
            directives,
            body,
        })
    }
}

/// Reads the whole body, unless it exceeds `max_bytes` or only the end of the connection would
/// delimit it.
async fn read_body(mut response: Response, max_bytes: u64) -> reqwest::Result<Body> {
    let is_chunked = response
        .headers()
        .get(TRANSFER_ENCODING)
        .is_some_and(|coding| coding.as_bytes().eq_ignore_ascii_case(b"chunked"));
    if response.content_length().is_none() && !is_chunked && response.version() < Version::HTTP_2 {
        return Ok(Body::Undelimited);
    }

    let mut body = Vec::new();
    while let Some(piece) = response.chunk().await? {
        if body.len().saturating_add(piece.len()) as u64 > max_bytes {
            return Ok(Body::TooLarge);
        }
        body.extend_from_slice(&piece);
    }
    Ok(Body::Whole(body))
}

/// The innermost cause, without the URL.
fn describe(error: reqwest::Error) -> String {
    if error.is_timeout() {
        return format!("it took longer than {} s", TIME_LIMIT.as_secs());
    }

    cause_with_advice(&error.without_url())
}
