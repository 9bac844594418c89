//! The routes of `run`'s two listeners.

use askama::Template;

use super::key::ForwardedKey;
use crate::address::Address;
use crate::blocks::{Routes, Scalar, Seconds};

/// The names by which the listeners ask for their routes.
pub const INGRESS: &str = "ingress";
pub const EXECUTION: &str = "execution";
/// What Envoy gives a request of HTTP/1.0 without `Host`. It is the empty name, so the filter sees that there is none.
pub const NO_HOST: &str = ".";

#[derive(Template)]
#[template(path = "run/routes.yaml", escape = "none")]
pub struct RoutesFile<'a> {
    pub name: &'static str,
    pub upstream: &'a Address,
    pub forwarded_key: Option<&'a ForwardedKey>,
    /// Whether a route is for gRPC calls, in the order of the routes.
    pub protocols: &'static [bool],
    pub limits: Vec<Limit>,
    pub idle: Seconds,
}

/// How long the service may take.
pub enum Limit {
    /// No limit, once the filter has let the request pass.
    NoneIfUncovered,
    /// The time until the response begins.
    UntilResponse(Seconds),
    /// The time until the response ends.
    Whole(Seconds),
}

/// Makes a listener get the route table `name` from the file at `path`. Nothing is read here.
pub fn from_file(name: &'static str, path: &std::path::Path) -> Routes {
    Routes::File {
        name,
        path: Scalar::from_path(path),
        names_api_version: false,
    }
}
