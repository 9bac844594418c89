//! The arguments of `explain`.

use std::path::PathBuf;

/// Explain what the filter does with a request.
///
/// The command shows which rule covers the request, and why the other rules don't. It prints the
/// request's key, scope, fingerprint and record ID. It also shows what the client gets in each
/// state of the record, and what happens after each response of your service. The command sends
/// nothing over the network.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency explain plugin.json --method POST --path /payments --authority api.example.com \\\n      \
    -H 'Idempotency-Key: order-1' -H 'x-account-id: alice' --data '{\"amount\":100}'\n  \
    idempotency explain envoy.yaml --curl \"curl https://api.example.com/payments -H 'Idempotency-Key: order-1' -d amount=100\"\n  \
    idempotency explain plugin.json --path /shop.Payments/Create -H 'content-type: application/grpc' \\\n      \
    -H 'Idempotency-Key: order-1' --body call.bin\n\n\
    Exit code 0 means that the filter would forward the request, and code 1 that the filter would refuse it. \
    Code 2 means wrong usage, or a configuration with errors.")]
pub struct Args {
    /// A file with the filter's settings, or an Envoy or mesh file that contains them [default:
    /// idempotency.yaml, or the file that `protect` last wrote].
    pub file: Option<PathBuf>,
    /// The name of the filter to use, if the file contains several filters.
    #[arg(long, value_name = "NAME")]
    pub filter: Option<String>,
    /// The request's method.
    #[arg(short = 'X', long, default_value = "POST")]
    pub method: String,
    /// The path and query, as the client sends them.
    #[arg(long, required_unless_present_any = ["curl", "har"])]
    pub path: Option<String>,
    /// The request as a curl command line, such as
    /// `curl -X POST https://api.example.com/payments -H …`.
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["har", "path"])]
    pub curl: Option<String>,
    /// A file with the request as a HAR entry. If you pass a whole HAR file, the command uses its
    /// last request with an unsafe method, such as POST.
    #[arg(long, value_name = "FILE", conflicts_with = "path")]
    pub har: Option<PathBuf>,
    /// The host that the client sends the request to. By default, the host is part of the
    /// fingerprint.
    #[arg(long, default_value = "localhost")]
    pub authority: String,
    /// A request header. Can be repeated.
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    pub headers: Vec<String>,
    /// A file with the request body, or - for standard input. The body of a gRPC call is its
    /// message, including the 5-byte prefix.
    #[arg(long, value_name = "FILE")]
    pub body: Option<PathBuf>,
    /// The request body as text.
    #[arg(long, value_name = "TEXT", conflicts_with = "body")]
    pub data: Option<String>,
    /// A claim that jwt_authn has verified. Pass it if the scope uses `jwt_claim`.
    #[arg(long = "claim", value_name = "NAME=VALUE")]
    pub claims: Vec<String>,
    /// A field of the client's certificate (uri_san, subject or sha256). Pass it if the scope uses
    /// `peer_certificate`.
    #[arg(long = "certificate", value_name = "FIELD=VALUE")]
    pub certificates: Vec<String>,
    /// An Envoy attribute, with slashes between the segments of its path. Pass it if the scope uses
    /// `property`.
    #[arg(long = "property", value_name = "PATH=VALUE")]
    pub properties: Vec<String>,
    /// Assume that the route's metadata selects this rule.
    #[arg(long, value_name = "NAME")]
    pub route_rule: Option<String>,
    /// Assume that the route's metadata switches the filter off.
    #[arg(long, conflicts_with = "route_rule")]
    pub route_off: bool,
    /// Use the settings as `run --redis URL` would, whichever store the file specifies. The command
    /// doesn't connect to the store.
    #[arg(long, value_name = "URL")]
    pub redis: Option<String>,
    /// Like --redis, but use the settings as `run --store` would.
    #[arg(long, value_name = "FILE|URL", conflicts_with = "redis")]
    pub store: Option<String>,
}
