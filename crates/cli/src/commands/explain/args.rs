//! The arguments of `explain`.

use std::path::PathBuf;

/// Explain what the filter does with a request.
///
/// Shows which rule covers the request and why the others don't, its key, scope and fingerprint,
/// the name of its record, what the client gets for each state of that record, and what happens
/// after each response of the service. It sends nothing.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency explain plugin.json --method POST --path /payments --authority api.example.com \\\n      \
    -H 'Idempotency-Key: order-1' -H 'x-account-id: alice' --data '{\"amount\":100}'\n  \
    idempotency explain envoy.yaml --curl \"curl https://api.example.com/payments -H 'Idempotency-Key: order-1' -d amount=100\"\n  \
    idempotency explain plugin.json --path /shop.Payments/Create -H 'content-type: application/grpc' \\\n      \
    -H 'Idempotency-Key: order-1' --body call.bin\n\n\
    Exit code 0: the request would be forwarded; 1: it would be refused; 2: wrong usage, or a configuration with errors.")]
pub struct Args {
    /// The filter's settings, or an Envoy or mesh file with them [default: idempotency.yaml, or the last output of `protect`].
    pub file: Option<PathBuf>,
    /// The filter to use, if the file has several.
    #[arg(long, value_name = "NAME")]
    pub filter: Option<String>,
    /// The request's method.
    #[arg(short = 'X', long, default_value = "POST")]
    pub method: String,
    /// Path and query as the client sends them.
    #[arg(long, required_unless_present_any = ["curl", "har"])]
    pub path: Option<String>,
    /// The request as a curl command line, such as
    /// `curl -X POST https://api.example.com/payments -H …`.
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["har", "path"])]
    pub curl: Option<String>,
    /// The request as a HAR entry. From a whole HAR file, the last request with an unsafe method is
    /// used.
    #[arg(long, value_name = "FILE", conflicts_with = "path")]
    pub har: Option<PathBuf>,
    /// The host that the client asks for; it is part of the fingerprint by default.
    #[arg(long, default_value = "localhost")]
    pub authority: String,
    /// A header line; may be repeated.
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    pub headers: Vec<String>,
    /// A file with the body; - is standard input. That of a gRPC call is its message with the
    /// 5-byte prefix.
    #[arg(long, value_name = "FILE")]
    pub body: Option<PathBuf>,
    /// The request body as text.
    #[arg(long, value_name = "TEXT", conflicts_with = "body")]
    pub data: Option<String>,
    /// A claim that jwt_authn verified, for a scope with `jwt_claim`.
    #[arg(long = "claim", value_name = "NAME=VALUE")]
    pub claims: Vec<String>,
    /// A field of the client's certificate (uri_san, subject, sha256), for a scope with
    /// `peer_certificate`.
    #[arg(long = "certificate", value_name = "FIELD=VALUE")]
    pub certificates: Vec<String>,
    /// An Envoy attribute, its path with slashes, for a scope with `property`.
    #[arg(long = "property", value_name = "PATH=VALUE")]
    pub properties: Vec<String>,
    /// The rule that the route's metadata names.
    #[arg(long, value_name = "NAME")]
    pub route_rule: Option<String>,
    /// The route's metadata switches the filter off.
    #[arg(long, conflicts_with = "route_rule")]
    pub route_off: bool,
    /// Explain it as under `run --redis URL`, whatever store the file has. No server is asked.
    #[arg(long, value_name = "URL")]
    pub redis: Option<String>,
    /// The same for `run --store`.
    #[arg(long, value_name = "FILE|URL", conflicts_with = "redis")]
    pub store: Option<String>,
}
