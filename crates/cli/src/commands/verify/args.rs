//! The arguments of `verify`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use idempotency_verify::{Check, Options};
use reqwest::header::HeaderName;

/// Test that a live endpoint runs your request only once per key.
///
/// The command sends your request several times with new keys, and checks that each key runs once.
/// These are real requests, and your service executes them. So the command first tells you how many
/// executions it can cause at most, and asks you to confirm. It stops as soon as it finds a double
/// execution.
///
/// The command tests from outside, so it works with any server that accepts an idempotency key. A
/// request with `content-type: application/grpc` is sent as a unary gRPC call.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency verify --distinct /id --curl \"curl https://api.example.com/payments -H 'x-account-id: test' -d amount=1\"\n  \
    idempotency verify --curl @request.txt --other-caller 'x-account-id: other' --also http://127.0.0.1:8081 --dry-run\n\n\
    Exit code 0 means that a retry got the stored response, and that no check failed. Code 1 means that a check failed, \
    or that the checks could not show a replay. Code 2 means wrong usage, code 3 that the server didn't respond, \
    and code 5 that you didn't confirm.")]
pub struct Args {
    /// The request as a curl command line, or @FILE to read the command line from a file.
    ///
    /// The command replaces the request's key with new keys. If the key is in an unusual place,
    /// specify that place with --key-header, --key-field or --config.
    #[arg(
        long,
        value_name = "COMMAND",
        env = "IDEMPOTENCY_VERIFY_CURL",
        hide_env_values = true,
        allow_hyphen_values = true
    )]
    pub curl: String,
    /// The filter's settings, or a file that contains them [default: the file that `protect` last
    /// wrote, if you are in the folder where you ran it].
    ///
    /// The rule that covers the request then tells the checks where the key is, and which behaviour
    /// to expect.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The name of the filter to use, if the file contains several filters.
    #[arg(long, value_name = "NAME")]
    pub filter: Option<String>,
    /// The rule that covers the request. Pass it if the route selects the rule, or if the proxy
    /// rewrites the request before the filter sees it.
    #[arg(long, value_name = "NAME")]
    pub rule: Option<String>,
    /// The header that carries the key [default: Idempotency-Key, or a similar header that the
    /// request has, such as X-Idempotency-Token].
    #[arg(long, value_name = "NAME")]
    pub key_header: Option<HeaderName>,
    /// The query parameter, form field or JSON field that carries the key.
    #[arg(long, value_name = "NAME")]
    pub key_field: Option<String>,
    /// A part of the response that differs for each execution. Pass a JSON pointer such as /id, or
    /// the name of a response header or trailer.
    #[arg(long, value_name = "POINTER|HEADER")]
    pub distinct: Option<String>,
    /// A URL that returns the number of executions so far. The command sends it a GET without
    /// credentials.
    #[arg(long, value_name = "URL")]
    pub count: Option<String>,
    /// A JSON pointer to the number, if the URL of --count returns JSON.
    #[arg(long, value_name = "POINTER", requires = "count")]
    pub count_pointer: Option<String>,
    /// How long it may take until the URL of --count includes a new execution.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_bounded_duration)]
    pub count_wait: Duration,
    /// The response header that marks a replay, if the server doesn't use one of the usual headers.
    #[arg(long, value_name = "NAME")]
    pub replay_header: Option<HeaderName>,
    /// A header that makes the request come from a different caller, or @FILE with one header per
    /// line. Can be repeated.
    #[arg(
        long,
        value_name = "NAME: VALUE",
        env = "IDEMPOTENCY_VERIFY_OTHER_CALLER",
        hide_env_values = true
    )]
    pub other_caller: Vec<String>,
    /// The scheme, host and port of a second proxy to test. That proxy gets your request, including
    /// its credentials. Can be repeated.
    #[arg(long, value_name = "URL")]
    pub also: Vec<String>,
    /// A request that your service answers with 5xx, as a curl command line or @FILE. Together with
    /// --count, it shows whether a proxy retries failed requests.
    #[arg(
        long,
        value_name = "COMMAND",
        env = "IDEMPOTENCY_VERIFY_FAILING",
        hide_env_values = true,
        requires = "count"
    )]
    pub failing: Option<String>,
    /// The checks to skip. All other checks depend on the checks `retry` and `new-key`.
    #[arg(long, value_name = "CHECK", value_delimiter = ',', value_parser = check_parser())]
    pub skip: Vec<Check>,
    /// How many requests the check `race` sends at once.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(2..=200))]
    pub concurrency: u16,
    /// The time limit for each request. It also limits how long the command waits for a request
    /// that is still in flight.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_bounded_duration)]
    pub timeout: Duration,
    /// Also exit with code 1 if a check is not testable, or if the retry in the check `hang-up`
    /// gets no result.
    #[arg(long)]
    pub strict: bool,
    /// Write the results of the checks to this file as JUnit XML.
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// List the requests, and send nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Don't ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
    /// The chart's test pod gets this if something else than `helm test` has created it.
    #[arg(long, env = "IDEMPOTENCY_VERIFY_REFUSAL", hide = true)]
    pub refusal: Option<String>,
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
    let duration =
        idempotency::config::parse_any_duration(text).filter(|duration| allowed.contains(duration));
    duration.ok_or_else(|| "expected a duration from 1ms to 1h, such as 5s".to_owned())
}
