//! The options of `resolve` that describe the response.

use std::path::PathBuf;
use std::rc::Rc;

use idempotency::config::Rule;
use idempotency::http::grpc::Code;
use idempotency_records::answer::{Answer, Draft};
use idempotency_records::grpc_answer;
use idempotency_records::response::Labels;

use crate::exit::Failure;

/// The options that describe the response.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = clap::ArgGroup::new("answer").args(["status", "grpc_status"]))]
pub struct Args {
    /// Store a response with this HTTP status, which retries then get. Use this if the request took
    /// effect.
    ///
    /// The command needs the configuration for this, because the rule defines what is stored.
    #[arg(long, value_name = "STATUS", required_unless_present_any = ["release", "grpc_status"])]
    status: Option<u16>,
    /// Like --status, but for a gRPC call. Pass OK, NOT_FOUND or another status that the rule
    /// replays. With OK, also pass the response message in --body or --data, as binary protobuf
    /// without gRPC's prefix.
    #[arg(long, value_name = "NAME", value_parser = grpc_answer::parse_code)]
    grpc_status: Option<Code>,
    /// The status message to send with --grpc-status.
    #[arg(
        long,
        value_name = "TEXT",
        requires = "grpc_status",
        conflicts_with = "status"
    )]
    grpc_message: Option<String>,
    /// Confirm that the request was plain HTTP, although its rule also protects gRPC calls. The
    /// record doesn't show which kind of request it was.
    #[arg(long, requires = "status", conflicts_with = "grpc_status")]
    plain_http: bool,
    /// A header of the response. Headers that the rule doesn't store are left out. If the body is
    /// JSON and you pass no content-type, the command adds that header.
    #[arg(long, short = 'H', value_name = "NAME: VALUE", requires = "answer")]
    header: Vec<String>,
    /// A trailer of the response. Trailers that the rule doesn't store are left out.
    #[arg(long, value_name = "NAME: VALUE", requires = "answer")]
    trailer: Vec<String>,
    /// A file with the body of the response, or - for standard input.
    #[arg(long, value_name = "FILE", requires = "answer")]
    pub body: Option<PathBuf>,
    /// The body of the response as text.
    #[arg(
        long,
        value_name = "TEXT",
        requires = "answer",
        conflicts_with = "body"
    )]
    data: Option<String>,
}

impl Args {
    /// Builds the response that the options describe, and checks it against the rule.
    pub fn answer(&self, rule: &Rc<Rule>) -> Result<Answer, Failure> {
        // This refusal has its own exit code, and comes before any error in the options.
        Answer::check_rule(rule)?;
        if self.grpc_status.is_none() && rule.grpc_calls.is_some() && !self.plain_http {
            return Err(Failure::usage(format!(
                "--status: rule {:?} protects gRPC calls, whose clients can't read an HTTP response. Use --grpc-status, or add \
                 --plain-http if the request was no gRPC call",
                rule.name
            )));
        }

        let draft = Draft {
            status: self.status.unwrap_or_default(),
            grpc_status: self.grpc_status,
            grpc_message: self.grpc_message.as_deref(),
            headers: &self.header,
            trailers: &self.trailer,
            body: self.read_body()?,
            labels: Labels {
                status: "--status",
                grpc_status: "--grpc-status",
                grpc_message: "--grpc-message",
                header: "--header",
                trailer: "--trailer",
                body: if self.data.is_some() {
                    "--data"
                } else {
                    "--body"
                },
            },
        };
        Ok(Answer::from_draft(draft, rule)?)
    }

    fn read_body(&self) -> Result<Option<Vec<u8>>, Failure> {
        let Some(file) = &self.body else {
            return Ok(self.data.clone().map(String::into_bytes));
        };
        let read = envoy_yaml::limits::read(file);
        read.map(Some)
            .map_err(|failure| Failure::usage(format!("--body: {failure}")))
    }
}
