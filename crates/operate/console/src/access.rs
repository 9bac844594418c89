//! Decides who may use the console, and keeps other sites from using it through an operator's
//! browser.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use askama::Template;
use axum::extract::{Query, Request, State};
use axum::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use axum::http::uri::Authority;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{Html, IntoResponse, Redirect, Response};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

const MIN_TOKEN_CHARACTERS: usize = 16;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The headers of every response.
const HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::CACHE_CONTROL, "no-store"),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        "same-origin",
    ),
];

/// The secret that lets an operator in.
pub struct Token(String);

#[derive(Debug, thiserror::Error)]
#[error(
    "expected one word of at least {MIN_TOKEN_CHARACTERS} ASCII characters, such as `openssl rand -hex 16` prints"
)]
pub struct WeakToken;

impl Token {
    pub fn random() -> io::Result<Self> {
        random_secret().map(Self)
    }

    /// Takes the content of a file.
    pub fn parse(text: &str) -> Result<Self, WeakToken> {
        let token = text.trim();
        if token.len() < MIN_TOKEN_CHARACTERS || !token.bytes().all(|byte| byte.is_ascii_graphic())
        {
            return Err(WeakToken);
        }
        Ok(Self(token.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether `given` is this token. A space in it may come from pasting the token into the form,
    /// or from a `+` of the token in a typed address.
    fn is_meant_by(&self, given: &str) -> bool {
        is_same_secret(given.trim(), &self.0) || is_same_secret(given.replace(' ', "+"), &self.0)
    }
}

/// What a request must show.
pub struct Access {
    token: Token,
    /// A browser sends a host's cookies to all its ports, so the name has the port, and the value
    /// is not the token.
    cookie: String,
    csrf_token: String,
    address: IpAddr,
    names: Vec<String>,
}

impl Access {
    /// `names` are the host names of the console, besides `localhost`.
    pub fn new(token: Token, address: SocketAddr, names: Vec<String>) -> io::Result<Self> {
        let cookie = format!(
            "idempotency-console-{}={}",
            address.port(),
            random_secret()?
        );
        Ok(Self {
            token,
            cookie,
            csrf_token: random_secret()?,
            address: address.ip(),
            names,
        })
    }

    pub(crate) fn csrf_token(&self) -> &str {
        &self.csrf_token
    }

    /// Whether a `Host` header names this console. Any other name may be that of a site which has
    /// pointed its DNS record here. The port is ignored, because it differs behind a tunnel.
    fn is_known_host(&self, host: &str) -> bool {
        if host.contains('@') {
            return false;
        }
        let Ok(authority) = host.parse::<Authority>() else {
            return false;
        };

        let name = authority.host();
        if let Ok(ip) = name.trim_matches(['[', ']']).parse::<IpAddr>()
            && (ip.is_loopback() || ip == self.address || self.address.is_unspecified())
        {
            return true;
        }
        name.eq_ignore_ascii_case("localhost")
            || self
                .names
                .iter()
                .any(|allowed| allowed.eq_ignore_ascii_case(name))
    }

    fn has_cookie(&self, headers: &HeaderMap) -> bool {
        let lines = headers
            .get_all(header::COOKIE)
            .into_iter()
            .map(HeaderValue::as_bytes);
        let mut cookies = lines.flat_map(|line| line.split(|byte| *byte == b';'));
        cookies.any(|cookie| is_same_secret(cookie.trim_ascii(), &self.cookie))
    }

    /// Checks the host, the origin and the token or cookie. Returns the refusal or the sign-in
    /// response, or `None` if the request may go on to its page.
    fn intercept(&self, request: &Request) -> Option<Response> {
        let headers = request.headers();
        let Some(host) = headers
            .get(header::HOST)
            .and_then(|host| host.to_str().ok())
            .filter(|host| self.is_known_host(host))
        else {
            let advice = "The console doesn't have this name. If it should, start `idempotency console` with --allow-host NAME.\n";
            return Some((StatusCode::MISDIRECTED_REQUEST, advice).into_response());
        };

        let is_from_here = match headers.get(header::ORIGIN) {
            Some(origin) => ["http", "https"]
                .iter()
                .any(|scheme| *origin == format!("{scheme}://{host}")),
            None => matches!(*request.method(), Method::GET | Method::HEAD),
        };
        if !is_from_here {
            let advice = "This request doesn't come from a page of the console.\n";
            return Some((StatusCode::FORBIDDEN, advice).into_response());
        }

        match Query::<SignIn>::try_from_uri(request.uri()) {
            Ok(Query(query)) if self.token.is_meant_by(&query.token) => Some(self.sign_in(request)),
            Ok(_) => Some(ask_for_token(true)),
            Err(_) if self.has_cookie(headers) => None,
            Err(_) => Some(ask_for_token(false)),
        }
    }

    /// Sets the cookie, and leads to the same page without the token.
    fn sign_in(&self, request: &Request) -> Response {
        // After two slashes, a browser would read a host.
        let mut target = format!("/{}", request.uri().path().trim_start_matches(['/', '\\']));
        if let Ok(Query(Search { q })) = Query::try_from_uri(request.uri()) {
            target.push_str("?q=");
            target.extend(percent_encoding::utf8_percent_encode(
                &q,
                percent_encoding::NON_ALPHANUMERIC,
            ));
        }

        let cookie = format!("{}; Path=/; HttpOnly; SameSite=Lax", self.cookie);
        ([(header::SET_COOKIE, cookie)], Redirect::to(&target)).into_response()
    }
}

#[derive(Deserialize)]
struct SignIn {
    token: String,
}

#[derive(Deserialize)]
struct Search {
    q: String,
}

#[derive(Template)]
#[template(path = "sign_in.html")]
struct SignInPage {
    is_wrong: bool,
}

fn ask_for_token(is_wrong: bool) -> Response {
    (
        StatusCode::UNAUTHORIZED,
        Html(SignInPage { is_wrong }.to_string()),
    )
        .into_response()
}

/// Lets only permitted requests reach a page, and adds the security headers to every response.
pub async fn guard(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    // No page has the token in its address. Pages need `same-origin`, or their forms would be sent
    // with `Origin: null`.
    let (mut response, referrer_policy) = match access.intercept(&request) {
        Some(response) => (response, "no-referrer"),
        None => (next.run(request).await, "same-origin"),
    };

    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.insert(
        header::REFERRER_POLICY,
        HeaderValue::from_static(referrer_policy),
    );
    response
}

/// Compares in a time that tells nothing about the secret.
pub fn is_same_secret(given: impl AsRef<[u8]>, secret: &str) -> bool {
    Sha256::digest(given)
        .as_slice()
        .ct_eq(Sha256::digest(secret).as_slice())
        .into()
}

fn random_secret() -> io::Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(hex::encode(bytes))
}
