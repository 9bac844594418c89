//! What the runner tells its caller.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use envoy_admin::drain::{Awaited, Report};
use envoy_templates::address::Address;
use idempotency::config::Config;
use idempotency_protect::store::Redis;
use idempotency_records::audit::WriteAudit;
use idempotency_settle::Endpoint;

use crate::access_log::{Contact, Request};
use crate::database::Database;

pub trait Reporter {
    /// While Envoy runs, this must not wait for a reader of the output.
    fn event(&self, event: Event<'_>);

    /// A writer of audit lines, for the console or for `settle`.
    fn audit(&self) -> WriteAudit {
        Box::new(|_| Err(std::io::ErrorKind::Unsupported.into()))
    }

    /// Whether an audit line is not yet written. A stop waits for it.
    fn owes_audit_lines(&self) -> bool {
        false
    }
}

pub enum Event<'a> {
    /// A step of the search for an Envoy binary.
    Search(fmt::Arguments<'a>),
    /// The bytes of Envoy's download.
    Downloading {
        received: u64,
        total: u64,
    },
    DownloadEnded,
    /// Envoy is still at work on its start, or on a change.
    WaitingForEnvoy {
        waited: Duration,
    },
    Starting {
        envoy: &'a Path,
        file: &'a str,
    },
    /// The Envoy of the built-in bootstrap accepts clients.
    Started(Started<'a>),
    /// The user's own Envoy does.
    Ready(State),
    Request(Request<'a>),
    /// The service is reached differently than before.
    Contact {
        upstream: &'a Address,
        contact: Contact,
    },
    /// The database works again, after a warning that it doesn't.
    StoreRecovered,
    Reloaded {
        file: &'a str,
        state: State,
    },
    /// `SIGHUP` or an edit has nothing for Envoy.
    Unchanged {
        file: &'a str,
    },
    /// Envoy has taken the new certificate for clients.
    Renewed,
    /// Says why a change is not live.
    NotReloaded(&'a str),
    Note(&'a str),
    Warning(&'a str),
    /// The same warnings twice: one by one for programs, and with equal ones grouped for people.
    Warnings {
        each: &'a [String],
        grouped: &'a [String],
    },
    /// A POST without a key has passed, because no rule covers it. `more` have done so since the
    /// last of these events.
    Uncovered {
        path: &'a str,
        more: u64,
    },
    /// A detached rule has held back an event stream. `more` were held back since the last of these
    /// events.
    BufferedStream {
        path: &'a str,
        more: u64,
    },
    Stopping,
    /// What a stop still waits for, and for how long at most.
    Waiting {
        work: Work,
        limit: Duration,
    },
    /// The same, if `run` doesn't see Envoy's log, and so can't tell streams from other requests.
    Awaiting {
        awaited: Awaited,
        limit: Duration,
    },
    /// What has happened during the drain.
    Drained(&'a Report),
    Stopped,
}

/// What Envoy's configuration means for its operator.
#[derive(Clone, Copy)]
pub struct State {
    pub is_enforcing: bool,
    /// How long a stop waits for running requests.
    pub drain_timeout: Duration,
}

#[derive(Clone, Copy)]
pub struct Started<'a> {
    pub listen: SocketAddr,
    pub is_tls: bool,
    pub admin: Option<SocketAddr>,
    pub probes: Option<SocketAddr>,
    /// The console's URL.
    pub console: Option<&'a str>,
    pub settle: Option<&'a Endpoint>,
    pub upstream: &'a Address,
    pub config: &'a Config,
    pub redis: Option<&'a Redis>,
    pub database: Option<&'a Database>,
}

/// What Envoy still has to do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
pub struct Work {
    /// Requests that have a claim, or that run detached.
    pub executions: u64,
    /// Results that the store has not accepted yet.
    pub unstored: u64,
    /// Keys without a result that the store has not released yet.
    pub releases: u64,
    /// Open requests of clients, with or without a claim, but for the streams.
    pub requests: u64,
    /// Event streams and WebSockets.
    pub streams: u64,
}
