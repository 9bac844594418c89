//! Makes an operator's response that of a gRPC call. It refuses what a client could not read, since
//! retries would get it until the record expires.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use idempotency::config::{Rule, StatusMeaning};
use idempotency::http::grpc::{Code, STATUS, encode_message};
use idempotency::request::grpc::unary_message;
use idempotency_grpc as grpc;

use crate::response::{Labels, Response};

#[derive(Debug, thiserror::Error)]
#[error("expected one of {}", Code::ALL.map(Code::name).join(", "))]
pub struct UnknownCode;

pub fn parse_code(text: &str) -> Result<Code, UnknownCode> {
    let code = match text.parse() {
        Ok(number) => Code::from_number(number),
        Err(_) => Code::from_name(text),
    };
    code.ok_or(UnknownCode)
}

/// Turns `response` into that of a gRPC call that ends with `code`: checks it, frames its message,
/// and adds the content-type and the status trailers. `text` becomes `grpc-message`.
pub(crate) fn complete(
    response: &mut Response,
    code: Code,
    text: Option<&str>,
    rule: &Rule,
    labels: &Labels,
) -> Result<(), String> {
    let Labels {
        grpc_status,
        grpc_message,
        header,
        ..
    } = labels;

    check_rule(code, rule, labels).map_err(|why| format!("{grpc_status}: {why}"))?;
    check_metadata(response, labels)?;

    let content_type = response.ensure_content_type(grpc::CONTENT_TYPE);
    if !grpc::is_grpc(content_type.as_bytes()) {
        return Err(format!(
            "{header}: the content-type of a call is application/grpc, or application/grpc+FORMAT"
        ));
    }

    if code == Code::Ok {
        let Some(message) = &response.body else {
            return Err(
                "--grpc-status: OK needs the response's message in --body, or --data '' for an empty one"
                    .to_owned(),
            );
        };
        response.body = Some(framed(message, &content_type, labels)?);
    } else if response.body.is_some() {
        return Err(format!(
            "{grpc_status}: a call that ends with {code} has no body; give its text in {grpc_message}"
        ));
    }

    response
        .trailers
        .push((STATUS.to_owned(), code.number().to_string()));
    if let Some(text) = text {
        response
            .trailers
            .push(("grpc-message".to_owned(), encode_message(text)));
    }
    Ok(())
}

/// Fails unless the rule replays gRPC calls that end with `code`, and keeps the headers that a
/// client needs.
fn check_rule(code: Code, rule: &Rule, labels: &Labels) -> Result<(), String> {
    let name = &rule.name;
    let Some(calls) = &rule.grpc_calls else {
        return Err(format!(
            "rule {name:?} doesn't protect gRPC calls, so use {}",
            labels.status
        ));
    };

    if calls.meaning(code.number()) != StatusMeaning::Replay {
        return Err(format!(
            "{code} is not one that rule {name:?} replays: see its grpc_replay_statuses"
        ));
    }

    let is_needed = |dropped: &&String| ["content-type", STATUS].contains(&dropped.as_str());
    match rule.drop_response_headers.iter().find(is_needed) {
        Some(dropped) => Err(format!(
            "rule {name:?} doesn't keep {dropped}, which a client needs"
        )),
        None => Ok(()),
    }
}

/// Fails if a header or trailer sets the status, which has its own options, or if a `-bin` value is
/// not base64.
fn check_metadata(response: &Response, labels: &Labels) -> Result<(), String> {
    let of_the_status = [
        (STATUS, labels.grpc_status),
        ("grpc-message", labels.grpc_message),
    ];

    for (name, value) in response.headers.iter().chain(&response.trailers) {
        if let Some((_, label)) = of_the_status.iter().find(|(field, _)| field == name) {
            return Err(format!("{name}: give it with {label}"));
        }

        if name.ends_with("-bin") && !value.split(',').all(is_base64) {
            return Err(format!(
                "{name}: expected base64, as in all metadata whose name ends with -bin"
            ));
        }
    }

    Ok(())
}

fn is_base64(text: &str) -> bool {
    STANDARD_NO_PAD
        .decode(text.trim().trim_end_matches('='))
        .is_ok()
}

/// Puts gRPC's prefix before a message. Fails if the content-type says protobuf and the message is
/// not.
fn framed(message: &[u8], content_type: &str, labels: &Labels) -> Result<Vec<u8>, String> {
    if grpc::is_protobuf(content_type.as_bytes()) && !grpc::has_fields(message) {
        return Err(if unary_message(message).is_ok() {
            "the message begins with gRPC's prefix: leave out its first 5 bytes, as `tail -c +6` does"
                .to_owned()
        } else {
            format!(
                "the message is not binary protobuf: `protoc --encode` makes that of text. For another format, set content-type \
             with {}",
                labels.header
            )
        });
    }

    grpc::frame(message).ok_or_else(|| "the message is too long for gRPC".to_owned())
}
