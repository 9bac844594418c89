//! The request of the command line, as the filter would see it.

use std::rc::Rc;

use idempotency::config::{KeyPart, Rule, Scope, ScopePart};
use idempotency::http::headers::{Attributes, HeaderBlock, RequestHead};
use idempotency::request::policy::{Coverage, RouteOverride, decide_coverage};
use idempotency_manifest::File;
use idempotency_verify::curl::{ClientRequest, Curl};

use super::args::Args;
use super::har;
use crate::exit::Failure;

/// The request as the filter would see it.
pub struct Request {
    pub headers: HeaderBlock,
    pub body: Vec<u8>,
    pub attributes: ConnectionFacts,
    pub route: RouteOverride,
    /// As in [`Curl`].
    unexpanded: Vec<(String, String)>,
}

/// Attributes from the command line.
#[derive(Debug, Default)]
pub struct ConnectionFacts {
    claims: Vec<(String, String)>,
    certificates: Vec<(String, String)>,
    properties: Vec<(String, String)>,
}

impl Attributes for ConnectionFacts {
    fn attribute(&self, path: &[&str]) -> Option<Vec<u8>> {
        let find = |list: &[(String, String)], wanted: &dyn Fn(&str) -> bool| {
            list.iter()
                .find(|(name, _)| wanted(name))
                .map(|(_, value)| value.clone().into_bytes())
        };
        let named = match path {
            ["metadata", .., claim] => find(&self.claims, &|name| name == *claim),
            // connection.uri_san_peer_certificate and the like
            ["connection", field] => find(&self.certificates, &|name| field.starts_with(name)),
            _ => None,
        };
        named.or_else(|| {
            find(&self.properties, &|name| {
                name.split('/').eq(path.iter().copied())
            })
        })
    }
}

impl Request {
    pub fn new(args: &Args) -> Result<Self, Failure> {
        let mut unexpanded = Vec::new();
        let mut given = match (&args.curl, &args.har) {
            (Some(line), _) => {
                let curl =
                    parse_curl(line).map_err(|why| Failure::usage(format!("--curl: {why}")))?;
                unexpanded = curl.unexpanded;
                curl.request
            }
            (None, Some(file)) => har::read(file, args.body.is_some() || args.data.is_some())?,
            (None, None) => ClientRequest {
                method: args.method.clone(),
                authority: args.authority.clone(),
                path: args.path.clone().unwrap_or_default(),
                ..ClientRequest::default()
            },
        };
        let body = match (&args.body, &args.data) {
            (Some(path), _) => File::read(path)?.bytes,
            (None, Some(text)) => text.clone().into_bytes(),
            (None, None) => std::mem::take(&mut given.body),
        };
        for line in &args.headers {
            given
                .header(line)
                .ok_or_else(|| Failure::usage(format!("-H {line:?}: expected NAME: VALUE")))?;
        }
        let ClientRequest {
            method,
            scheme,
            authority,
            path,
            headers: mut lines,
            ..
        } = given;
        let host = lines.extract_if(.., |(name, _)| name == "host").last();
        let authority = host.map_or(authority, |(_, value)| value);
        let says_length =
            |(name, _): &(String, String)| name == "content-length" || name == "transfer-encoding";
        if !body.is_empty() && !lines.iter().any(says_length) {
            lines.push(("content-length".to_owned(), body.len().to_string()));
        }
        let mut properties = pairs("--property", &args.properties)?;
        let (url_path, query) = path.split_once('?').unwrap_or((&path, ""));
        let of_request = [
            ("host", &*authority),
            ("method", &method),
            ("scheme", &scheme),
            ("path", &path),
            ("url_path", url_path),
            ("query", query),
        ];
        properties
            .extend(of_request.map(|(name, value)| (format!("request/{name}"), value.to_owned())));
        let pseudo = [
            (":method", &method),
            (":scheme", &scheme),
            (":authority", &authority),
            (":path", &path),
        ];
        let all = pseudo
            .map(|(name, value)| (name.to_owned(), value.clone()))
            .into_iter()
            .chain(lines);
        Ok(Self {
            headers: HeaderBlock::from_pairs(all),
            body,
            attributes: ConnectionFacts {
                claims: pairs("--claim", &args.claims)?,
                certificates: pairs("--certificate", &args.certificates)?,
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

    /// Fails if a variable of the shell stands in a header that the filter reads. Returns a warning for each other one.
    pub fn check_variables(&self, rules: &[Rc<Rule>]) -> Result<Vec<String>, Failure> {
        let rule = if let Coverage::Covered(rule) = self.covered_by(rules, &self.route) {
            Some(rule)
        } else {
            None
        };
        let check = |(name, why): &(String, String)| {
            if is_of_protocol(name) || rule.is_some_and(|rule| reads(rule, name)) {
                return Err(Failure::usage(format!("--curl: {why}")));
            }
            Ok(format!(
                "--curl: the header {name} has something that only a shell can expand, but no rule reads it"
            ))
        };
        self.unexpanded.iter().map(check).collect()
    }

    pub fn head(&self) -> RequestHead<'_> {
        RequestHead {
            headers: &self.headers,
            attributes: &self.attributes,
        }
    }

    pub fn covered_by<'c>(&self, rules: &'c [Rc<Rule>], route: &RouteOverride) -> Coverage<'c> {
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

fn is_of_protocol(name: &str) -> bool {
    ["content-", "grpc-", "mcp-", "ce-"]
        .iter()
        .any(|start| name.starts_with(start))
        || [
            "host",
            "origin",
            "upgrade",
            "connection",
            "transfer-encoding",
        ]
        .contains(&name)
}

fn reads(rule: &Rule, name: &str) -> bool {
    let in_property = |path: &[String]| matches!(path, [of, all, rest @ ..] if of == "request" && all == "headers" && rest.first().is_none_or(|it| it == name));
    let in_scope = |part: &ScopePart| match part {
        ScopePart::Header(own) => own == name,
        ScopePart::Authorization => name == "authorization",
        ScopePart::Cookie(_) => name == "cookie",
        ScopePart::Property(path) => in_property(path),
        ScopePart::JwtClaim { .. } | ScopePart::PeerCertificate(_) | ScopePart::Constant(_) => {
            false
        }
    };
    let mut parts = rule
        .key_from
        .iter()
        .flat_map(|source| &source.0)
        .chain(rule.labels.values.iter().map(|label| &label.from));
    rule.header == name
        || rule.fingerprint.headers.iter().any(|own| own == name)
        || matches!(&rule.scope, Scope::Parts(parts) if parts.iter().any(in_scope))
        || parts.any(|part| {
            matches!(part, KeyPart::Header(own) if own == name)
                || matches!(part, KeyPart::Property(path) if in_property(path))
        })
}

fn parse_curl(line: &str) -> Result<Curl, String> {
    let curl = Curl::parse_with_variables(line)?;
    // Versions of curl differ in what they send for these.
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

fn pairs(option: &str, given: &[String]) -> Result<Vec<(String, String)>, Failure> {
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
