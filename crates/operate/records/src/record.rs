//! Interprets a record's fields. It accepts the same records as the filter's scripts.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use idempotency::config::RecordFormat;
use idempotency::record::{Owner, Provenance, Reason};
use idempotency::request::fingerprint::FINGERPRINT_VERSION;

use crate::kind::StoreKind;
use crate::labels::Labels;

/// The length of a store key in hex digits.
pub const RECORD_ID_LEN: usize = 64;

/// The supported format of a hash. It must match `record.lua`.
pub(crate) const FORMAT: &str = "1";

/// Why a record is unreadable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// It is a string, and the user may read only hashes.
    Denied,
    /// What is wrong with the stored value.
    Content(String),
}

impl Obstacle {
    pub(crate) fn content(flaw: &str) -> Self {
        Self::Content(flaw.to_owned())
    }

    pub fn as_str(&self) -> &str {
        match self {
            Self::Denied => {
                "it is not a hash, and the user needs the permission +getrange to read compact records"
            }
            Self::Content(flaw) => flaw,
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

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
        why: Obstacle,
    },
    /// A rule in shadow mode has made the record. No enforced rule reads it, so it needs no
    /// decision.
    Shadow {
        /// What the state would be if the rule were enforced.
        would_be: Box<State>,
    },
}

impl State {
    /// Returns `InFlight` or `Abandoned` for a lease that ends at `until`. The times are in
    /// milliseconds on the store's clock.
    pub(crate) const fn from_lease(until: u64, now: u64) -> Self {
        let distance = Duration::from_millis(until.abs_diff(now));
        if now < until {
            Self::InFlight {
                remaining: distance,
            }
        } else {
            Self::Abandoned { since: distance }
        }
    }

    pub(crate) fn unreadable(flaw: &str) -> Self {
        Self::Unreadable {
            why: Obstacle::content(flaw),
        }
    }

    /// The state of a record whose fingerprint was computed by another version of the algorithm.
    pub(crate) fn for_other_fingerprint() -> Self {
        Self::unreadable(&format!(
            "its fingerprint's version is not {FINGERPRINT_VERSION}"
        ))
    }

    /// Whether the record is an enforced rule's, and without a response.
    pub const fn is_open(&self) -> bool {
        matches!(
            self,
            Self::InFlight { .. } | Self::Abandoned { .. } | Self::Failed { .. }
        )
    }

    pub const fn is_shadow(&self) -> bool {
        matches!(self, Self::Shadow { .. })
    }

    /// The state that the filter sees, also in a shadow record.
    pub const fn underlying(&self) -> &Self {
        if let Self::Shadow { would_be } = self {
            would_be
        } else {
            self
        }
    }

    /// Whether the key is older than the store's memory, so that it is refused even without a
    /// record.
    pub const fn is_forgotten(&self) -> bool {
        matches!(
            self,
            Self::Failed {
                reason: Reason::Forgotten
            }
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
            Self::Shadow { .. } => "shadow",
        }
    }

    /// The state as a store has it.
    pub const fn stored(&self) -> &'static str {
        match self {
            Self::InFlight { .. } | Self::Abandoned { .. } => "in_flight",
            Self::Completed => "completed",
            Self::Failed { .. } => "failed",
            Self::Unreadable { .. } => "",
            Self::Shadow { would_be } => would_be.stored(),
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

/// A record as it was read from a store.
#[derive(Debug, Clone)]
pub struct Found {
    pub store: StoreKind,
    /// The `key_prefix` and the record's ID, in any store.
    pub name: String,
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
    /// Set while the response of a completed record is on its way to the store: how much longer
    /// retries wait for it.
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
    /// Returns `None` if the stored owner is malformed.
    pub(crate) fn parsed_owner(&self) -> Option<Owner> {
        let number = u128::from_str_radix(&self.owner, 16).ok()?;
        Some(Owner::from_bytes(number.to_be_bytes()))
    }

    /// A key whose value has no fields to show.
    pub fn unreadable(key: &str, why: Obstacle, expires_in: Option<Duration>) -> Self {
        let nothing = Stored {
            form: RecordFormat::Hash,
            fields: BTreeMap::new(),
            has_response: false,
        };
        Self {
            state: State::Unreadable { why },
            ..interpret(key, nothing, expires_in, 0)
        }
    }

    /// Moves the mark of shadow mode, if there is one, from the trace id into the state.
    pub(crate) fn recognise_shadow(self) -> Self {
        let Some(trace) = Provenance::strip_shadow_mark(&self.trace) else {
            return self;
        };
        if matches!(self.state, State::Unreadable { .. }) {
            return self;
        }

        Self {
            trace: trace.to_owned(),
            state: State::Shadow {
                would_be: Box::new(self.state),
            },
            ..self
        }
    }

    /// The record's state before its first resolution.
    pub(crate) fn unresolved_state(&self) -> String {
        match &self.resolved {
            Some(resolved) if self.state == State::Completed => resolved.from.clone(),
            _ => self.state.words(),
        }
    }

    /// Its name without the `key_prefix`.
    pub fn record_id(&self) -> &str {
        let start = self.name.len().saturating_sub(RECORD_ID_LEN);
        self.name.get(start..).unwrap_or_default()
    }

    /// Whether the user's rights hide this record.
    pub fn is_denied(&self) -> bool {
        matches!(
            self.state,
            State::Unreadable {
                why: Obstacle::Denied
            }
        )
    }
}

/// Turns the fields that Redis holds under `key` into a record. `now` is the time of Redis in
/// milliseconds.
pub fn interpret(key: &str, mut stored: Stored, expires_in: Option<Duration>, now: u64) -> Found {
    let response = stored.fields.remove("response");
    let state = stored.state(now);
    let created_ms = stored.number("created").unwrap_or_default();

    // A completed record shows no labels, although an earlier version leaves them in the hash.
    let labels = if state.is_open() {
        Labels::stored(stored.text("labels"), stored.text("error"))
    } else {
        Labels::default()
    };

    let response_pending = match stored.number("response_until") {
        Some(until) if state == State::Completed && now < until => {
            Some(Duration::from_millis(until.saturating_sub(now)))
        }
        _ => None,
    };

    let resolved = stored.number("resolved_at").map(|at_ms| Resolved {
        at_ms,
        from: stored.text("resolved_from"),
        by: stored.text("resolved_by"),
        note: stored.text("resolved_note"),
    });

    Found {
        store: StoreKind::Redis,
        name: key.to_owned(),
        form: stored.form,
        state,
        format: stored.text("v"),
        fingerprint_version: stored.text("fingerprint_version"),
        fingerprint: stored.text("fingerprint"),
        owner: stored.text("owner"),
        attempt: stored.number("attempt").unwrap_or_default(),
        created_ms,
        age: Duration::from_millis(now.saturating_sub(created_ms)),
        expires_in,
        resolved,
        rule: stored.text("rule"),
        trace: stored.text("trace"),
        request: stored.text("request"),
        labels,
        response_pending,
        response,
    }
    .recognise_shadow()
}

impl Stored {
    /// Validates the fields, and returns the record's state at `now`, in milliseconds. A record
    /// that the filter's scripts would refuse is `Unreadable`.
    fn state(&self, now: u64) -> State {
        if !self.fields.contains_key("v") {
            return State::unreadable("another program wrote this hash");
        }
        if self.form == RecordFormat::Hash && self.text("v") != FORMAT {
            return State::unreadable(&format!("its format is not {FORMAT}"));
        }
        if self.text("fingerprint_version") != FINGERPRINT_VERSION.to_string() {
            return State::for_other_fingerprint();
        }
        if !is_hash(&self.text("fingerprint")) {
            return State::unreadable("it has no fingerprint");
        }
        if !self.fields.contains_key("owner")
            || self.number("attempt").is_none()
            || self.number("created").is_none()
        {
            return State::unreadable("a field is missing");
        }

        match self.text("state").as_str() {
            "in_flight" if let Some(until) = self.number("lease_until") => {
                State::from_lease(until, now)
            }
            "completed" if self.has_response => State::Completed,
            "completed" => State::unreadable("its response is missing"),
            "failed" if let Some(reason) = self.reason() => State::Failed { reason },
            _ => State::unreadable("its state is unknown or incomplete"),
        }
    }

    /// Why the record has failed, with the service's status if the record has it.
    fn reason(&self) -> Option<Reason> {
        let word = self.fields.get("reason")?;
        let with_status = self.text("status").parse().ok().map(Reason::Status);

        with_status
            .into_iter()
            .chain(Reason::ALL)
            .find(|reason| reason.as_str().as_bytes() == word)
    }

    /// The text of a field, which is empty if the field is absent.
    fn text(&self, name: &str) -> String {
        match self.fields.get(name) {
            Some(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            None => String::new(),
        }
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.text(name).parse().ok()
    }
}

fn is_hash(text: &str) -> bool {
    text.len() == 64
        && text
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
