//! The configuration of the Envoy at a folder's admin address.

use std::path::Path;

use envoy_admin::Admin;
use envoy_admin::address::Address;
use envoy_model::envoy;
use envoy_yaml::{File, FileKind, Manifest, Node};

use super::on_this_machine;

/// An Envoy that has answered. Its dump may hold secrets, so it is never printed or saved.
pub struct RunningEnvoy {
    pub address: String,
    pub dump: File,
    pub manifest: Manifest,
}

impl RunningEnvoy {
    /// Reads its `/config_dump`. The error is a clause that says why that failed.
    pub fn ask(address: &str) -> Result<Self, String> {
        let admin = Admin::at(&Address::parse(address)?)?;
        let text = admin.config_dump().map_err(|why| {
            format!("Envoy's configuration can't be fetched from {address} ({why})")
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
            Ok(_) | Err(_) => Err(format!(
                "the answer at {address} can't be read as Envoy's configuration"
            )),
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

/// Spells the `address` of an admin interface as a user would give it. `None` unless it is fixed.
/// The path of a socket is relative to `folder`.
pub fn admin_url(address: &Node, folder: &Path) -> Option<String> {
    let address = envoy::Address::from(address);

    match (address.pipe_path(), address.to_socket()) {
        (Some((path, _)), _) if path.starts_with('@') => Some(format!("unix:{path}")),
        (Some((path, _)), _) => Some(format!("unix:{}", folder.join(path).display())),
        (None, Some(socket)) if socket.port() != 0 => {
            Some(format!("http://{}", on_this_machine(socket)))
        }
        (None, _) => None,
    }
}
