//! Interprets a record's fields. It accepts the same records as the filter's scripts.

use std::collections::BTreeMap;
use std::time::Duration;

use idempotency::config::RecordFormat;
use idempotency::record::Reason;
use idempotency::request::fingerprint::FINGERPRINT_VERSION;

use crate::kind::Kind;
use crate::labels::Labels;

/// The supported format of a hash. It must match `record.lua`.
pub(crate) const FORMAT: &str = "1";

/// Why a string is unreadable for a user who may read only hashes.
pub const DENIED: &str =
    "it is not a hash, and the user needs the permission +getrange to read compact records";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// The lease is valid.
    InFlight {
        remaining: Duration,
    },
    /// In flight, and its lease has expired.
    Abandoned {
        since: Duration,
    },
    Completed,
    Failed {
        reason: Reason,
    },
    /// The filter refuses requests with this key.
    Unreadable {
        why: String,
    },
}

impl State {
    /// The times are in milliseconds on the store's clock.
    pub(crate) const fn of_lease(until: u64, now: u64) -> Self {
        let distance = Duration::from_millis(until.abs_diff(now));
        if now < until {
            Self::InFlight {
                remaining: distance,
            }
        } else {
            Self::Abandoned { since: distance }
        }
    }

    pub(crate) fn of_other_fingerprint() -> Self {
        Self::Unreadable {
            why: format!("its fingerprint's version is not {FINGERPRINT_VERSION}"),
        }
    }

    /// Whether it is without a response.
    pub const fn is_open(&self) -> bool {
        matches!(
            self,
            Self::InFlight { .. } | Self::Abandoned { .. } | Self::Failed { .. }
        )
    }

    /// The service's status, if that is why it has failed and the record has it.
    pub const fn status(&self) -> Option<u16> {
        if let Self::Failed {
            reason: Reason::Status(status @ 1..),
        } = self
        {
            Some(*status)
        } else {
            None
        }
    }

    pub const fn word(&self) -> &'static str {
        match self {
            Self::InFlight { .. } => "in_flight",
            Self::Abandoned { .. } => "abandoned",
            Self::Completed => "completed",
            Self::Failed { .. } => "failed",
            Self::Unreadable { .. } => "unreadable",
        }
    }

    /// The state as a store has it.
    pub const fn stored(&self) -> &'static str {
        match self {
            Self::InFlight { .. } | Self::Abandoned { .. } => "in_flight",
            Self::Completed => "completed",
            Self::Failed { .. } => "failed",
            Self::Unreadable { .. } => "",
        }
    }

    /// The name of the state, with its reason if it has one.
    pub fn words(&self) -> String {
        let Self::Failed { reason } = self else {
            return self.word().to_owned();
        };
        format!("failed {}", reason.as_str())
    }
}

#[derive(Debug, Clone)]
pub struct Found {
    pub store: Kind,
    /// The `key_prefix` and the digits, in any store.
    pub redis_key: String,
    pub form: RecordFormat,
    pub state: State,
    /// The version of its format; empty if absent.
    pub format: String,
    pub fingerprint_version: String,
    pub fingerprint: String,
    pub owner: String,
    pub attempt: u64,
    /// When this attempt was claimed, and how long ago.
    pub created_ms: u64,
    pub age: Duration,
    /// `None` if the record never expires.
    pub expires_in: Option<Duration>,
    /// Set if an operator completed the record.
    pub resolved: Option<Resolved>,
    /// The rule that created the record; empty for version 0.1.
    pub rule: String,
    /// The trace ID and request ID of the execution, if the request had them.
    pub trace: String,
    pub request: String,
    /// Only an open record has any.
    pub labels: Labels,
    /// Set while the response of a completed record is on its way to the store: how much longer retries wait for it.
    pub response_pending: Option<Duration>,
    /// The encoded response, if it was requested.
    pub response: Option<Vec<u8>>,
}

/// An operator's decision on how an execution ended.
#[derive(Debug, Clone)]
pub struct Resolved {
    pub at_ms: u64,
    /// The previous state of the record.
    pub from: String,
    pub by: String,
    pub note: String,
}

/// What Redis holds under a key.
pub struct Stored {
    pub form: RecordFormat,
    /// By their names in a hash. `response` is among them only if it was requested.
    pub fields: BTreeMap<&'static str, Vec<u8>>,
    pub has_response: bool,
}

impl Found {
    /// A key whose value has no fields to show.
    pub fn unreadable(key: &str, why: &str, expires_in: Option<Duration>) -> Self {
        let nothing = Stored {
            form: RecordFormat::Hash,
            fields: BTreeMap::new(),
            has_response: false,
        };
        Self {
            state: State::Unreadable {
                why: why.to_owned(),
            },
            ..interpret(key, nothing, expires_in, 0)
        }
    }

    /// What it was before its first resolution.
    pub(crate) fn unresolved_state(&self) -> String {
        let earlier = self
            .resolved
            .as_ref()
            .filter(|_| self.state == State::Completed);
        earlier.map_or_else(|| self.state.words(), |resolved| resolved.from.clone())
    }

    /// Whether the user's rights hide this record.
    pub fn is_denied(&self) -> bool {
        matches!(&self.state, State::Unreadable { why } if why == DENIED)
    }
}

pub fn interpret(key: &str, stored: Stored, expires_in: Option<Duration>, now: u64) -> Found {
    let Stored {
        form,
        mut fields,
        has_response,
    } = stored;
    let response = fields.remove("response");
    let text = |name: &str| {
        fields
            .get(name)
            .map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    };
    let (format, state, owner, attempt) =
        (text("v"), text("state"), text("owner"), text("attempt"));
    let (lease_until, created, reason) = (text("lease_until"), text("created"), text("reason"));
    let (fingerprint, fingerprint_version) = (text("fingerprint"), text("fingerprint_version"));
    let (resolved_at, response_until) = (text("resolved_at"), text("response_until"));
    let word = |name: &str| text(name).unwrap_or_default();
    let (from, by, note) = (
        word("resolved_from"),
        word("resolved_by"),
        word("resolved_note"),
    );
    let (rule, trace, request) = (word("rule"), word("trace"), word("request"));
    let number = |text: &Option<String>| text.as_deref().and_then(|text| text.parse::<u64>().ok());
    let mut reasons = word("status")
        .parse()
        .ok()
        .map(Reason::Status)
        .into_iter()
        .chain(Reason::ALL);
    let reason = reason.and_then(|word| reasons.find(|reason| reason.as_str() == word));
    let is_hash = |text: &str| {
        text.len() == 64
            && text
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let unreadable = |why: &str| State::Unreadable {
        why: why.to_owned(),
    };
    let state = if format.is_none() {
        unreadable("another program wrote this hash")
    } else if form == RecordFormat::Hash && format.as_deref() != Some(FORMAT) {
        State::Unreadable {
            why: format!("its format is not {FORMAT}"),
        }
    } else if fingerprint_version != Some(FINGERPRINT_VERSION.to_string()) {
        State::of_other_fingerprint()
    } else if !fingerprint.as_deref().is_some_and(is_hash) {
        unreadable("it has no fingerprint")
    } else if owner.is_none() || number(&attempt).is_none() || number(&created).is_none() {
        unreadable("a field is missing")
    } else {
        match (state.as_deref(), number(&lease_until), reason) {
            (Some("in_flight"), Some(until), _) => State::of_lease(until, now),
            (Some("completed"), _, _) if has_response => State::Completed,
            (Some("failed"), _, Some(reason)) => State::Failed { reason },
            (Some("completed"), _, _) => unreadable("its response is missing"),
            (Some(_) | None, _, _) => unreadable("its state is unknown or incomplete"),
        }
    };
    // An earlier version completes a hash without dropping them.
    let labels = if state.is_open() {
        Labels::stored(word("labels"), word("error"))
    } else {
        Labels::default()
    };
    let created_ms = number(&created).unwrap_or_default();
    let response_pending = number(&response_until)
        .filter(|until| state == State::Completed && now < *until)
        .map(|until| Duration::from_millis(until.saturating_sub(now)));
    Found {
        store: Kind::Redis,
        redis_key: key.to_owned(),
        form,
        state,
        format: format.unwrap_or_default(),
        fingerprint_version: fingerprint_version.unwrap_or_default(),
        fingerprint: fingerprint.unwrap_or_default(),
        owner: owner.unwrap_or_default(),
        attempt: number(&attempt).unwrap_or_default(),
        created_ms,
        age: Duration::from_millis(now.saturating_sub(created_ms)),
        expires_in,
        resolved: number(&resolved_at).map(|at_ms| Resolved {
            at_ms,
            from,
            by,
            note,
        }),
        rule,
        trace,
        request,
        labels,
        response_pending,
        response,
    }
}
