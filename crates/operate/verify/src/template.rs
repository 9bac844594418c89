//! The user's request, and the variations of it that the checks send.

use std::rc::Rc;
use std::time::Duration;

use envoy_yaml::limits::{self, Limit};
use idempotency::config::{Config, Rule};
use idempotency::request::key_sources::places;
use reqwest::header::{self, HeaderValue};
use reqwest::{Method, Url};

use crate::client::{client, parse_http_url};
use crate::curl::{self, Curl, Protocol, Transfer};
use crate::fields::{self, Field, Syntax};
use crate::key::Format;
use crate::options::Options;
use crate::places::Places;
use crate::request::{Request, header_map};
use crate::{call, rule};

/// The user's request. The field `request` is private because it still has the user's key, which
/// may belong to a real operation.
pub struct Template {
    request: Request,
    pub transfer: Transfer,
    pub key_format: Format,
    /// The rule of `--config` that covers the request.
    pub rule: Option<Rc<Rule>>,
    places: Places,
}

impl Template {
    /// Parses the user's request, and finds its rule and the places and format of its key.
    /// `command` is a curl command line, or `@FILE`.
    pub fn new(command: &str, options: &Options, config: Option<&Config>) -> Result<Self, String> {
        let (request, transfer) = parse(command, options.timeout)?;
        if request.is_call() && options.key_field.is_some() {
            return Err(
                "a key in a gRPC message can't be replaced: send it in metadata, and leave out --key-field"
                    .to_owned(),
            );
        }

        let rule = config
            .map(|config| rule::covering(config, options.rule.as_deref(), &request))
            .transpose()?;
        let is_key_named = options.key_header.is_some() || options.key_field.is_some();
        let places = match &rule {
            Some(rule) if !is_key_named => Places::from_rule(&request, rule)?,
            _ => Places::find(&request, options)?,
        };

        let user_key = user_key(&request, &places).unwrap_or_default();
        let key_format = match &rule {
            Some(rule) => Format::for_policy(&user_key, &rule.key, places.is_only_headers()),
            None => Format::new(&user_key),
        };

        let template = Self {
            request,
            transfer,
            key_format,
            rule,
            places,
        };
        template.check_key_is_replaced()?;
        Ok(template)
    }

    /// Fails if the filter's own code would still read the user's key from a request with a fresh
    /// one.
    fn check_key_is_replaced(&self) -> Result<(), String> {
        if let Some(rule) = &self.rule
            && rule::has_same_key(rule, [&self.request, &self.with_fresh_key()?])
        {
            return Err(format!(
                "rule {} would not get a fresh key: it reads {}",
                rule.name,
                places(rule)
            ));
        }

        Ok(())
    }

    /// Where the fresh keys go, and which key would be sent as it is.
    pub fn key_places(&self) -> String {
        let of_call =
            " A key in a field of the gRPC message is not replaced: leave that field empty.";
        self.places.in_words() + if self.request.is_call() { of_call } else { "" }
    }

    pub fn with_fresh_key(&self) -> Result<Request, String> {
        self.with_key(self.key_format.fresh()?)
    }

    /// The user's request with `key` in each of the key's places.
    pub fn with_key(&self, key: String) -> Result<Request, String> {
        let mut request = self.request.clone();
        for name in &self.places.headers {
            request.headers.insert(
                name,
                HeaderValue::from_str(&key).map_err(|_| "the key is no header value")?,
            );
        }

        request.body = replace_values(&request.body, &self.places.in_body, &key).into();
        if !self.places.in_query.is_empty() {
            let query = replace_values(request.query(), &self.places.in_query, &key);
            request
                .url
                .set_query(Some(&String::from_utf8_lossy(&query)));
        }

        Ok(Request {
            key: Some(key),
            ..request
        })
    }

    /// The user's request without its key headers. `None` if the key is in a field.
    pub fn without_key(&self) -> Option<Request> {
        let mut request = self.request.clone();
        for name in &self.places.headers {
            request.headers.remove(name);
        }
        self.places.is_only_headers().then_some(request)
    }

    /// Readdresses `request` to the proxy at `address`. It keeps its `Host`, which routes and
    /// fingerprints depend on, and so goes over HTTP/1.1.
    pub fn readdress(
        &self,
        request: &Request,
        address: &str,
        timeout: Duration,
    ) -> Result<Request, String> {
        let mut url = parse_http_url(address)?;
        if url.query().is_some() || !["/", request.url.path()].contains(&url.path()) {
            return Err(
                "expected only a scheme, a host and a port; the path is that of --curl".to_owned(),
            );
        }
        if url.origin() == request.url.origin() {
            return Err("this is the address of --curl; expected that of another proxy".to_owned());
        }

        url.set_path(request.url.path());
        url.set_query(request.url.query());

        let mut headers = request.headers.clone();
        let host =
            HeaderValue::from_str(request.url.authority()).map_err(|error| error.to_string())?;
        headers.entry(header::HOST).or_insert(host);

        let transfer = Transfer {
            protocol: Protocol::Http1,
            ..self.transfer.clone()
        };
        Ok(Request {
            client: client(&transfer, &url, timeout)?,
            url,
            headers,
            ..request.clone()
        })
    }
}

/// The key that the user's request has: in its body, or else in its query, or else in a header.
fn user_key(request: &Request, places: &Places) -> Option<String> {
    if let Some(field) = places.in_body.first() {
        return Some(fields::text_at(&request.body, &field.value));
    }
    if let Some(field) = places.in_query.first() {
        return Some(fields::text_at(request.query(), &field.value));
    }

    let mut headers = places.headers.iter();
    let value = headers.find_map(|name| request.headers.get(name)?.to_str().ok())?;
    Some(value.to_owned())
}

/// Puts `key` into each field. `fields` must be in the order of their ranges. The last is replaced
/// first, so that the other ranges stay valid.
fn replace_values(bytes: &[u8], fields: &[Field], key: &str) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for field in fields.iter().rev() {
        bytes.splice(field.value.clone(), key.bytes());
    }
    bytes
}

/// Turns a curl command line, or `@FILE`, into a request with its client. Refuses safe methods, and
/// transfer options that the client can't follow.
fn parse(command: &str, timeout: Duration) -> Result<(Request, Transfer), String> {
    let line = curl::literal_or_text(command)?;
    let Curl {
        request: given,
        mut transfer,
        unread_transfer,
        ..
    } = Curl::parse(&line).map_err(|error| error.0)?;
    if let Some(option) = unread_transfer {
        return Err(curl::not_understood(&option));
    }

    let url = format!("{}://{}{}", given.scheme, given.authority, given.path);
    let url = Url::parse(&url).map_err(|error| format!("the URL is wrong: {error}"))?;
    let url = parse_http_url(url.as_str())?;

    let method =
        Method::from_bytes(given.method.as_bytes()).map_err(|_| "-X: expected a method")?;
    if method.is_safe() {
        return Err(format!(
            "this is a {method}, which needs no key: give a body with -d, or a method with -X"
        ));
    }

    let mut headers = header_map(&given.headers)?;
    call::prepare(&mut headers, &given.body, &mut transfer)?;
    // Responses are compared decoded, and gzip is the coding that can be decoded here.
    if transfer.is_compressed || headers.contains_key(header::ACCEPT_ENCODING) {
        headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    }

    // Over HTTP/2, the client takes the authority from the URL alone.
    if headers.contains_key(header::HOST) {
        if transfer.protocol == Protocol::Http2 {
            return Err(
                "with --http2-prior-knowledge, put the host into the URL and use --resolve"
                    .to_owned(),
            );
        }
        transfer.protocol = Protocol::Http1;
    }

    let request = Request {
        client: client(&transfer, &url, timeout)?,
        method,
        url,
        headers,
        body: given.body.into(),
        key: None,
    };
    check_fields(&request).map_err(|limit| format!("the body has {limit}"))?;
    Ok((request, transfer))
}

/// Fails if the body has too many fields to take it apart.
fn check_fields(request: &Request) -> Result<(), Limit> {
    match request.syntax() {
        Syntax::Json => limits::check_json(&request.body),
        Syntax::Form => {
            let fields = request.body.split(|byte| *byte == b'&');
            limits::check_count(fields.count(), "values")
        }
        Syntax::Opaque => Ok(()),
    }
}
