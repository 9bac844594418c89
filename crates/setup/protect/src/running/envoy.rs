//! The configuration of the Envoy at a folder's admin address.

use envoy_admin::Admin;
use envoy_admin::address::Address;
use envoy_yaml::{File, FileKind, Manifest};

use crate::error::Error;

/// An Envoy that has answered. Its dump may hold secrets, so it is never printed or saved.
pub struct RunningEnvoy {
    pub address: String,
    pub dump: File,
    pub manifest: Manifest,
}

impl RunningEnvoy {
    /// Reads its `/config_dump`. The error's message is a clause.
    pub fn ask(address: &str) -> Result<Self, Error> {
        let at = Address::parse(address).map_err(Error::usage)?;
        let admin = Admin::at(&at).map_err(|error| Error::usage(error.message))?;
        let text = admin.config_dump().map_err(|why| {
            Error::store(format!(
                "Envoy's configuration can't be fetched from {address} ({why})"
            ))
        })?;

        let dump = File {
            name: "the running Envoy".to_owned(),
            bytes: text.into_bytes(),
        };
        // The parser's error could quote the dump.
        match dump.manifest() {
            Ok(manifest) if matches!(manifest.kind, FileKind::ConfigDump) => Ok(Self {
                address: address.to_owned(),
                dump,
                manifest,
            }),
            Ok(_) | Err(_) => Err(Error::store(format!(
                "the answer at {address} can't be read as Envoy's configuration"
            ))),
        }
    }

    pub const fn has_filter(&self) -> bool {
        !self.manifest.filters.is_empty()
    }
}

/// Whether nothing accepts connections at the address of an admin interface.
pub fn is_closed(address: &str) -> bool {
    let admin = Address::parse(address).map(|address| Admin::at(&address));

    matches!(admin, Ok(Ok(admin)) if admin.is_closed())
}
