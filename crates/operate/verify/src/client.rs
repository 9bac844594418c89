//! HTTP clients that send a request once, on a connection of its own, and only where they are told
//! to.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use idempotency_transport::cause_with_advice;
use idempotency_transport::tls::{self, Identity, Verification, Verifier};
use reqwest::{Client, Proxy, Url, redirect, retry};

use crate::curl::{Protocol, Transfer};

/// Builds a client for the host of `url` with curl's transfer options. It never retries, follows a
/// redirect, reuses a connection, or takes a proxy from the environment.
pub fn client(transfer: &Transfer, url: &Url, timeout: Duration) -> Result<Client, String> {
    let protocols: &[&str] = match transfer.protocol {
        Protocol::Negotiated => &["h2", "http/1.1"],
        Protocol::Http1 => &["http/1.1"],
        Protocol::Http2 => &["h2"],
    };
    let tls = tls::client_config(verifier(transfer, url)?, identity(transfer)?, protocols)
        .map_err(|error| error.to_string())?;

    let mut builder = Client::builder()
        .redirect(redirect::Policy::none())
        .retry(retry::never())
        .no_proxy()
        .pool_max_idle_per_host(0)
        .timeout(timeout)
        .user_agent(concat!("idempotency-verify/", env!("CARGO_PKG_VERSION")))
        .tls_backend_preconfigured(tls);
    builder = match transfer.protocol {
        Protocol::Negotiated => builder,
        Protocol::Http1 => builder.http1_only(),
        Protocol::Http2 => builder.http2_prior_knowledge(),
    };
    if let Some(proxy) = &transfer.proxy {
        builder =
            builder.proxy(Proxy::all(proxy).map_err(|_| "-x: expected the URL of an HTTP proxy")?);
    }

    let url_host = url.host_str().unwrap_or_default();
    for entry in &transfer.resolve {
        let (host, port, addresses) =
            parse_resolve(entry).ok_or("--resolve: expected HOST:PORT:ADDRESS")?;
        let is_for_host = host == "*" || host.eq_ignore_ascii_case(url_host);
        if is_for_host && url.port_or_known_default() == Some(port) {
            builder = builder.resolve_to_addrs(url_host, &addresses);
        }
    }

    builder.build().map_err(describe)
}

/// Builds the verifier of `--cacert` and `--insecure`.
fn verifier(transfer: &Transfer, url: &Url) -> Result<Verifier, String> {
    let has_https_proxy = transfer
        .proxy
        .as_ref()
        .is_some_and(|proxy| proxy.to_ascii_lowercase().starts_with("https:"));
    let uses_tls = url.scheme() == "https" || has_https_proxy;

    let trusted = match &transfer.ca_file {
        Some(file) => tls::parse_certificates(&read_option_file("--cacert", file)?)
            .ok_or("--cacert: expected certificates in PEM format")?,
        None if uses_tls && !transfer.is_insecure => {
            tls::require_system_certificates().map_err(|error| error.to_string())?
        }
        None => Vec::new(),
    };
    let verification = if transfer.is_insecure {
        Verification::None
    } else {
        Verification::Name
    };

    Ok(Verifier::new(verification, trusted))
}

/// Reads the client's certificate and key. Without `--key`, the file of `--cert` has both.
fn identity(transfer: &Transfer) -> Result<Option<Identity>, String> {
    let Some(file) = &transfer.certificate_file else {
        return Ok(None);
    };

    let chain = read_option_file("--cert", file)?;
    let key = match &transfer.key_file {
        Some(file) => read_option_file("--key", file)?,
        None => chain.clone(),
    };
    Identity::from_pem(&chain, &key)
        .map(Some)
        .map_err(|why| format!("--cert and --key: {why}"))
}

/// Reads the file that an option names. The error leaves out the file's name, since curl lets a
/// password follow it.
fn read_option_file(option: &str, file: &str) -> Result<Vec<u8>, String> {
    envoy_yaml::limits::read_as(option, file.as_ref()).map_err(|error| error.0)
}

/// Parses a value of `--resolve`: `HOST:PORT:ADDRESS`, with one address or several.
fn parse_resolve(entry: &str) -> Option<(&str, u16, Vec<SocketAddr>)> {
    let (host, rest) = entry.trim_start_matches('+').split_once(':')?;
    let (port, addresses) = rest.split_once(':')?;
    let port = port.parse().ok()?;

    let mut sockets = Vec::new();
    for address in addresses.split(',') {
        let address: IpAddr = address.trim_matches(['[', ']']).parse().ok()?;
        sockets.push(SocketAddr::new(address, port));
    }

    Some((host, port, sockets))
}

/// Describes an error by its innermost cause, without the URL.
pub fn describe(error: reqwest::Error) -> String {
    if error.is_timeout() {
        return "no response within --timeout".to_owned();
    }

    cause_with_advice(&error.without_url())
}

/// Parses an HTTP or HTTPS URL, and refuses one with a user or a password.
pub fn parse_http_url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or("expected a URL that begins with http:// or https://")?;

    if !url.username().is_empty() || url.password().is_some() {
        return Err("expected a URL without a user or a password".to_owned());
    }
    Ok(url)
}
