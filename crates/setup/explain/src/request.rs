//! A request, as the filter would see it.

use std::rc::Rc;

use envoy_yaml::InputError;
use idempotency::config::{Condition, KeyPart, Rule, Scope, ScopePart};
use idempotency::http::headers::{Attributes, HeaderBlock, RequestHead};
use idempotency::request::policy::{Coverage, RouteOverride, decide_with_headers};
use idempotency::request::scope::attribute_path;
use idempotency_verify::curl::ClientRequest;

/// The request as the filter would see it.
pub struct Request {
    pub headers: HeaderBlock,
    pub body: Vec<u8>,
    pub attributes: GivenAttributes,
    pub route: RouteOverride,
    /// The headers of `--curl` that only a shell could expand, each with its error message.
    unexpanded: Vec<(String, String)>,
}

/// Attributes from the command line.
#[derive(Debug, Default)]
pub struct GivenAttributes {
    pub claims: Vec<(String, String)>,
    pub certificates: Vec<(String, String)>,
    pub properties: Vec<(String, String)>,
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
    /// Adds the pseudo headers and the attributes that Envoy would provide.
    pub fn new(
        mut given: ClientRequest,
        mut attributes: GivenAttributes,
        route: RouteOverride,
        unexpanded: Vec<(String, String)>,
    ) -> Self {
        let body = std::mem::take(&mut given.body);
        move_host_to_authority(&mut given);
        add_content_length(&mut given, body.len());
        attributes.properties.extend(request_properties(&given));

        Self {
            headers: header_block(given),
            body,
            attributes,
            route,
            unexpanded,
        }
    }

    /// Fails if a variable of the shell stands in a header that the filter reads. Returns a warning
    /// for each other one.
    pub fn check_variables(&self, rules: &[Rc<Rule>]) -> Result<Vec<String>, InputError> {
        let rule = match self.coverage(rules, &self.route) {
            Coverage::Covered(rule) => Some(rule),
            Coverage::Bypass(_) | Coverage::Misconfigured => None,
        };

        let mut warnings = Vec::new();
        for (name, why) in &self.unexpanded {
            if is_protocol_header(name) || rule.is_some_and(|rule| rule_reads_header(rule, name)) {
                return Err(InputError(format!("--curl: {why}")));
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
        decide_with_headers(
            rules,
            head.method(),
            &head.authority(),
            head.path_and_query(),
            route,
            &|name| head.headers.first(name).is_some(),
        )
    }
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
