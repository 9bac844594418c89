//! The `grpc` setting, and what a call's status means for the claim.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::reader::json::{Json, got};
use super::reader::problem::Problems;
use super::reader::text::in_any_case;
use super::reader::value::{Items, Value, ValueKind, list, one_of, read_word};
use super::statuses::StatusMeaning;
use crate::http::grpc::Code;

words! {
    /// What happens to covered requests that have a `content-type` of gRPC or gRPC-Web.
    pub(super) enum GrpcPolicy {
        /// They are refused.
        Reject = "reject",
        /// They are forwarded without protection, and counted.
        Pass = "pass",
        /// Unary calls are [protected](guides/grpc.md), and streaming calls are refused. It needs
        /// the body in the fingerprint.
        Protect = "protect",
    }
}

const NUMBERS: RangeInclusive<u64> = 0..=16;

pub(super) const CODES: Items<Code> =
    list((), 0, "a list of gRPC statuses such as [\"NOT_FOUND\"]");

/// How a rule with `"grpc": "protect"` treats unary calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrpcCalls {
    /// How long a call may stay open after its first whole message.
    pub end_timeout: Duration,
    /// `grpc_replay_statuses`, sorted. None of them is in `release`.
    pub replay: Vec<Code>,
    /// `grpc_release_statuses`, sorted.
    pub release: Vec<Code>,
}

impl GrpcCalls {
    /// Returns what the two lists say about a `grpc-status`. Any other is a failure.
    #[must_use]
    pub fn meaning(&self, code: u32) -> StatusMeaning {
        let is_in = |listed: &[Code]| listed.iter().any(|listed| listed.number() == code);
        if is_in(&self.release) {
            StatusMeaning::Release
        } else if is_in(&self.replay) {
            StatusMeaning::Replay
        } else {
            StatusMeaning::Failure
        }
    }
}

impl Value for Code {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let code = match json.text().and_then(Self::from_name) {
            Some(code) => Some(code),
            None => u32::read(json, &NUMBERS, path, &mut Problems::default())
                .and_then(Self::from_number),
        };

        if code.is_none() {
            problems.refuse(path, got(json, &Self::expected(&())));
        }
        code
    }

    fn expected((): &()) -> String {
        format!(
            "a gRPC status by its number or its name: {}",
            one_of(&Self::ALL.map(Self::name))
        )
    }

    fn kind((): &()) -> ValueKind {
        let either = |first, second| ValueKind::Either(Box::new(first), Box::new(second));
        let names = Self::ALL
            .map(Self::name)
            .join("|")
            .replace("CANCELLED", "CANCELL?ED");
        let spelled = ValueKind::Text {
            pattern: format!("^({})$", in_any_case(&names).replace('_', "[_-]?")),
            allowed: "the same in another case, such as \"NotFound\"".to_owned(),
            refused: Vec::new(),
        };
        let words = ValueKind::Words(Self::ALL.map(|code| (code.name(), "")).to_vec());

        either(u32::kind(&NUMBERS), either(words, spelled))
    }
}
