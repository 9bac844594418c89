//! What surrounds the filter under `run`, once its options are known to fit together.

use std::net::SocketAddr;
use std::time::Duration;

use envoy_config::address::Address;
use envoy_config::run::{Certificate, Keys, Trust};
use envoy_config::timeouts::Timeouts;

use crate::endpoint::Endpoint;
use crate::invalid_option::InvalidOption;
use crate::options::{Handling, LISTEN, Peers, ProxyOptions};

/// An option that needs no check has no field here: its user reads [`Settings::options`](crate::Settings::options).
pub struct Proxy {
    /// The service.
    pub upstream: Address,
    /// The address for clients.
    pub listen: SocketAddr,
    pub tls: Option<Certificate>,
    pub trust: Trust,
    pub tokens: Option<Tokens>,
    pub timeouts: Timeouts,
    /// Whether paths stay as they are sent, and requests that no rule covers have no time limit.
    pub is_transparent: bool,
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
    /// Checks that the options fit together. It reads no file.
    pub(crate) fn check(&self, handling: &Handling) -> Result<Proxy, InvalidOption> {
        let upstream = self
            .upstream
            .as_deref()
            .ok_or("missing: give the service's URL, such as http://127.0.0.1:8080");
        let tls = match (&self.tls_cert, &self.tls_key) {
            (Some(chain), Some(key)) => Some(Certificate {
                chain: chain.clone(),
                key: key.clone(),
            }),
            (None, None) => None,
            (Some(_), None) => {
                return Err(InvalidOption::new(
                    "tls_key",
                    "missing: a certificate needs its key",
                ));
            }
            (None, Some(_)) => {
                return Err(InvalidOption::new(
                    "tls_cert",
                    "missing: a key needs its certificate",
                ));
            }
        };
        Ok(Proxy {
            upstream: upstream
                .and_then(Address::parse_upstream)
                .map_err(|why| InvalidOption::new("upstream", why))?,
            listen: self.listen.unwrap_or(LISTEN),
            tls,
            trust: self.trust()?,
            tokens: self.tokens()?,
            timeouts: handling.timeouts(),
            is_transparent: handling.transparent,
            admin: self.admin,
            probes: self.admin_listen,
            console: self.console,
            settle: self
                .endpoint()
                .map_err(|why| InvalidOption::new("settle", why))?,
        })
    }

    fn endpoint(&self) -> Result<Option<Endpoint>, String> {
        let Some(url) = &self.settle else {
            return Ok(None);
        };
        let endpoint = Endpoint::parse(url)?;
        endpoint.check_not(self.listen.unwrap_or(LISTEN))?;
        Ok(Some(endpoint))
    }

    fn trust(&self) -> Result<Trust, InvalidOption> {
        let range = |peers: &Peers| {
            if let Peers::Range(range) = peers {
                Some(*range)
            } else {
                None
            }
        };
        match (
            self.trusted_proxy.as_slice(),
            self.trusted_proxy.iter().map(range).collect(),
        ) {
            ([], _) => Ok(Trust::Unstated),
            ([Peers::None], _) => Ok(Trust::Nobody),
            (_, Some(ranges)) => Ok(Trust::LoopbackAnd(ranges)),
            (_, None) => Err(InvalidOption::new("trusted_proxy", "`none` stands alone")),
        }
    }

    fn tokens(&self) -> Result<Option<Tokens>, InvalidOption> {
        let lists = [
            ("jwt_audience", &self.jwt_audience),
            ("jwt_client", &self.jwt_client),
        ];
        let has_none = lists.iter().all(|(_, list)| list.is_empty());
        if has_none
            && self.jwks.is_none()
            && self.jwt_issuer.is_none()
            && self.jwt_clock_skew.is_none()
        {
            return Ok(None);
        }
        let missing = |setting| {
            InvalidOption::new(
                setting,
                "missing: a token is verified only with its keys, its issuer and its audience or client",
            )
        };
        // Envoy takes an empty issuer for any.
        let is_blank = |value: &String| value.trim().is_empty();
        let needed = |setting, value: &Option<String>| {
            value
                .clone()
                .filter(|it| !is_blank(it))
                .ok_or_else(|| missing(setting))
        };
        let keys = Keys::parse(&needed("jwks", &self.jwks)?)
            .map_err(|why| InvalidOption::new("jwks", why))?;
        let issuer = needed("jwt_issuer", &self.jwt_issuer)?;
        if let Some((setting, _)) = lists
            .into_iter()
            .find(|(_, list)| has_none || list.iter().any(is_blank))
        {
            return Err(missing(setting));
        }
        Ok(Some(Tokens {
            keys,
            issuer,
            audiences: self.jwt_audience.clone(),
            clients: self.jwt_client.clone(),
            clock_skew: self.jwt_clock_skew.unwrap_or(Duration::from_secs(1)),
        }))
    }
}
