//! Decides whether a reply is the response of the record that was asked about.

use std::rc::Rc;

use idempotency::config::{Rule, StatusMeaning};
use idempotency::http::grpc::{Code, STATUS as GRPC_STATUS};
use idempotency::http::headers::HeaderBlock;
use idempotency_grpc as grpc;
use idempotency_records::answer::{Answer, Draft};
use idempotency_records::record::Found;
use idempotency_records::response::Labels;

use crate::client::{Body, CONTROL, Reply};

const GRPC_MESSAGE: &str = "grpc-message";
const PART_NAMES: Labels = Labels {
    status: "the status",
    grpc_status: GRPC_STATUS,
    grpc_message: GRPC_MESSAGE,
    header: "a header",
    trailer: "a trailer",
    body: "the body",
};

/// What a reply means. No text in it has a value of the record's labels, or a part of the reply's
/// body.
pub enum Verdict {
    Complete(Box<Answer>),
    /// The service has answered without a response to store, so the record stays as it is.
    Open,
    /// The HTTP status says that the query has failed.
    Error(u16),
    /// The service wants something that is not done, for this reason.
    Declined(String),
}

/// How a gRPC call has ended.
struct CallStatus {
    code: Code,
    message: Option<String>,
}

/// Decides what the service's reply means for the record, by its control header and its status.
/// `rule` is the record's, if the configuration has it.
pub fn decide(reply: Reply, found: &Found, rule: Option<&Rc<Rule>>) -> Verdict {
    let Ok(directives) = reply.directives else {
        return Verdict::Declined(format!("{CONTROL} is malformed"));
    };

    match directives.outcome {
        None if (200..300).contains(&reply.status) => Verdict::Open,
        None => Verdict::Error(reply.status),
        Some(StatusMeaning::Failure) => Verdict::Open,
        Some(StatusMeaning::Release) => Verdict::Declined(
            "outcome=release is never obeyed, because the request may still take effect. Close the key in the service, and \
             answer with outcome=complete"
                .to_owned(),
        ),
        Some(StatusMeaning::Replay) if directives.omits_response => {
            Verdict::Declined("response=omit leaves nothing to store".to_owned())
        }
        Some(StatusMeaning::Replay) => match build_answer(reply, found, rule) {
            Ok(answer) => Verdict::Complete(Box::new(answer)),
            Err(why) => Verdict::Declined(why),
        },
    }
}

/// Builds the response to store from a reply that says `outcome=complete`, or says why it can't be
/// stored.
fn build_answer(reply: Reply, found: &Found, rule: Option<&Rc<Rule>>) -> Result<Answer, String> {
    let rule = rule.ok_or("the record names no rule of this configuration")?;
    let name = &rule.name;

    if !found.labels.identify_request() {
        return Err(match found.labels.sealed_with() {
            Some(id) => {
                format!(
                    "the record's labels are encrypted with the key {id:?}, which can't open them here"
                )
            }
            None => format!(
                "a record of rule {name:?} lacks its key or its caller among its labels, so the answer may be another caller's"
            ),
        });
    }

    let body = match reply.body {
        Body::Whole(body) => body,
        Body::TooLarge | Body::Unread => {
            return Err(format!(
                "the body is larger than max_response_body_bytes of rule {name:?}"
            ));
        }
        Body::Undelimited => {
            return Err(
                "the body has no content-length and is not chunked, so it may be cut off"
                    .to_owned(),
            );
        }
    };

    let call = call_status(reply.status, &reply.headers, rule)?;
    let code = call.as_ref().map(|call| call.code);
    // A call that has failed has no message, not even an empty one.
    let has_failed = code.is_some_and(|code| code != Code::Ok);
    let body = if has_failed && body.is_empty() {
        None
    } else {
        Some(body)
    };

    let draft = Draft {
        status: reply.status,
        grpc_status: code,
        grpc_message: call.as_ref().and_then(|call| call.message.as_deref()),
        headers: &lines(&reply.headers)?,
        trailers: &[],
        body,
        labels: PART_NAMES,
    };
    Answer::from_draft(draft, rule).map_err(|error| error.message)
}

/// Reads the gRPC status of a reply, or returns `None` for a plain HTTP answer. Under a rule for
/// gRPC calls the status is required: a record doesn't show whether its request was such a call,
/// whose client couldn't read an HTTP response.
fn call_status(
    status: u16,
    headers: &HeaderBlock,
    rule: &Rule,
) -> Result<Option<CallStatus>, String> {
    if rule.grpc_calls.is_none() && headers.first(GRPC_STATUS).is_none() {
        return Ok(None);
    }

    if status == 200
        && let Some(said) = grpc::Status::read(|name| headers.first(name))
        && let Some(code) = said.code()
    {
        return Ok(Some(CallStatus {
            code,
            message: said.message,
        }));
    }

    Err(format!(
        "under rule {:?}, the answer for a gRPC call needs the status 200 and a valid {GRPC_STATUS}",
        rule.name
    ))
}

/// The headers as lines, without those that are meant for `settle`: a rule without the setting
/// `control` would keep them.
fn lines(headers: &HeaderBlock) -> Result<Vec<String>, String> {
    let for_settle = [CONTROL, GRPC_STATUS, GRPC_MESSAGE].map(str::as_bytes);

    let mut lines = Vec::new();
    for (name, value) in headers.iter() {
        if for_settle.contains(&name) {
            continue;
        }
        let line = String::from_utf8([name, b": ", value].concat());
        lines.push(line.map_err(|_| "a header is not UTF-8")?);
    }
    Ok(lines)
}
