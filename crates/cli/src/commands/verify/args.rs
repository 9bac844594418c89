//! The arguments of `verify`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use idempotency_verify::{Check, Options};
use reqwest::header::HeaderName;

/// Test a running endpoint from outside, with a request of your own.
///
/// Sends the request several times with fresh keys, and checks that each key runs once. The
/// requests are real: it states the most executions that it can cause, asks before it begins, and
/// stops at the first double execution. It works on any server that takes an idempotency key. A
/// request with `content-type: application/grpc` is sent as a unary gRPC call.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency verify --distinct /id --curl \"curl https://api.example.com/payments -H 'x-account-id: test' -d amount=1\"\n  \
    idempotency verify --curl @request.txt --other-caller 'x-account-id: other' --also http://127.0.0.1:8081 --dry-run\n\n\
    Exit code 0: a retry is replayed, and no check failed; 1: a check failed, or nothing was shown; 2: wrong usage; \
    3: the server didn't respond; 5: not confirmed.")]
pub struct Args {
    /// The request as a curl command line, or @FILE with one. Its key is replaced; locate an
    /// unusual key with --key-header, --key-field or --config.
    #[arg(
        long,
        value_name = "COMMAND",
        env = "IDEMPOTENCY_VERIFY_CURL",
        hide_env_values = true,
        allow_hyphen_values = true
    )]
    pub curl: String,
    /// The filter's configuration, or a file that contains it. The checks then take the key's place
    /// from the request's rule, and expect what that rule promises [default: the last output of `protect`, in its folder].
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The filter to use, if the file has several.
    #[arg(long, value_name = "NAME")]
    pub filter: Option<String>,
    /// The rule, if the route names it, or if the proxy rewrites the request in front of the
    /// filter.
    #[arg(long, value_name = "NAME")]
    pub rule: Option<String>,
    /// The header that carries the key [default: Idempotency-Key, or one of the request such as
    /// X-Idempotency-Token].
    #[arg(long, value_name = "NAME")]
    pub key_header: Option<HeaderName>,
    /// The query parameter, form field or JSON field that carries the key.
    #[arg(long, value_name = "NAME")]
    pub key_field: Option<String>,
    /// What differs for each execution: a JSON pointer into the response, such as /id, or a
    /// response header or trailer.
    #[arg(long, value_name = "POINTER|HEADER")]
    pub distinct: Option<String>,
    /// A URL that tells the number of executions so far. It gets a GET without credentials.
    #[arg(long, value_name = "URL")]
    pub count: Option<String>,
    /// Where the number is, if --count responds with JSON.
    #[arg(long, value_name = "POINTER", requires = "count")]
    pub count_pointer: Option<String>,
    /// How long an execution may take to show in --count.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_bounded_duration)]
    pub count_wait: Duration,
    /// The response header that marks a replay, if it is none of the usual ones.
    #[arg(long, value_name = "NAME")]
    pub replay_header: Option<HeaderName>,
    /// A header that makes the request another caller's, or @FILE with one on each line; may be
    /// repeated.
    #[arg(
        long,
        value_name = "NAME: VALUE",
        env = "IDEMPOTENCY_VERIFY_OTHER_CALLER",
        hide_env_values = true
    )]
    pub other_caller: Vec<String>,
    /// Scheme, host and port of a second proxy; may be repeated. It gets the request with its
    /// credentials.
    #[arg(long, value_name = "URL")]
    pub also: Vec<String>,
    /// A curl command line, or @FILE, that the service answers with 5xx. With --count, it shows
    /// whether a proxy retries.
    #[arg(
        long,
        value_name = "COMMAND",
        env = "IDEMPOTENCY_VERIFY_FAILING",
        hide_env_values = true,
        requires = "count"
    )]
    pub failing: Option<String>,
    /// Checks to leave out. The others need retry and new-key.
    #[arg(long, value_name = "CHECK", value_delimiter = ',', value_parser = check_parser())]
    pub skip: Vec<Check>,
    /// How many requests the race sends at once.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(2..=200))]
    pub concurrency: u16,
    /// The limit for each request, and for the wait for one that is in flight.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_bounded_duration)]
    pub timeout: Duration,
    /// Exit with 1 if a check is not testable, or the retry after a hang-up gets no result.
    #[arg(long)]
    pub strict: bool,
    /// Write the verdicts to this file as JUnit XML.
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// List the requests, and send nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Don't ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
}

impl Args {
    pub fn options(&self) -> Options {
        Options {
            curl: self.curl.clone(),
            rule: self.rule.clone(),
            key_header: self.key_header.clone(),
            key_field: self.key_field.clone(),
            distinct: self.distinct.clone(),
            count: self.count.clone(),
            count_pointer: self.count_pointer.clone(),
            count_wait: self.count_wait,
            replay_header: self.replay_header.clone(),
            other_caller: self.other_caller.clone(),
            also: self.also.clone(),
            failing: self.failing.clone(),
            skip: self.skip.clone(),
            concurrency: self.concurrency,
            timeout: self.timeout,
            strict: self.strict,
        }
    }
}

fn check_parser() -> impl TypedValueParser<Value = Check> {
    let find = |name: String| {
        Check::ALL
            .into_iter()
            .find(|check| check.name() == name)
            .ok_or("no such check")
    };
    PossibleValuesParser::new(Check::ALL.map(Check::name)).try_map(find)
}

fn parse_bounded_duration(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(1)..=Duration::from_secs(3600);
    let duration = humantime::parse_duration(text)
        .ok()
        .filter(|duration| allowed.contains(duration));
    duration.ok_or_else(|| "expected a duration from 1ms to 1h, such as 5s".to_owned())
}
