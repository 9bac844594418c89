//! Reads the request of the command line.

use envoy_yaml::File;
use idempotency::request::policy::RouteOverride;
use idempotency_explain::{GivenAttributes, Request, har};
use idempotency_verify::curl::{ClientRequest, Curl};

use super::args::Args;
use crate::exit::Failure;

/// The request of `--curl`, `--har` or the single options, before `-H` and the body are applied.
struct GivenRequest {
    request: ClientRequest,
    /// The headers that only a shell could expand, each with its error message.
    unexpanded: Vec<(String, String)>,
}

pub fn read(args: &Args) -> Result<Request, Failure> {
    let GivenRequest {
        request: mut given,
        unexpanded,
    } = read_request(args)?;
    if let Some(body) = read_body(args)? {
        given.body = body;
    }
    for line in &args.headers {
        given
            .add_header_line(line)
            .ok_or_else(|| Failure::usage(format!("-H {line:?}: expected NAME: VALUE")))?;
    }

    let attributes = GivenAttributes {
        claims: parse_pairs("--claim", &args.claims)?,
        certificates: parse_pairs("--certificate", &args.certificates)?,
        properties: parse_pairs("--property", &args.properties)?,
    };
    let route = match &args.route_rule {
        Some(name) => RouteOverride::Rule(name.clone().into_bytes()),
        None if args.route_off => RouteOverride::Off,
        None => RouteOverride::None,
    };
    Ok(Request::new(given, attributes, route, unexpanded))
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
