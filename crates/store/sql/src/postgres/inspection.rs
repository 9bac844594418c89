//! One connection for the questions about a server that need not have the store's tables.

use std::time::Duration;

use super::session::Session;
use super::{Connection, Postgres, Standbys, risks, setup};
use crate::backend::Backend;
use crate::error::Error;

pub struct Inspection<'a> {
    server: &'a Postgres,
    session: Session,
}

impl<'a> Inspection<'a> {
    pub fn open(server: &'a Postgres, timeout: Duration) -> Result<Self, Error> {
        let session = Session::open(server, timeout)?;
        Ok(Self { server, session })
    }

    pub fn standbys(&self) -> Result<Standbys, Error> {
        Standbys::ask(&self.session)
    }

    /// The ways in which a crash can lose answered writes, each as a sentence about "it" and a remedy.
    pub fn losses_in_a_crash(&self) -> Result<Vec<(&'static str, &'static str)>, Error> {
        risks::losses_in_a_crash(&self.session)
    }

    /// Returns `None` if no store has been created there.
    pub fn into_backend(self) -> Result<Option<Box<dyn Backend>>, Error> {
        if !setup::has_table(&self.session)? {
            return Ok(None);
        }

        let connection = Connection::prepare(self.session, self.server, false)?;
        Ok(Some(Box::new(connection)))
    }
}
