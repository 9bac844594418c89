//! Gets the metrics of one proxy.

use std::fmt;
use std::path::Path;

use envoy_yaml::File;
use reqwest::Method;
use url::Position;

use super::metrics::Metrics;
use crate::address::{Address, PATIENCE};
use crate::client::Admin;
use crate::error::Error;

const ENVOYS_PATH: &str = "/stats/prometheus";
const RUNS_PATH: &str = "/metrics";

#[derive(PartialEq)]
pub enum Source {
    StandardInput,
    Proxy(Address),
}

impl Source {
    pub fn parse_all(arguments: &[String]) -> Result<Vec<Self>, Error> {
        let mut sources = Vec::new();

        for argument in arguments {
            let source = Self::parse(argument).map_err(|expected| {
                Error::usage(format!(
                    "{expected}. If the metrics are in a file, or need TLS or a login, \
                    pipe them into `idempotency shadow -`"
                ))
            })?;
            if sources.contains(&source) {
                return Err(Error::usage(format!("{source} is given twice")));
            }
            sources.push(source);
        }

        Ok(sources)
    }

    fn parse(argument: &str) -> Result<Self, &'static str> {
        match argument {
            "-" => Ok(Self::StandardInput),
            // The name of a file would pass for that of a host.
            _ if !argument.contains(':') => Err("expected a URL, such as http://127.0.0.1:9901"),
            _ => Address::parse(argument).map(Self::Proxy),
        }
    }

    pub fn read(&self) -> Result<Metrics, Error> {
        match self {
            Self::StandardInput => {
                let file =
                    File::read(Path::new("-")).map_err(|error| Error::unreachable(error.0))?;
                Metrics::parse(&file.text().map_err(|error| Error::unreachable(error.0))?)
                    .map_err(Error::unreachable)
            }
            Self::Proxy(address) => {
                let text = fetch(address).map_err(|cause| {
                    Error::unreachable(format!(
                        "{cause}. Check that the address is correct, and that the proxy is running"
                    ))
                })?;
                Metrics::parse(&text).map_err(Error::unreachable)
            }
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StandardInput => f.write_str("standard input"),
            // A query may hold a token.
            Self::Proxy(Address::Url(url)) => {
                f.write_str(url[..Position::AfterPath].trim_end_matches('/'))
            }
            Self::Proxy(socket @ Address::Socket(_)) => socket.fmt(f),
        }
    }
}

fn fetch(address: &Address) -> Result<String, Error> {
    let admin = Admin::at(address)?.with_timeout(PATIENCE);
    let Address::Url(url) = address else {
        return admin.prometheus();
    };

    let query = &url[Position::AfterPath..Position::AfterQuery];
    let get = |path: &str| admin.call(Method::GET, &format!("{path}{query}"));

    if url.path() == "/" {
        get(ENVOYS_PATH).or_else(|cause| get(RUNS_PATH).map_err(|_| cause))
    } else {
        get("")
    }
}
