//! Makes the connections of one engine, and keeps what outlasts each of them.

use std::sync::Arc;
use std::time::Duration;

use super::monitor::{Findings, Monitor};
use super::server::Postgres;
use super::session::Session;
use super::stalls::StallGuard;
use super::{Connection, Latest, setup};
use crate::backend::NEW_STORE_RISK;
use crate::error::Error;
use crate::marker::Marker;

pub struct Connector {
    server: Postgres,
    timeout: Duration,
    has_tried: bool,
    has_connected: bool,
    marker: Marker,
    /// Whether the marker has kept it from creating the tables since its last connection.
    pub is_lost: bool,
    /// Why the first attempt could not write the marker.
    pub marker_risk: Option<String>,
    latest: Latest,
    findings: Findings,
    stalls: StallGuard,
}

impl Connector {
    pub fn new(
        server: Postgres,
        timeout: Duration,
        size_limit: Option<u64>,
        marker: Marker,
    ) -> Self {
        Self {
            server,
            timeout,
            has_tried: false,
            has_connected: false,
            marker,
            is_lost: false,
            marker_risk: None,
            latest: Latest::default(),
            findings: Findings::new(size_limit),
            stalls: StallGuard::default(),
        }
    }

    /// Opens a connection. Only the first one may create the tables, and only without a marker: if
    /// they are missing otherwise, the records are lost, which must not go unnoticed. Removing the
    /// marker after that error accepts the loss. A later connection fails while a statement of an
    /// earlier one is stalled.
    pub fn connect(&mut self) -> Result<Connection, Error> {
        let has_tried = std::mem::replace(&mut self.has_tried, true);
        let is_first = !self.has_connected;

        self.stalls.check_pause()?;
        let session = Session::open(&self.server, self.timeout)?;
        if self.marker.exists() && !setup::has_table(&session)? {
            self.is_lost = true;
            let remedy = "Bring its data back, or restore a backup";
            return Err(self.marker.loss("the table of records", remedy));
        }

        let connection = Connection::prepare(session, &self.server, is_first || self.is_lost)?;
        self.has_connected = true;
        self.is_lost = false;
        self.report_table(&connection, is_first, has_tried);
        self.stalls
            .admit(&connection.session, self.timeout, is_first)?;

        if is_first {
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

    /// Writes the marker. After the first attempt, the messages at startup can't report a new table
    /// or a failure, so the log does.
    fn report_table(&mut self, connection: &Connection, is_first: bool, has_tried: bool) {
        if has_tried && connection.is_new {
            log::info!(
                "records are in {}, in a new table. {NEW_STORE_RISK}",
                self.server
            );
        }

        match self.marker.write() {
            Err(risk) if !has_tried => self.marker_risk = Some(risk),
            Err(risk) if is_first || connection.is_new => log::warn!("the database: {risk}"),
            Ok(()) | Err(_) => {}
        }
    }
}
