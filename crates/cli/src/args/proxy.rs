//! The options that surround the filter under `run`. `init` writes them into a file.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use envoy_configuration::address::Address;
use envoy_configuration::run::{Certificate, Keys, Trust};
use envoy_configuration::starter::RunSetting;
use envoy_configuration::timeouts::Timeouts;
use idempotency_runner::{Proxy, Tokens};
use idempotency_settle::Endpoint;
use ipnet::IpNet;
use serde_json::json;

use super::address::parse_local;
use super::member::{Member, Mistake, given};

const LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 10000);
const ANY_PORT: &str = "127.0.0.1:0";
const TOKENS: &str = "Tokens, for --scope jwt:CLAIM";
const NETWORK: &str = "Behind a proxy, or alone";
const OPERATION: &str = "Operation";

// The URLs have no parser of clap's, whose error would repeat a password.
#[derive(Debug, Clone, Default, PartialEq, clap::Args)]
#[group(skip)]
pub struct ProxyArgs {
    /// The service: http://HOST:PORT, or https://, whose certificate is verified.
    #[arg(long, value_name = "URL", help_heading = None, display_order = 0)]
    pub upstream: Option<String>,
    /// The address for clients; port 0 is any free port [default: 127.0.0.1:10000].
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_local, help_heading = None)]
    listen: Option<SocketAddr>,
    /// The issuer's public keys: an https:// URL, an http:// URL on this machine, or a file.
    #[arg(long, value_name = "URL|FILE", help_heading = TOKENS)]
    pub jwks: Option<String>,
    /// What a token must have as `iss`.
    #[arg(long, value_name = "ISSUER", help_heading = TOKENS)]
    jwt_issuer: Option<String>,
    /// What a token must have in `aud`.
    #[arg(long, value_name = "AUDIENCE", help_heading = TOKENS)]
    jwt_audience: Option<String>,
    /// Addresses besides loopback whose X-Forwarded-* and x-request-id reach the service; repeat it for several. With `none`,
    /// not even those of loopback do.
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = parse_peers, help_heading = NETWORK)]
    trusted_proxy: Vec<Peers>,
    /// Serve HTTPS and HTTP/2 with the certificate chain in this PEM file. A renewal needs no restart.
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    tls_cert: Option<PathBuf>,
    /// The private key of that certificate, as a PEM file.
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    tls_key: Option<PathBuf>,
    /// Serve /healthz, /readyz and /metrics, and nothing else, at this address.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_local, help_heading = OPERATION)]
    admin_listen: Option<SocketAddr>,
    /// Also serve the console, in which to find and resolve failed requests. It needs --store. Without an address, it takes a free
    /// port of 127.0.0.1.
    #[arg(long, value_name = "HOST:PORT", num_args = 0..=1, default_missing_value = ANY_PORT, value_parser = parse_local, help_heading = OPERATION)]
    pub console: Option<SocketAddr>,
    /// Ask the service at this URL about each failed request, and store its answer, as `settle` does. It needs --store, and
    /// IDEMPOTENCY_SETTLE_SECRET.
    #[arg(long, value_name = "URL", help_heading = OPERATION)]
    pub settle: Option<String>,
    /// Open Envoy's admin interface at this address. Whoever reaches it can stop Envoy.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_local, help_heading = OPERATION)]
    admin: Option<SocketAddr>,
}

/// A value of `--trusted-proxy`.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Peers {
    None,
    Range(IpNet),
}

impl ProxyArgs {
    pub fn read(member: &mut Member<'_>) -> Self {
        let parse_console = |text: &str| match text {
            "false" => Ok(None),
            "true" => parse_local(ANY_PORT).map(Some),
            _ => parse_local(text).map(Some),
        };
        Self {
            upstream: member.value("upstream", |text| Address::parse_upstream(text).map(|_| text.to_owned())),
            listen: member.value("listen", parse_local),
            jwks: member.text("jwks").map(|text| with_path(&text, |path| member.beside(path))),
            jwt_issuer: member.text("jwt_issuer"),
            jwt_audience: member.text("jwt_audience"),
            trusted_proxy: member.list("trusted_proxy", parse_peers),
            tls_cert: member.path("tls_cert"),
            tls_key: member.path("tls_key"),
            admin_listen: member.value("admin_listen", parse_local),
            console: member.value("console", parse_console).flatten(),
            settle: member.value("settle", |text| Endpoint::parse(text).map(|_| text.to_owned())),
            admin: member.value("admin", parse_local),
        }
    }

    /// What [`Self::read`] reads. `place` gives each path as the file needs it.
    pub fn settings(&self, place: impl Fn(&Path) -> PathBuf) -> Vec<RunSetting> {
        let peers = self.trusted_proxy.iter().map(|peers| match peers {
            Peers::None => "none".to_owned(),
            Peers::Range(range) => range.to_string(),
        });
        let path = |path: &Option<PathBuf>| {
            json!(path.as_deref().map(|path| place(path).to_string_lossy().into_owned()))
        };
        let jwks = self.jwks.as_deref().map(|text| with_path(text, |path| place(path.as_ref())));
        let all = [
            ("upstream", json!(self.upstream), "The service, and the address for its clients."),
            ("listen", json!(self.listen.unwrap_or(LISTEN)), ""),
            ("jwks", json!(jwks), "A covered request needs a token that these keys verify."),
            ("jwt_issuer", json!(self.jwt_issuer), ""),
            ("jwt_audience", json!(self.jwt_audience), ""),
            (
                "trusted_proxy",
                peers.collect(),
                "Whose X-Forwarded-* headers reach the service, besides loopback's.",
            ),
            ("tls_cert", path(&self.tls_cert), "HTTPS. A renewed certificate needs no restart."),
            ("tls_key", path(&self.tls_key), ""),
            ("admin_listen", json!(self.admin_listen), "/healthz, /readyz and /metrics."),
            ("console", json!(self.console), "The pages on which to find and resolve failed requests."),
            (
                "settle",
                json!(self.settle),
                "The service is asked here about failed requests. It needs IDEMPOTENCY_SETTLE_SECRET.",
            ),
            ("admin", json!(self.admin), "Envoy's admin interface."),
        ];
        given(all)
    }

    /// These options, and for each that is not given that of `other`.
    pub fn or(self, other: Self) -> Self {
        Self {
            upstream: self.upstream.or(other.upstream),
            listen: self.listen.or(other.listen),
            jwks: self.jwks.or(other.jwks),
            jwt_issuer: self.jwt_issuer.or(other.jwt_issuer),
            jwt_audience: self.jwt_audience.or(other.jwt_audience),
            trusted_proxy: if self.trusted_proxy.is_empty() {
                other.trusted_proxy
            } else {
                self.trusted_proxy
            },
            tls_cert: self.tls_cert.or(other.tls_cert),
            tls_key: self.tls_key.or(other.tls_key),
            admin_listen: self.admin_listen.or(other.admin_listen),
            console: self.console.or(other.console),
            settle: self.settle.or(other.settle),
            admin: self.admin.or(other.admin),
        }
    }

    /// Checks that the options fit together. It reads no file.
    pub fn proxy(&self, timeouts: Timeouts, is_transparent: bool) -> Result<Proxy, Mistake> {
        let upstream =
            self.upstream.as_deref().ok_or("missing: give the service's URL, such as http://127.0.0.1:8080");
        let tls = match (&self.tls_cert, &self.tls_key) {
            (Some(chain), Some(key)) => Some(Certificate { chain: chain.clone(), key: key.clone() }),
            (None, None) => None,
            (Some(_), None) => return Err(Mistake::new("tls_key", "missing: a certificate needs its key")),
            (None, Some(_)) => return Err(Mistake::new("tls_cert", "missing: a key needs its certificate")),
        };
        Ok(Proxy {
            upstream: upstream
                .and_then(Address::parse_upstream)
                .map_err(|why| Mistake::new("upstream", why))?,
            listen: self.listen.unwrap_or(LISTEN),
            tls,
            trust: self.trust()?,
            tokens: self.tokens()?,
            timeouts,
            is_transparent,
            admin: self.admin,
            probes: self.admin_listen,
            console: self.console,
            settle: self.endpoint().map_err(|why| Mistake::new("settle", why))?,
        })
    }

    fn endpoint(&self) -> Result<Option<Endpoint>, String> {
        let Some(url) = &self.settle else { return Ok(None) };
        let endpoint = Endpoint::parse(url)?;
        endpoint.check_not(self.listen.unwrap_or(LISTEN))?;
        Ok(Some(endpoint))
    }

    fn trust(&self) -> Result<Trust, Mistake> {
        let range = |peers: &Peers| if let Peers::Range(range) = peers { Some(*range) } else { None };
        match (self.trusted_proxy.as_slice(), self.trusted_proxy.iter().map(range).collect()) {
            ([], _) => Ok(Trust::Unstated),
            ([Peers::None], _) => Ok(Trust::Nobody),
            (_, Some(ranges)) => Ok(Trust::LoopbackAnd(ranges)),
            (_, None) => Err(Mistake::new("trusted_proxy", "`none` stands alone")),
        }
    }

    fn tokens(&self) -> Result<Option<Tokens>, Mistake> {
        if [&self.jwks, &self.jwt_issuer, &self.jwt_audience].iter().all(|it| it.is_none()) {
            return Ok(None);
        }
        // Envoy takes an empty issuer for any.
        let needed = |setting, value: &Option<String>| {
            let why = "missing: a token is verified only with its keys, its issuer and its audience";
            value.clone().filter(|value| !value.trim().is_empty()).ok_or_else(|| Mistake::new(setting, why))
        };
        Ok(Some(Tokens {
            keys: Keys::parse(&needed("jwks", &self.jwks)?).map_err(|why| Mistake::new("jwks", why))?,
            issuer: needed("jwt_issuer", &self.jwt_issuer)?,
            audience: needed("jwt_audience", &self.jwt_audience)?,
        }))
    }
}

/// Changes a value of `--jwks` if it is a path.
fn with_path(text: &str, change: impl FnOnce(&str) -> PathBuf) -> String {
    if matches!(Keys::parse(text), Ok(Keys::File(_))) {
        change(text).to_string_lossy().into_owned()
    } else {
        text.to_owned()
    }
}

fn parse_peers(text: &str) -> Result<Peers, &'static str> {
    if text == "none" {
        return Ok(Peers::None);
    }
    let range = text.trim().parse().or_else(|_| text.trim().parse::<IpAddr>().map(IpNet::from));
    range.map(Peers::Range).map_err(|_| "expected an IP address, a range such as 10.0.0.0/8, or none")
}
