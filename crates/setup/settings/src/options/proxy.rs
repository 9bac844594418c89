//! The options that surround the filter under `run`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use envoy_templates::address::Address;
use envoy_templates::run::{ForwardedKey, Keys};
use idempotency_settle::Endpoint;
use ipnet::IpNet;
use serde_json::json;

use super::codec::{Codec, checked, duration, list, path, text, texts, value};
use super::declare::options;
use crate::values::{parse_duration, parse_local};

pub const LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 10000);
const ANY_PORT: &str = "127.0.0.1:0";
const TOKENS: &str = "Tokens, for --scope jwt:CLAIM";
const NETWORK: &str = "Proxies and TLS";
const OPERATION: &str = "Operation";

// The URLs have no parser of clap's, whose error would repeat a password.
options! {
    pub struct ProxyOptions {
        /// The URL of your service, as http://HOST:PORT or https://HOST:PORT. With https, Envoy
        /// verifies the service's certificate.
        #[arg(long, value_name = "URL", help_heading = None, display_order = 0)]
        upstream: Option<String> = checked(Address::parse_upstream).comment("`upstream` is the address of your service, and `listen` is the address that clients connect to."),

        /// The address that clients connect to. Port 0 picks any free port [default:
        /// 127.0.0.1:10000].
        #[arg(long, value_name = "HOST:PORT", value_parser = parse_local, help_heading = None)]
        listen: Option<SocketAddr> = value(parse_local),

        /// The public signing keys of the token issuer. Pass an https:// URL, an http:// URL on
        /// this machine, or a file.
        #[arg(long, value_name = "URL|FILE", help_heading = TOKENS)]
        jwks: Option<String> = key_set().comment("The public signing keys of the token issuer. A protected request needs a token that these signing keys verify."),

        /// The value that a token must have in its `iss` claim.
        #[arg(long, value_name = "ISSUER", help_heading = TOKENS)]
        jwt_issuer: Option<String> = text(),

        /// A value that a token must have in its `aud` claim. Repeat the option to accept several
        /// audiences.
        #[arg(long, value_name = "AUDIENCE", help_heading = TOKENS)]
        jwt_audience: Vec<String> = texts(),

        /// The value that a token must have in its `client_id` or `azp` claim. Use this if your
        /// issuer sets no `aud`. Repeat the option to accept several clients.
        #[arg(long, value_name = "ID", help_heading = TOKENS)]
        jwt_client: Vec<String> = texts(),

        /// How far the issuer's clock may differ from this machine's when a token's `nbf` and `exp`
        /// are checked [default: 1s, but `init` writes 30s].
        #[arg(long, value_name = "DURATION", value_parser = parse_clock_skew, help_heading = TOKENS)]
        jwt_clock_skew: Option<Duration> = duration(parse_clock_skew).comment("How far the token issuer's clock may differ from the clock of this machine."),

        /// Pass the X-Forwarded-* and x-request-id headers from these addresses on to your service.
        /// Only these addresses may then send the header that identifies the caller of a protected
        /// request. Can be repeated. Loopback addresses are trusted too, unless you pass `none`.
        #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = parse_peers, help_heading = NETWORK)]
        trusted_proxy: Vec<Peers> = list(parse_peers).comment("X-Forwarded-* headers reach your service only from these addresses and from loopback. `none` trusts no address."),

        /// Send the key to your service in this header, and remove the Idempotency-Key header. A
        /// proxy written in Go may send a request twice if the request has an Idempotency-Key
        /// header.
        #[arg(long, value_name = "HEADER", value_parser = ForwardedKey::parse_name, help_heading = NETWORK)]
        forward_key_as: Option<String> = value(ForwardedKey::parse_name).comment("Your service gets the key in this header instead of in Idempotency-Key."),

        /// Serve HTTPS and HTTP/2 with the certificate chain in this PEM file. You can renew the
        /// certificate without a restart.
        #[arg(long, value_name = "FILE", help_heading = NETWORK)]
        tls_cert: Option<PathBuf> = path().comment("The certificate chain for HTTPS. You can renew the certificate without a restart."),

        /// The private key for --tls-cert, as a PEM file.
        #[arg(long, value_name = "FILE", help_heading = NETWORK)]
        tls_key: Option<PathBuf> = path(),

        /// Serve /healthz, /readyz and /metrics, and nothing else, at this address.
        #[arg(long, value_name = "HOST:PORT", value_parser = parse_local, help_heading = OPERATION)]
        admin_listen: Option<SocketAddr> = value(parse_local).comment("The address that serves /healthz, /readyz and /metrics."),

        /// Also serve the web console, where you can find and unblock payments. This needs --store.
        /// If you pass no address, the console listens on a free port of 127.0.0.1.
        #[arg(long, value_name = "HOST:PORT", num_args = 0..=1, default_missing_value = ANY_PORT, value_parser = parse_local, help_heading = OPERATION)]
        console: Option<SocketAddr> = address_or_switch().comment("The web console, where you can find and unblock payments."),

        /// Send a status query to this URL of your service for each failed request, and store the
        /// answer, as `settle` does. This needs --store and the environment variable
        /// IDEMPOTENCY_SETTLE_SECRET.
        #[arg(long, value_name = "URL", help_heading = OPERATION)]
        settle: Option<String> =
            checked(Endpoint::parse).comment("Your service gets a status query at this URL for each failed request. This needs IDEMPOTENCY_SETTLE_SECRET."),

        /// Serve Envoy's admin interface at this address. Anyone who can reach this address can
        /// stop Envoy.
        #[arg(long, value_name = "HOST:PORT", value_parser = parse_local, help_heading = OPERATION)]
        admin: Option<SocketAddr> = value(parse_local).comment("The address of Envoy's admin interface. Anyone who can reach it can stop Envoy."),
    }
}

/// A value of `--trusted-proxy`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Peers {
    None,
    Range(IpNet),
}

impl fmt::Display for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::Range(range) => range.fmt(f),
        }
    }
}

fn parse_peers(text: &str) -> Result<Peers, &'static str> {
    if text == "none" {
        return Ok(Peers::None);
    }

    let text = text.trim();
    let range = text
        .parse()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    range
        .map(Peers::Range)
        .map_err(|_| "expected an IP address, a range such as 10.0.0.0/8, or none")
}

fn parse_clock_skew(text: &str) -> Result<Duration, String> {
    let skew = parse_duration(text)?;
    if (1..=600).contains(&skew.as_secs()) && skew.subsec_nanos() == 0 {
        Ok(skew)
    } else {
        Err("expected whole seconds from 1s to 10m".to_owned())
    }
}

/// A URL, or a path that is relative to the file.
fn key_set() -> Codec<Option<String>> {
    fn with_path(text: &str, change: impl FnOnce(&Path) -> PathBuf) -> String {
        let is_path = matches!(Keys::parse(text), Ok(Keys::File(_)));
        if is_path {
            change(text.as_ref()).to_string_lossy().into_owned()
        } else {
            text.to_owned()
        }
    }

    Codec::new(
        |reader, name| {
            reader
                .text(name)
                .map(|text| with_path(&text, |path| reader.folder().join(path)))
        },
        |text, rebase| json!(text.as_deref().map(|text| with_path(text, rebase))),
    )
}

/// An address, or `true` for any free port, or `false` for none.
fn address_or_switch() -> Codec<Option<SocketAddr>> {
    let parse = |text: &str| match text {
        "false" => Ok(None),
        "true" => parse_local(ANY_PORT).map(Some),
        _ => parse_local(text).map(Some),
    };

    Codec::new(
        move |reader, name| reader.value(name, parse).flatten(),
        |address, _| json!(address),
    )
}
