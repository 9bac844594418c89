//! Keeps stalled statements from using up the server's connections.
//!
//! A server process goes on waiting for a standby, a disk or a lock when its client has given up.
//! So one more write after each timeout would add a process every few seconds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::column;
use super::session::Session;
use crate::error::Error;

/// What a statement of an instance has been waiting for since more than `$1` seconds.
const STALLED: &str = "SELECT lower(wait_event) FROM pg_stat_activity
    WHERE usename = current_user AND datname = current_database() AND application_name = current_setting('application_name')
    AND lower(wait_event) IN ('syncrep', 'walsync', 'walwrite', 'relation') AND query_start < now() - $1 * interval '1 second'";

pub const HIDDEN_ACTIVITY: &str = "it hides pg_stat_activity from the store's user, so the store can't see its own stalled \
    statements. After a timeout, it waits for up to five minutes before it writes again, unless that statement ends";

/// The first timeout has no pause, because a failover may have left the old server silent.
const SECOND_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(300);

/// Watches the connections of one engine, one after the other.
#[derive(Default)]
pub struct StallGuard {
    pub is_activity_hidden: bool,
    /// The latest session. It is kept only if the view is hidden.
    latest: Option<Arc<Session>>,
    /// Until when a timeout of that session keeps the engine from connecting.
    paused_until: Option<Instant>,
    next_pause: Duration,
}

impl StallGuard {
    /// Fails while the pause after a timeout lasts, unless the stalled statement has ended. That
    /// replaces the check of `admit` where the view is hidden.
    pub fn check_pause(&mut self) -> Result<(), Error> {
        let Some(session) = &self.latest else {
            return Ok(());
        };

        if session.has_written() && self.paused_until.is_none() {
            self.next_pause = Duration::ZERO;
        }
        if session.is_stalled() {
            let now = Instant::now();
            if now < *self.paused_until.get_or_insert(now + self.next_pause) {
                return Err(Error::unavailable(format!(
                    "{}: an earlier statement still waits, perhaps for a synchronous standby",
                    session.name()
                )));
            }
            self.next_pause = (self.next_pause * 2).clamp(SECOND_PAUSE, MAX_PAUSE);
        } else {
            self.next_pause = Duration::ZERO;
        }

        self.latest = None;
        self.paused_until = None;
        Ok(())
    }

    /// Checks a new session. Unless it `is_first`, that fails while an earlier statement of this
    /// application is still waiting in the server.
    pub fn admit(
        &mut self,
        session: &Arc<Session>,
        timeout: Duration,
        is_first: bool,
    ) -> Result<(), Error> {
        let seconds = timeout.as_secs_f64() / 2.0;
        let rows = match session.query(STALLED, &[(&seconds, Type::FLOAT8)]) {
            Ok(rows) => rows,
            Err(failure) if failure.state == Some(SqlState::INSUFFICIENT_PRIVILEGE) => {
                self.is_activity_hidden = true;
                self.latest = Some(Arc::clone(session));
                return Ok(());
            }
            Err(failure) => return Err(failure.into()),
        };

        self.is_activity_hidden = false;
        let Some(row) = rows.first().filter(|_| !is_first) else {
            return Ok(());
        };

        let cause = match column(row, 0)? {
            "syncrep" => "a synchronous standby",
            "relation" => "a lock on the table",
            _ => "the disk",
        };
        Err(Error::unavailable(format!(
            "{}: an earlier statement still waits for {cause}",
            session.name()
        )))
    }
}
