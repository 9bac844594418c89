//! What the runner tells its caller.

use std::fmt;
use std::net::SocketAddr;

use envoy_configuration::address::Address;
use idempotency::config::Config;
use idempotency_console::WriteAudit;

use crate::access_log::{Contact, Request};
use crate::error::Error;
use crate::redis::Redis;

pub trait Reporter {
    /// While Envoy runs, this must not wait for a reader of the output.
    fn event(&self, event: Event<'_>);

    /// The writer of the console's audit lines.
    fn audit(&self) -> WriteAudit;

    /// Whether an audit line is not yet written. A stop waits for it.
    fn owes_audit_lines(&self) -> bool;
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
    Started(Started<'a>),
    Request(Request<'a>),
    /// The service is reached differently than before.
    Contact {
        upstream: &'a Address,
        contact: Contact,
    },
    Reloaded {
        file: &'a str,
    },
    /// The previous configuration stays in use.
    NotReloaded(&'a Error),
    Warning(&'a str),
    Stopping,
    Stopped,
}

/// Envoy accepts clients.
#[derive(Clone, Copy)]
pub struct Started<'a> {
    pub listen: SocketAddr,
    pub admin: Option<SocketAddr>,
    /// The console's URL.
    pub console: Option<&'a str>,
    pub upstream: &'a Address,
    pub config: &'a Config,
    pub redis: Option<&'a Redis>,
}
