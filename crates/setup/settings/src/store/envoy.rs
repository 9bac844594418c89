//! The address and the login for Envoy's Redis client, which can do less than the command's.

use std::time::Duration;

use envoy_templates::address::Address;
use envoy_yaml::InputError;
use idempotency_records::session::{self, PASSWORD};
use idempotency_redis_client::{Access, Certificates};
use idempotency_transport::tls::check_for_envoy;

use super::RedisStore;
use crate::address::{MALFORMED, for_envoy};
use crate::invalid_option::usage;

/// How long `run` waits for Redis, as the record commands do without `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(5);

/// One Redis, as Envoy and as the command reach it.
pub struct RedisLogin {
    /// The address with the user and the password, wherever they came from.
    pub address: Address,
    pub session: session::Store,
}

impl RedisStore {
    /// Works out the address, the user and the password with which both Envoy and the command reach
    /// Redis. It reads the password and checks the TLS files. The store must have been chosen for
    /// `Client::Envoy`.
    pub fn login(&self) -> Result<RedisLogin, InputError> {
        if self.has_exposed_password() {
            return Err(usage(format!(
                "--redis has a password, which every user can read in the list of processes: put it into {PASSWORD}, \
                 or into a file for --redis-password-file"
            )));
        }

        let address = self.servers.first().ok_or(MALFORMED).and_then(for_envoy);
        let mut address = address.map_err(|why| usage(format!("{}: {why}", self.named_by)))?;

        let password = self.password()?;
        if let Some(file) = &self.password_file
            && password.as_deref() == Some("")
        {
            return Err(usage(format!(
                "{}: the file is empty: write the password of Redis into it",
                file.display()
            )));
        }

        address.password = password.or(address.password);
        address.user = self.user.clone().or(address.user);
        if address.password.is_none() && address.user.as_ref().is_some_and(|user| user != "default")
        {
            return Err(usage(format!(
                "the user of Redis needs a password: {}",
                self.names.give_password
            )));
        }

        self.check_files_for_envoy()?;
        let access = self.access_with(address.user.as_deref(), address.password.as_deref())?;
        // Envoy keeps the password with which it starts, so the command does too.
        let access = Access {
            password_file: None,
            ..access
        };

        Ok(RedisLogin {
            address,
            session: session::Store {
                access,
                timeout: TIMEOUT,
                names: self.names,
            },
        })
    }

    pub(super) fn check_files_for_envoy(&self) -> Result<(), InputError> {
        let certificates: Certificates = self.certificates()?;

        if let Some(ca) = &certificates.ca_file {
            check_for_envoy(ca).map_err(usage)?;
        }
        if let Some((chain, key)) = &certificates.client {
            check_for_envoy(chain).map_err(usage)?;
            check_for_envoy(key).map_err(usage)?;
        }

        Ok(())
    }
}
