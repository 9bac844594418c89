//! Classifies a gRPC response by its status, which comes last: in the trailers, or in a head that
//! is the whole response.
//!
//! A response of the second kind is called trailers-only. A pushback is the header
//! `grpc-retry-pushback-ms`, with which a server asks for a retry after a delay.

use percent_encoding::percent_decode;

use super::intermediary::{
    MAX_ERROR_PREFIX_BYTES, is_envoy, is_never_processed, is_passed_on_by_envoy,
};
use super::request_checksums::REFUSED_REQUEST_HEADER;
use super::verdict::Verdict;
use crate::config::{Rule, StatusMeaning};
use crate::encoding::digits::parse_decimal;
use crate::http::grpc::{Code, STATUS};
use crate::http::header_names::REFUSAL_HEADER;
use crate::http::headers::HeaderBlock;
use crate::http::protocol::is_grpc;
use crate::record::Reason;

const MESSAGE: &str = "grpc-message";
pub(super) const PUSHBACK: &str = "grpc-retry-pushback-ms";

/// What the head of a gRPC response contributes to its verdict.
#[derive(Debug)]
pub(super) struct GrpcHead {
    /// The lines in which the service speaks about its record. `None` if the response is not the
    /// service's, or the rule reads none.
    directives: Option<HeaderBlock>,
    /// The head has the headers of a refusal that is about another call.
    passes_on_refusal: bool,
    /// The header that names the server of the upstream.
    server_header: &'static str,
}

/// How a gRPC response ended.
#[derive(Clone, Copy)]
pub(super) enum Ending<'a> {
    /// The head is the whole response.
    TrailersOnly(&'a HeaderBlock),
    Trailers {
        trailers: &'a HeaderBlock,
        after_messages: bool,
    },
    /// The response has no trailers, for this reason.
    Missing(Reason),
}

/// Whether a response is one of gRPC, under a rule that protects such calls.
pub(super) fn is_protected_grpc(rule: &Rule, headers: &HeaderBlock) -> bool {
    rule.grpc_calls.is_some() && is_grpc(headers)
}

/// Returns the status, unless it is missing, repeated or no number.
pub(super) fn code_of(lines: &HeaderBlock) -> Option<u32> {
    parse_decimal(single_line(lines, STATUS)?)?.try_into().ok()
}

/// Returns the beginning of the decoded `grpc-message`, where Envoy puts the text of its own
/// errors.
pub(super) fn message_of(lines: &HeaderBlock) -> Vec<u8> {
    let texts = lines
        .lines(MESSAGE)
        .flat_map(|line| std::iter::once(b'\n').chain(percent_decode(line)));
    texts.skip(1).take(MAX_ERROR_PREFIX_BYTES).collect()
}

/// Returns the value of a header that occurs exactly once.
fn single_line<'a>(lines: &'a HeaderBlock, name: &str) -> Option<&'a [u8]> {
    let value = lines.first(name)?;
    (lines.lines(name).count() == 1).then_some(value)
}

/// Returns the reason to record if a response with this status and ending counts as a failure.
fn failure_reason(code: Option<u32>, ending: Ending<'_>) -> Reason {
    match code {
        // After these two, the handler may still finish.
        Some(code) if code == Code::Cancelled.number() => Reason::Reset,
        Some(code) if code == Code::DeadlineExceeded.number() => Reason::Timeout,
        Some(_) => Reason::FAILURE_WITHOUT_STATUS,
        None => match ending {
            Ending::Missing(reason) => reason,
            Ending::TrailersOnly(_) | Ending::Trailers { .. } => Reason::Truncated,
        },
    }
}

impl<'a> Ending<'a> {
    /// Returns the headers or trailers that should contain the status.
    pub const fn lines(self) -> Option<&'a HeaderBlock> {
        match self {
            Self::TrailersOnly(lines)
            | Self::Trailers {
                trailers: lines, ..
            } => Some(lines),
            Self::Missing(_) => None,
        }
    }
}

impl GrpcHead {
    pub fn new(
        headers: &HeaderBlock,
        rule: &Rule,
        is_from_service: bool,
        passes_on_refusal: bool,
    ) -> Self {
        let reads_directives =
            is_from_service && (rule.control.is_some() || rule.not_processed.is_some());
        Self {
            directives: reads_directives
                .then(|| HeaderBlock::from_pairs(directive_lines(headers, rule))),
            passes_on_refusal,
            server_header: "server",
        }
    }

    /// Reads the upstream's `server` from the header of this name.
    pub fn with_server_header(self, server_header: &'static str) -> Self {
        Self {
            server_header,
            ..self
        }
    }

    /// Decides the verdict from the status in `ending`, and then applies what the service says in
    /// its headers and trailers. A missing status is a failure.
    pub fn classify(&self, ending: Ending<'_>, rule: &Rule) -> Verdict {
        let code = ending.lines().and_then(code_of);
        let meaning = match code {
            Some(code) => self.meaning(code, ending, rule),
            None => StatusMeaning::Failure,
        };
        let failure = failure_reason(code, ending);

        // A status that never came may have been OK.
        let may_be_success = code.is_none_or(|code| code == Code::Ok.number());
        let mut verdict = Verdict::from_grpc_status(meaning, failure, may_be_success);

        if let Some(of_head) = &self.directives {
            let of_trailers = match ending {
                Ending::Trailers { trailers, .. } => Some(directive_lines(trailers, rule)),
                Ending::TrailersOnly(_) | Ending::Missing(_) => None,
            };
            let lines = of_head.iter().chain(of_trailers.into_iter().flatten());
            let lines = HeaderBlock::from_pairs(lines);
            verdict.apply_service_headers(rule, &lines, self.passes_on_refusal(ending));
        }

        // An error may be a proxy's, unless both the rule and the service have it replayed.
        verdict.may_be_proxy_error = !may_be_success
            && (meaning != StatusMeaning::Replay || verdict.meaning != StatusMeaning::Replay);
        verdict
    }

    /// Looks `code` up in the rule's lists, and corrects the result if the response shows that the
    /// handler did or did not run.
    fn meaning(&self, code: u32, ending: Ending<'_>, rule: &Rule) -> StatusMeaning {
        let listed = rule
            .grpc_calls
            .as_ref()
            .map_or(StatusMeaning::Failure, |calls| calls.meaning(code));
        let is_stored_success = code == Code::Ok.number() && listed == StatusMeaning::Replay;
        if self.passes_on_refusal(ending) && !is_stored_success {
            return StatusMeaning::Failure;
        }

        let has_run = matches!(
            ending,
            Ending::Trailers {
                after_messages: true,
                ..
            }
        );

        match listed {
            StatusMeaning::Replay => StatusMeaning::Replay,
            // A handler that has sent a message was called, whatever error follows.
            StatusMeaning::Release if has_run && code != Code::Ok.number() => {
                StatusMeaning::Failure
            }
            StatusMeaning::Release => StatusMeaning::Release,
            StatusMeaning::Failure if self.proves_no_processing(code, ending) => {
                StatusMeaning::Release
            }
            StatusMeaning::Failure => StatusMeaning::Failure,
        }
    }

    /// Whether the service has run, and passes on the refusal of a call of its own.
    fn passes_on_refusal(&self, ending: Ending<'_>) -> bool {
        // A filter's own answer is trailers-only, so separate trailers come from a handler.
        let Ending::Trailers { trailers, .. } = ending else {
            return self.passes_on_refusal;
        };

        self.passes_on_refusal
            || trailers.first(REFUSAL_HEADER).is_some()
            || trailers.first(REFUSED_REQUEST_HEADER).is_some()
    }

    /// Whether an `UNAVAILABLE` or `RESOURCE_EXHAUSTED` response proves that no handler ran: it is
    /// Envoy's error for a request that it never sent, or it asks for a retry with a pushback.
    ///
    /// The code alone is no proof, because servers also send these two during and after a handler.
    fn proves_no_processing(&self, code: u32, ending: Ending<'_>) -> bool {
        if code != Code::Unavailable.number() && code != Code::ResourceExhausted.number() {
            return false;
        }
        // Envoy's own errors are always trailers-only, and a head before the status comes from a
        // handler.
        let Ending::TrailersOnly(lines) = ending else {
            return false;
        };

        let is_unsent = is_envoy(lines.first(self.server_header))
            && !is_passed_on_by_envoy(lines)
            && single_line(lines, MESSAGE).is_some()
            && is_never_processed(&message_of(lines));
        if is_unsent {
            return true;
        }

        single_line(lines, PUSHBACK)
            .and_then(parse_decimal)
            .is_some()
    }
}

/// Returns the lines in which the service speaks about its record: the headers that the rule's
/// `control` and `not_processed` name.
fn directive_lines<'a>(
    lines: &'a HeaderBlock,
    rule: &'a Rule,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    let control = rule.control.as_ref().map(|control| control.header.as_str());
    let mark = rule.not_processed.as_ref().map(|mark| mark.header.as_str());
    let names = [control, mark];

    lines.iter().filter(move |(name, _)| {
        names
            .iter()
            .flatten()
            .any(|known| known.as_bytes() == *name)
    })
}
