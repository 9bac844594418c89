//! What the access log shows of an exchange.

use std::borrow::Cow;

use crate::metrics::Counter;
use crate::request::key::StoreKey;
use crate::request::policy::Bypass;
use crate::response::outcome::ClaimEnd;

/// The filter state that holds the whole line. The chart's guard for a waypoint stops retries by
/// its first word alone, so another word there would let a payment be sent twice.
pub const LOG_LINE: &str = "idempotency";

/// What the filter did with a request.
#[derive(Debug, Clone, Copy)]
pub struct LogEntry<'a> {
    pub outcome: LogOutcome<'a>,
    /// The name of its rule, if one covers it.
    pub rule: Option<&'a str>,
    pub attempt: u32,
    pub key: Option<&'a StoreKey>,
    /// The outcome is only what `enforce` would have done.
    pub is_shadow: bool,
    /// In shadow mode: the status of the first try, if this retry has got another.
    pub first_status: Option<&'a str>,
}

/// The first word of the line.
#[derive(Debug, Clone, Copy)]
pub enum LogOutcome<'a> {
    Word(&'a str),
    /// With the kind of its problem.
    Refused(&'a str),
    Bypassed(Bypass),
}

impl<'a> LogEntry<'a> {
    /// The entry of a request that has no record.
    #[must_use]
    pub const fn without_key(outcome: LogOutcome<'a>, rule: Option<&'a str>) -> Self {
        Self {
            outcome,
            rule,
            attempt: 0,
            key: None,
            is_shadow: false,
            first_status: None,
        }
    }

    /// Puts `shadow.` in front of the outcome, so that no reader takes it for a real one.
    #[must_use]
    pub const fn in_shadow(self) -> Self {
        Self {
            is_shadow: true,
            ..self
        }
    }

    /// Passes the name and value of each filter state to `publish`: the whole line and, if
    /// `with_fields` is set, each of its parts.
    pub fn publish(&self, with_fields: bool, mut publish: impl FnMut(&'static str, String)) {
        let mode = if self.is_shadow { "shadow." } else { "" };
        let (group, word) = match self.outcome {
            LogOutcome::Word(word) => ("", word),
            LogOutcome::Refused(kind) => ("refused.", kind),
            LogOutcome::Bypassed(bypass) => ("bypassed.", bypass.as_str()),
        };
        let rule = self.rule.unwrap_or("-");
        let mut digits = itoa::Buffer::new();
        let attempt = digits.format(self.attempt);
        let record = self
            .key
            .and_then(|key| key.bytes().first_chunk::<4>())
            .map(hex::encode);
        let record = record.as_deref().unwrap_or("-");

        let mut line = [
            mode,
            group,
            word,
            " rule=",
            rule,
            " attempt=",
            attempt,
            " key=",
            record,
        ]
        .concat();
        if let Some(status) = self.first_status {
            line.extend([" first_status=", status]);
        }
        publish(LOG_LINE, line);

        if with_fields {
            publish("idempotency.outcome", [mode, group, word].concat());
            publish("idempotency.rule", rule.to_owned());
            publish("idempotency.attempt", attempt.to_owned());
            publish("idempotency.record", record.to_owned());
            if let Some(key) = self.key {
                let caller = format!("{:08x}", key.caller().number() >> 32);
                publish("idempotency.caller", caller);
            }
        }
    }
}

/// Returns the outcome of a request whose claim has ended in this way.
pub(super) fn outcome_of_end(end: ClaimEnd) -> Cow<'static, str> {
    match end {
        ClaimEnd::Complete => "executed".into(),
        ClaimEnd::Fail(reason) => format!("failed.{}", reason.as_str()).into(),
        ClaimEnd::Release(released) => Counter::released(released).name().into(),
    }
}
