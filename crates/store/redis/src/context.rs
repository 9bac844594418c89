//! What the connections to one Redis share.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use redis::ConnectionInfo;
use tokio::time::Instant;

use crate::access::{Access, login_flaw};
use crate::endpoint::endpoint_of;
use crate::lookup::Resolver;
use crate::tls::Tls;
use crate::wait_limit::WaitLimit;
use crate::warnings::Warnings;

/// The settings and the state that outlive a connection. Each [`Redis`](crate::Redis) and each
/// blocking client has its own.
///
/// Only one thread uses it. It has locks because the `redis` crate demands connections that are
/// `Send`.
pub struct Context {
    pub resolver: Resolver,
    pub tls: Tls,
    /// Why a server has last refused a TLS connection.
    pub tls_refusal: Mutex<Option<io::Error>>,
    login_advice: &'static str,
    password_file: Option<PathBuf>,
    /// How many replicas must have a write before it is answered.
    pub min_replicas: u32,
    pub wait_limit: WaitLimit,
    /// When the shortage of replicas begins, for each watched address.
    pub shortages: Mutex<HashMap<String, Instant>>,
    pub warnings: Warnings,
}

impl Context {
    pub fn new(access: &Access, min_replicas: u32) -> Arc<Self> {
        let hosts = access
            .servers
            .iter()
            .filter_map(endpoint_of)
            .map(|(host, _)| host);

        Arc::new(Self {
            resolver: Resolver::default(),
            tls: Tls::new(hosts.collect(), access.certificates.clone()),
            tls_refusal: Mutex::default(),
            login_advice: access.login_advice,
            password_file: access.password_file.clone(),
            min_replicas,
            wait_limit: WaitLimit::default(),
            shortages: Mutex::default(),
            warnings: Warnings::default(),
        })
    }

    /// What to tell the operator if `server` has refused the login.
    pub fn login_advice(&self, server: &ConnectionInfo) -> String {
        match login_flaw(server, self.password_file.as_deref()) {
            Some(flaw) => format!("{}: {flaw}", self.login_advice),
            None => self.login_advice.to_owned(),
        }
    }

    /// Reads the password file again. Returns `None` for a pipe, which can be read only once, and
    /// for a file that is being replaced.
    pub fn current_password(&self) -> Option<String> {
        let file = self.password_file.as_ref().filter(|path| path.is_file())?;
        idempotency_transport::read_password(file)
            .ok()
            .filter(|password| !password.is_empty())
    }
}
