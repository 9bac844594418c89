//! What surrounds the filter under `run`, once its options are known to fit together.

use std::net::SocketAddr;
use std::time::Duration;

use envoy_templates::address::Address;
use envoy_templates::run::{Certificate, Keys, Trust};
use envoy_templates::timeouts::Timeouts;
use idempotency_settle::Endpoint;

use crate::invalid_option::InvalidOption;
use crate::options::{Handling, LISTEN, Peers, ProxyOptions};

/// An option that needs no check has no field here: its user reads
/// [`Settings::options`](crate::Settings::options).
pub struct Proxy {
    /// The service.
    pub upstream: Address,
    /// The address for clients.
    pub listen: SocketAddr,
    pub tls: Option<Certificate>,
    pub trust: Trust,
    pub tokens: Option<Tokens>,
    pub timeouts: Timeouts,
    /// Whether requests that no rule covers have no time limit.
    pub is_transparent: bool,
    /// Whether Envoy resolves dot segments and merges slashes, before the filter sees a path.
    pub normalizes_paths: bool,
    /// The address of Envoy's admin interface; without one, it is on a Unix socket.
    pub admin: Option<SocketAddr>,
    /// The address of `/healthz`, `/readyz` and `/metrics`.
    pub probes: Option<SocketAddr>,
    pub console: Option<SocketAddr>,
    /// Where the service is asked about open records.
    pub settle: Option<Endpoint>,
}

/// What the tokens of callers must have.
pub struct Tokens {
    pub keys: Keys,
    pub issuer: String,
    /// At least one of the two lists has an item.
    pub audiences: Vec<String>,
    pub clients: Vec<String>,
    pub clock_skew: Duration,
}

impl ProxyOptions {
    /// Checks that the options fit together, without reading a file.
    pub(crate) fn check(&self, handling: &Handling) -> Result<Proxy, InvalidOption> {
        let tls = self.certificate()?;
        let upstream = self
            .upstream
            .as_deref()
            .ok_or("missing: give the service's URL, such as http://127.0.0.1:8080")
            .and_then(Address::parse_upstream)
            .map_err(|why| InvalidOption::new("upstream", why))?;

        Ok(Proxy {
            upstream,
            listen: self.listen.unwrap_or(LISTEN),
            tls,
            trust: self.trust()?,
            tokens: self.tokens()?,
            timeouts: handling.timeouts(),
            is_transparent: handling.transparent,
            normalizes_paths: !handling.transparent,
            admin: self.admin,
            probes: self.admin_listen,
            console: self.console,
            settle: self
                .endpoint()
                .map_err(|why| InvalidOption::new("settle", why))?,
        })
    }

    fn certificate(&self) -> Result<Option<Certificate>, InvalidOption> {
        match (&self.tls_cert, &self.tls_key) {
            (Some(chain), Some(key)) => Ok(Some(Certificate {
                chain: chain.clone(),
                key: key.clone(),
            })),
            (None, None) => Ok(None),
            (Some(_), None) => Err(InvalidOption::new(
                "tls_key",
                "missing: a certificate needs its key",
            )),
            (None, Some(_)) => Err(InvalidOption::new(
                "tls_cert",
                "missing: a key needs its certificate",
            )),
        }
    }

    fn endpoint(&self) -> Result<Option<Endpoint>, String> {
        let Some(url) = &self.settle else {
            return Ok(None);
        };

        let endpoint = Endpoint::parse(url)?;
        endpoint
            .check_not(self.listen.unwrap_or(LISTEN))
            .map_err(|error| error.to_string())?;
        Ok(Some(endpoint))
    }

    /// Returns whose forwarding headers are trusted. Fails if `none` is given beside other values.
    fn trust(&self) -> Result<Trust, InvalidOption> {
        match self.trusted_proxy.as_slice() {
            [] => return Ok(Trust::Unstated),
            [Peers::None] => return Ok(Trust::Nobody),
            _ => {}
        }

        let ranges = self.trusted_proxy.iter().map(|peers| match peers {
            Peers::Range(range) => Ok(*range),
            Peers::None => Err(InvalidOption::new("trusted_proxy", "`none` stands alone")),
        });
        Ok(Trust::LoopbackAnd(ranges.collect::<Result<_, _>>()?))
    }

    /// Collects the options for verifying tokens, or returns `None` if none is given. Once one is,
    /// the keys, the issuer, and an audience or a client are all required.
    fn tokens(&self) -> Result<Option<Tokens>, InvalidOption> {
        let has_no_recipient = self.jwt_audience.is_empty() && self.jwt_client.is_empty();
        if has_no_recipient
            && self.jwks.is_none()
            && self.jwt_issuer.is_none()
            && self.jwt_clock_skew.is_none()
        {
            return Ok(None);
        }

        let jwks = required_for_tokens("jwks", self.jwks.as_deref())?;
        let keys = Keys::parse(jwks).map_err(|why| InvalidOption::new("jwks", why))?;
        let issuer = required_for_tokens("jwt_issuer", self.jwt_issuer.as_deref())?;

        if has_no_recipient || self.jwt_audience.iter().any(|audience| is_blank(audience)) {
            return Err(missing_for_tokens("jwt_audience"));
        }
        if self.jwt_client.iter().any(|client| is_blank(client)) {
            return Err(missing_for_tokens("jwt_client"));
        }

        Ok(Some(Tokens {
            keys,
            issuer: issuer.to_owned(),
            audiences: self.jwt_audience.clone(),
            clients: self.jwt_client.clone(),
            clock_skew: self.jwt_clock_skew.unwrap_or(Duration::from_secs(1)),
        }))
    }
}

/// Returns the value of a required option. A blank value counts as missing, because Envoy takes an
/// empty issuer for any.
fn required_for_tokens<'a>(
    setting: &'static str,
    value: Option<&'a str>,
) -> Result<&'a str, InvalidOption> {
    match value {
        Some(value) if !is_blank(value) => Ok(value),
        _ => Err(missing_for_tokens(setting)),
    }
}

fn missing_for_tokens(setting: &'static str) -> InvalidOption {
    InvalidOption::new(
        setting,
        "missing: a token is verified only with its keys, its issuer and its audience or client",
    )
}

fn is_blank(value: &str) -> bool {
    value.trim().is_empty()
}
