//! Makes the connections of one engine, and keeps what outlasts each of them.

use std::sync::Arc;
use std::time::Duration;

use super::monitor::{Findings, Monitor};
use super::server::Postgres;
use super::stalls::StallGuard;
use super::{Connection, Latest};
use crate::backend::NEW_STORE_RISK;
use crate::error::Error;

pub struct Connector {
    server: Postgres,
    timeout: Duration,
    has_tried: bool,
    has_connected: bool,
    latest: Latest,
    findings: Findings,
    stalls: StallGuard,
}

impl Connector {
    pub fn new(server: Postgres, timeout: Duration, size_limit: Option<u64>) -> Self {
        Self {
            server,
            timeout,
            has_tried: false,
            has_connected: false,
            latest: Latest::default(),
            findings: Findings::new(size_limit),
            stalls: StallGuard::default(),
        }
    }

    /// Opens a connection. Only the first one may create the tables: if they are missing later, the
    /// records are lost, which must not go unnoticed. A later one fails while a statement of an
    /// earlier connection is stalled.
    pub fn connect(&mut self) -> Result<Connection, Error> {
        let has_tried = std::mem::replace(&mut self.has_tried, true);
        let is_first = !self.has_connected;

        self.stalls.check_pause()?;
        let connection = Connection::open(&self.server, self.timeout, is_first)?;
        self.has_connected = true;
        self.stalls
            .admit(&connection.session, self.timeout, is_first)?;

        if is_first {
            if has_tried && connection.is_new {
                // The first attempt has failed, so the messages at startup could not report the new
                // table.
                log::info!(
                    "records are in {}, in a new table. {NEW_STORE_RISK}",
                    self.server
                );
            }
            // No payment waits yet, and a table with room must not seem full to the first ones. If
            // this fails, the monitor tries again.
            let _ = self.findings.look(&connection.session);
        }

        Ok(Connection {
            latest: Arc::clone(&self.latest),
            monitor: Some(Monitor::start(self.server.clone(), self.findings.clone())),
            is_activity_hidden: self.stalls.is_activity_hidden,
            ..connection
        })
    }
}
