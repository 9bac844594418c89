//! The options that `init` and `run` share: who the caller is, and how requests are executed.

use std::time::Duration;

use crate::args::duration::parse_duration;

/// The range of `execute_timeout`.
const TIMEOUTS: std::ops::RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_hours(1);

/// The options of `init` and `run` that say how a request is executed.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Execution {
    /// How long the service may take for a request [default: 30s].
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    pub timeout: Option<Duration>,
    /// What a retry gets if Envoy crashed during the first attempt [default: takeover].
    #[arg(long, value_enum, value_name = "WHAT")]
    pub on_abandoned: Option<OnAbandoned>,
    /// Pass responses on as they arrive, for services that stream. A client that disconnects then cancels its request, and
    /// its retry gets 424.
    #[arg(long)]
    pub inline: bool,
    /// Protect unary gRPC calls too, with the key in the metadata idempotency-key. Calls that send a stream are refused.
    /// Messages and JSON bodies are then compared by value, not by their bytes: docs/run.md#grpc.
    #[arg(long)]
    pub grpc: bool,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum OnAbandoned {
    /// After a minute, the request runs again, with the header x-idempotency-attempt: 2.
    Takeover,
    /// The request never runs again: the retry gets 424 until the record expires or you resolve it.
    Retain,
}

/// Who the caller is.
#[derive(Debug, Clone)]
pub enum Scope {
    Header(String),
    Authorization,
    Shared,
}

impl OnAbandoned {
    pub const fn setting(self) -> &'static str {
        match self {
            Self::Takeover => "takeover",
            Self::Retain => "retain",
        }
    }
}

impl Scope {
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            Some(("header", name)) if name.eq_ignore_ascii_case("authorization") => Ok(Self::Authorization),
            Some(("header", name)) if !name.is_empty() => Ok(Self::Header(name.to_owned())),
            None if text == "authorization" => Ok(Self::Authorization),
            None if text == "shared" => Ok(Self::Shared),
            _ => Err("expected header:NAME, authorization or shared".to_owned()),
        }
    }
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_duration(text)?;
    if TIMEOUTS.contains(&timeout) { Ok(timeout) } else { Err("expected 100ms to 1h".to_owned()) }
}
