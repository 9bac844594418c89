//! HTTP clients that send a request once, on a connection of its own, and only where they are told to.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use idempotency_transport::{innermost_cause, tls};
use reqwest::{Certificate, Client, Identity, Proxy, Url, redirect, retry};

use crate::curl::{Protocol, Transfer};

/// Builds a client for the host of `url` with curl's transfer options. It never retries, follows a
/// redirect, reuses a connection, or takes a proxy from the environment.
pub fn client(transfer: &Transfer, url: &Url, timeout: Duration) -> Result<Client, String> {
    tls::install_provider();

    let mut builder = Client::builder()
        .redirect(redirect::Policy::none())
        .retry(retry::never())
        .no_proxy()
        .pool_max_idle_per_host(0)
        .timeout(timeout)
        .user_agent(concat!("idempotency-verify/", env!("CARGO_PKG_VERSION")))
        .tls_danger_accept_invalid_certs(transfer.is_insecure);
    builder = match transfer.protocol {
        Protocol::Negotiated => builder,
        Protocol::Http1 => builder.http1_only(),
        Protocol::Http2 => builder.http2_prior_knowledge(),
    };
    if let Some(proxy) = &transfer.proxy {
        builder =
            builder.proxy(Proxy::all(proxy).map_err(|_| "-x: expected the URL of an HTTP proxy")?);
    }

    if let Some(file) = &transfer.ca_file {
        builder = builder.tls_certs_only(read_roots(file)?);
    } else if url.scheme() == "http" && transfer.proxy.is_none() {
        // Otherwise a system without root certificates would be an error.
        builder = builder.tls_certs_only([]);
    }

    if let Some(file) = &transfer.certificate_file {
        builder = builder.identity(read_identity(file, transfer.key_file.as_deref())?);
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

/// Reads the certificates of `--cacert`, of which there must be at least one.
fn read_roots(file: &str) -> Result<Vec<Certificate>, String> {
    match Certificate::from_pem_bundle(&read_option_file("--cacert", file)?) {
        Ok(roots) if !roots.is_empty() => Ok(roots),
        Ok(_) | Err(_) => Err("--cacert: expected certificates in PEM format".to_owned()),
    }
}

/// Reads the client's certificate and key. Without `--key`, the file of `--cert` has both.
fn read_identity(certificate_file: &str, key_file: Option<&str>) -> Result<Identity, String> {
    let key = match key_file {
        Some(file) => read_option_file("--key", file)?,
        None => Vec::new(),
    };
    let pem = [read_option_file("--cert", certificate_file)?, key].join(&b'\n');

    let wrong =
        "--cert and --key: expected a certificate and a key without a password, in PEM format";
    Identity::from_pem(&pem).map_err(|_| wrong.to_owned())
}

/// Reads the file that an option names. The error leaves out the file's name, since curl lets a
/// password follow it.
fn read_option_file(option: &str, file: &str) -> Result<Vec<u8>, String> {
    idempotency_manifest::limits::read_as(option, file.as_ref()).map_err(|error| error.0)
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
    innermost_cause(&error.without_url())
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
