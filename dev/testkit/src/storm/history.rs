//! The history of a storm: upstream executions, client responses and faults.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::{Damage, Response, Store};

/// Milliseconds since the storm's begin, on this process's monotonic clock.
pub type Millis = u64;

#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Default for Clock {
    fn default() -> Clock {
        Clock(Instant::now())
    }
}

impl Clock {
    pub fn now(self) -> Millis {
        millis(self.0.elapsed())
    }
}

pub fn millis(duration: Duration) -> Millis {
    u64::try_from(duration.as_millis()).unwrap_or(Millis::MAX)
}

/// The rule that covers a key; its name is the first segment of the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// `on_abandoned: takeover`.
    Takeover,
    /// Like `Takeover`, but duplicates wait.
    Wait,
    /// `on_abandoned: retain`.
    Retain,
    /// `on_failure: release`, `on_unknown: release`.
    Atomic,
    /// `execution: detached`, which retains what was abandoned.
    Detached,
}

impl Rule {
    pub const ALL: [Rule; 5] = [
        Rule::Takeover,
        Rule::Wait,
        Rule::Retain,
        Rule::Atomic,
        Rule::Detached,
    ];

    /// Whether the rule forbids takeovers.
    pub fn retains(self) -> bool {
        matches!(self, Rule::Retain | Rule::Detached)
    }

    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// One run of the upstream.
#[derive(Clone, Debug, Default)]
pub struct Execution {
    /// The 1-based execution number for the key.
    pub nth: usize,
    /// The value of `x-idempotency-attempt`, or 1 if absent.
    pub attempt: u32,
    /// The request that caused the run.
    pub by: TryId,
    pub variant: u8,
    pub start: Millis,
    /// The time of the response, or `None` if Envoy cancelled the run.
    pub answered: Option<Millis>,
    pub status: u16,
    pub length: usize,
    /// Whether the response was reset or truncated.
    pub broken: bool,
}

pub type TryId = u64;

/// One request of a client.
#[derive(Clone, Debug)]
pub struct Try {
    pub id: TryId,
    pub envoy: usize,
    /// Which of the key's two bodies it carries.
    pub variant: u8,
    pub sent: Millis,
    pub ended: Millis,
    pub got: Got,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Got {
    Whole(Answer),
    /// The response was truncated to this body.
    Cut(Body),
    /// The connection ended without a response.
    Lost,
    /// The client left.
    HungUp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub status: u16,
    pub replayed: bool,
    /// The problem's type, and its reason.
    pub problem: Option<(String, Option<String>)>,
    pub body: Body,
}

impl Answer {
    pub fn new(response: &Response, body: Body) -> Answer {
        let reason = || response.json()["reason"].as_str().map(str::to_owned);
        Answer {
            status: response.status,
            replayed: response.is_replay(),
            problem: response.problem_type().map(|kind| (kind, reason())),
            body,
        }
    }

    pub fn is(&self, problem: &str) -> bool {
        self.problem
            .as_ref()
            .is_some_and(|(kind, _)| kind == problem)
    }
}

/// The service of a response body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// The upstream produced it in this run.
    Made {
        key: String,
        nth: usize,
        variant: u8,
        length: usize,
    },
    /// The filter's or Envoy's own text, which names no key.
    Own,
    /// Anything else: mixed, or unreadable.
    Strange(String),
}

/// Returns the line that a run's body repeats, so that any fragment identifies the run.
pub fn mark(key: &str, nth: usize, variant: u8) -> String {
    format!("{key}#{nth}/{variant}")
}

pub fn repeated_to_length(mark: &str, length: usize) -> Vec<u8> {
    mark.bytes().chain(*b"\n").cycle().take(length).collect()
}

const NAMES_A_KEY: &str = "chaos-";

impl Body {
    /// `header` is the response's `x-execution`, which must agree with the body.
    pub fn read(bytes: &[u8], header: Option<&str>) -> Body {
        let begin = bytes
            .split(|byte| *byte == b'\n')
            .next()
            .unwrap_or_default();
        // The header identifies a fragment shorter than a line.
        let line = if begin.len() < bytes.len() {
            std::str::from_utf8(begin).ok()
        } else {
            header
        };

        if let Some((line, (key, nth, variant))) =
            line.and_then(|line| Some((line, parse_mark(line)?)))
            && header == Some(line)
            && repeated_to_length(line, bytes.len()) == bytes
        {
            return Body::Made {
                key,
                nth,
                variant,
                length: bytes.len(),
            };
        }

        let text = String::from_utf8_lossy(bytes);
        if header.is_none() && !text.contains(NAMES_A_KEY) {
            return Body::Own;
        }
        Body::Strange(format!(
            "{header:?}: {}",
            text.chars().take(300).collect::<String>()
        ))
    }
}

pub(super) fn parse_mark(line: &str) -> Option<(String, usize, u8)> {
    let (key, run) = line.rsplit_once('#')?;
    let (nth, variant) = run.split_once('/')?;
    Some((key.to_owned(), nth.parse().ok()?, variant.parse().ok()?))
}

#[derive(Clone, Debug)]
pub struct KeyHistory {
    pub rule: Rule,
    pub executions: Vec<Execution>,
    pub tries: Vec<Try>,
    /// How long the key returned only 409 and 503 after the storm.
    pub wedged: Option<Millis>,
    /// How often a proxy was killed or drained while it may have held the key.
    pub interruptions: usize,
}

impl KeyHistory {
    pub fn new(rule: Rule) -> KeyHistory {
        KeyHistory {
            rule,
            executions: vec![],
            tries: vec![],
            wedged: None,
            interruptions: 0,
        }
    }
}

/// What a storm does, which decides what the audit excuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// The upstream fails, clients leave, and [`History::faults`] strike.
    Chaos,
    /// The store fails, but loses no acknowledged write.
    Outages,
    /// The load exceeds the filter's limits, perhaps also those for keeping responses.
    Overload { drops_responses: bool },
}

/// An injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Envoy was killed and restarted.
    EnvoyKilled(usize),
    /// A worker's VM trapped at a request: its claim is made, nothing was forwarded.
    TrapAtRequest(usize),
    /// A VM trapped at a response: the upstream ran, but nothing was stored.
    TrapAtResponse(usize),
    /// The listener was updated.
    Reloaded(usize),
    RedisPaused,
    /// Redis was killed and restarted from its append-only file.
    RedisRestarted,
    /// This Envoy's Redis traffic was delayed by seconds.
    Delayed(usize),
    ReplyDamaged(Damage),
    /// The listeners between the filter and Redis were replaced.
    LinkReplaced(usize),
}

#[derive(Clone, Copy, Debug)]
pub struct Happened {
    pub fault: Fault,
    pub from: Millis,
    pub until: Millis,
}

/// The memory use of one Envoy process from warm-up to exit.
#[derive(Clone, Debug)]
pub struct Life {
    pub envoy: usize,
    pub from: Millis,
    pub until: Millis,
    pub rss_begin: u64,
    pub rss_end: u64,
    pub traps: usize,
}

/// An Envoy's metrics after all leases have expired.
#[derive(Clone, Debug, Default)]
pub struct Rest {
    pub envoy: usize,
    /// Traps in the current process, whose claims stay in its gauges (README, "Limits").
    pub traps: usize,
    pub in_flight: u64,
    pub outbox: u64,
    /// `in_flight` when the storm ended, before every key was asked again.
    pub in_flight_before: u64,
    /// Counters that only a bug moves.
    pub anomalies: BTreeMap<String, u64>,
}

#[derive(Clone, Debug)]
pub struct History {
    pub scenario: Scenario,
    pub store: Store,
    pub lock_ttl: Millis,
    /// Larger answers are not kept.
    pub largest_kept: usize,
    pub keys: BTreeMap<String, KeyHistory>,
    pub faults: Vec<Happened>,
    pub lives: Vec<Life>,
    pub rests: Vec<Rest>,
    /// The traps that the Envoys logged. A requested response trap may not occur.
    pub traps_logged: usize,
    /// Commands that reached Redis after Envoy had timed out.
    pub late: usize,
    /// Unplanned Envoy exits and VM traps.
    pub crashes: Vec<String>,
}

impl History {
    /// A history without faults or measurements, on a store that outlives the proxies.
    pub fn new(scenario: Scenario, keys: BTreeMap<String, KeyHistory>) -> History {
        History {
            scenario,
            store: Store::Redis,
            lock_ttl: Millis::MAX,
            largest_kept: usize::MAX,
            keys,
            faults: vec![],
            lives: vec![],
            rests: vec![],
            traps_logged: 0,
            late: 0,
            crashes: vec![],
        }
    }
}
