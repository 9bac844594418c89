//! The request of the command line, as the filter would see it.

use std::rc::Rc;

use envoy_yaml::File;
use idempotency::config::{Condition, KeyPart, Rule, Scope, ScopePart};
use idempotency::http::headers::{Attributes, HeaderBlock, RequestHead};
use idempotency::request::policy::{Coverage, RouteOverride, decide_coverage};
use idempotency::request::scope::attribute_path;
use idempotency_verify::curl::{ClientRequest, Curl};

use super::args::Args;
use super::har;
use crate::exit::Failure;

/// The request as the filter would see it.
pub struct Request {
    pub headers: HeaderBlock,
    pub body: Vec<u8>,
    pub attributes: GivenAttributes,
    pub route: RouteOverride,
    /// The headers of `--curl` that only a shell could expand, each with its error message.
    unexpanded: Vec<(String, String)>,
}

/// The request of `--curl`, `--har` or the single options, before `-H` and the body are applied.
struct GivenRequest {
    request: ClientRequest,
    /// See [`Request::unexpanded`].
    unexpanded: Vec<(String, String)>,
}

/// Attributes from the command line.
#[derive(Debug, Default)]
pub struct GivenAttributes {
    claims: Vec<(String, String)>,
    certificates: Vec<(String, String)>,
    properties: Vec<(String, String)>,
}

impl Attributes for GivenAttributes {
    fn attribute(&self, path: &[&str]) -> Option<Vec<u8>> {
        let specific = match path {
            ["metadata", .., claim] => find_value(&self.claims, |name| name == *claim),
            // connection.uri_san_peer_certificate and the like
            ["connection", field] => find_value(&self.certificates, |name| field.starts_with(name)),
            _ => None,
        };
        specific.or_else(|| {
            find_value(&self.properties, |name| {
                name.split('/').eq(path.iter().copied())
            })
        })
    }
}

impl Request {
    /// Builds the request from `--curl`, `--har` or the single options, and adds the pseudo headers
    /// and the attributes that Envoy would provide.
    pub fn new(args: &Args) -> Result<Self, Failure> {
        let GivenRequest {
            request: mut given,
            unexpanded,
        } = read_request(args)?;
        let body = match read_body(args)? {
            Some(body) => body,
            None => std::mem::take(&mut given.body),
        };
        for line in &args.headers {
            given
                .add_header_line(line)
                .ok_or_else(|| Failure::usage(format!("-H {line:?}: expected NAME: VALUE")))?;
        }

        move_host_to_authority(&mut given);
        add_content_length(&mut given, body.len());

        let mut properties = parse_pairs("--property", &args.properties)?;
        properties.extend(request_properties(&given));

        Ok(Self {
            headers: header_block(given),
            body,
            attributes: GivenAttributes {
                claims: parse_pairs("--claim", &args.claims)?,
                certificates: parse_pairs("--certificate", &args.certificates)?,
                properties,
            },
            route: match &args.route_rule {
                Some(name) => RouteOverride::Rule(name.clone().into_bytes()),
                None if args.route_off => RouteOverride::Off,
                None => RouteOverride::None,
            },
            unexpanded,
        })
    }

    /// Fails if a variable of the shell stands in a header that the filter reads. Returns a warning
    /// for each other one.
    pub fn check_variables(&self, rules: &[Rc<Rule>]) -> Result<Vec<String>, Failure> {
        let rule = match self.coverage(rules, &self.route) {
            Coverage::Covered(rule) => Some(rule),
            Coverage::Bypass(_) | Coverage::Misconfigured => None,
        };

        let mut warnings = Vec::new();
        for (name, why) in &self.unexpanded {
            if is_protocol_header(name) || rule.is_some_and(|rule| rule_reads_header(rule, name)) {
                return Err(Failure::usage(format!("--curl: {why}")));
            }
            warnings.push(format!(
                "--curl: the header {name} has something that only a shell can expand, but no rule reads it"
            ));
        }
        Ok(warnings)
    }

    /// Names the flag for each missing part of the scope that only Envoy would provide.
    pub fn scope_advice(&self, rules: &[Rc<Rule>]) -> Vec<String> {
        let Coverage::Covered(rule) = self.coverage(rules, &self.route) else {
            return Vec::new();
        };
        let Scope::Parts(parts) = &rule.scope else {
            return Vec::new();
        };

        let mut lines = Vec::new();
        for part in parts {
            let advice = match part {
                ScopePart::JwtClaim { claim, .. } => {
                    format!("`explain` reads no token: give the verified claim with --claim {claim}=VALUE")
                }
                ScopePart::PeerCertificate(_) => {
                    "`explain` sees no client certificate: give its field with --certificate FIELD=VALUE".to_owned()
                }
                ScopePart::Property(path) => {
                    format!("`explain` runs no Envoy: give the attribute with --property {}=VALUE", path.join("/"))
                }
                ScopePart::Header(_) | ScopePart::Authorization | ScopePart::Cookie(_) | ScopePart::Constant(_) => continue,
            };
            if self.attributes.attribute(&attribute_path(part)).is_none() {
                lines.push(advice);
            }
        }
        lines
    }

    /// Gives the request the attribute that `condition` asks for, unless `--property` has set it.
    pub fn meet(&mut self, condition: Condition) {
        let property = (condition.property.join("/"), condition.equals);
        self.attributes.properties.push(property);
    }

    /// The request's headers and attributes, without its body.
    pub fn head(&self) -> RequestHead<'_> {
        RequestHead {
            headers: &self.headers,
            attributes: &self.attributes,
        }
    }

    /// Lets the filter's code decide which of `rules` covers the request, or why none does.
    pub fn coverage<'c>(&self, rules: &'c [Rc<Rule>], route: &RouteOverride) -> Coverage<'c> {
        let head = self.head();
        decide_coverage(
            rules,
            head.method(),
            &head.authority(),
            head.path_and_query(),
            route,
        )
    }
}

/// Reads the request from `--curl`, else from `--har`, else from the single options.
fn read_request(args: &Args) -> Result<GivenRequest, Failure> {
    if let Some(line) = &args.curl {
        let curl = parse_curl(line).map_err(|why| Failure::usage(format!("--curl: {why}")))?;
        return Ok(GivenRequest {
            request: curl.request,
            unexpanded: curl.unexpanded,
        });
    }

    let request = match &args.har {
        Some(file) => har::read(file, args.body.is_some() || args.data.is_some())?,
        None => ClientRequest {
            method: args.method.clone(),
            authority: args.authority.clone(),
            path: args.path.clone().unwrap_or_default(),
            ..ClientRequest::default()
        },
    };
    Ok(GivenRequest {
        request,
        unexpanded: Vec::new(),
    })
}

/// Reads the body of `--body` or `--data`, if one of them is given.
fn read_body(args: &Args) -> Result<Option<Vec<u8>>, Failure> {
    if let Some(path) = &args.body {
        return Ok(Some(File::read(path)?.bytes));
    }
    Ok(args.data.clone().map(String::into_bytes))
}

/// Removes the `host` headers, and makes the last one the authority.
fn move_host_to_authority(request: &mut ClientRequest) {
    let hosts = request.headers.extract_if(.., |(name, _)| name == "host");
    if let Some((_, host)) = hosts.last() {
        request.authority = host;
    }
}

/// Adds `content-length`, unless the body is empty or a header already frames it.
fn add_content_length(request: &mut ClientRequest, body_length: usize) {
    let has_framing = request
        .headers
        .iter()
        .any(|(name, _)| name == "content-length" || name == "transfer-encoding");
    if body_length > 0 && !has_framing {
        request
            .headers
            .push(("content-length".to_owned(), body_length.to_string()));
    }
}

/// The attributes under `request/` that Envoy derives from the pseudo headers.
fn request_properties(request: &ClientRequest) -> [(String, String); 6] {
    let (url_path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
    let properties = [
        ("host", request.authority.as_str()),
        ("method", &request.method),
        ("scheme", &request.scheme),
        ("path", &request.path),
        ("url_path", url_path),
        ("query", query),
    ];
    properties.map(|(name, value)| (format!("request/{name}"), value.to_owned()))
}

/// Builds the headers as Envoy passes them to the filter, with the pseudo headers first.
fn header_block(request: ClientRequest) -> HeaderBlock {
    let pseudo = [
        (":method", request.method),
        (":scheme", request.scheme),
        (":authority", request.authority),
        (":path", request.path),
    ];
    // Only a URL gives a scheme. An empty one is malformed, so the request would run inline.
    let headers = pseudo
        .into_iter()
        .filter(|(name, value)| *name != ":scheme" || !value.is_empty())
        .map(|(name, value)| (name.to_owned(), value))
        .chain(request.headers);
    HeaderBlock::from_pairs(headers)
}

fn find_value(pairs: &[(String, String)], is_wanted: impl Fn(&str) -> bool) -> Option<Vec<u8>> {
    let (_, value) = pairs.iter().find(|(name, _)| is_wanted(name))?;
    Some(value.clone().into_bytes())
}

/// Whether the filter may read this header under any rule, to recognise the protocol or the body.
fn is_protocol_header(name: &str) -> bool {
    let prefixes = ["content-", "grpc-", "mcp-", "ce-"];
    let names = [
        "host",
        "origin",
        "upgrade",
        "connection",
        "transfer-encoding",
    ];
    prefixes.iter().any(|prefix| name.starts_with(prefix)) || names.contains(&name)
}

/// Whether the key, the fingerprint, the scope or a label of `rule` depends on this header.
fn rule_reads_header(rule: &Rule, name: &str) -> bool {
    if rule.header == name || rule.fingerprint.headers.iter().any(|header| header == name) {
        return true;
    }
    if let Scope::Parts(parts) = &rule.scope
        && parts.iter().any(|part| scope_reads_header(part, name))
    {
        return true;
    }

    let key_parts = rule.key_from.iter().flat_map(|source| &source.0);
    let label_parts = rule.labels.values.iter().map(|label| &label.from);
    key_parts.chain(label_parts).any(|part| match part {
        KeyPart::Header(header) => header == name,
        KeyPart::Property(path) => property_reads_header(path, name),
        KeyPart::Query(_) | KeyPart::Body(_) | KeyPart::Protobuf(_) => false,
    })
}

fn scope_reads_header(part: &ScopePart, name: &str) -> bool {
    match part {
        ScopePart::Header(header) => header == name,
        ScopePart::Authorization => name == "authorization",
        ScopePart::Cookie(_) => name == "cookie",
        ScopePart::Property(path) => property_reads_header(path, name),
        ScopePart::JwtClaim { .. } | ScopePart::PeerCertificate(_) | ScopePart::Constant(_) => {
            false
        }
    }
}

/// Whether the attribute at `path` is this request header, or the map of all request headers.
fn property_reads_header(path: &[String], name: &str) -> bool {
    let [root, map, rest @ ..] = path else {
        return false;
    };
    root == "request" && map == "headers" && rest.first().is_none_or(|header| header == name)
}

fn parse_curl(line: &str) -> Result<Curl, String> {
    let curl = Curl::parse_with_variables(line).map_err(|error| error.0)?;
    // Versions of curl differ in how they encode spaces and characters outside ASCII.
    if !curl
        .request
        .path
        .bytes()
        .all(|byte| byte.is_ascii_graphic())
    {
        return Err("the URL has a space or a character outside ASCII: write it with %".to_owned());
    }
    Ok(curl)
}

fn parse_pairs(option: &str, given: &[String]) -> Result<Vec<(String, String)>, Failure> {
    given
        .iter()
        .map(|pair| {
            let (name, value) = pair
                .split_once('=')
                .ok_or_else(|| Failure::usage(format!("{option} {pair:?}: expected NAME=VALUE")))?;
            Ok((name.to_owned(), value.to_owned()))
        })
        .collect()
}
