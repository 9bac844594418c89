//! Finds a way to the admin interface of the user's Envoy, without which a stop can't see the running
//! payments.

use std::path::Path;

use envoy_admin::address::Address;
use envoy_admin::drain::check_filter_is_visible;
use idempotency_protect::Protected;
use idempotency_protect::folder::LastOutput;

use crate::Error;
use crate::event::{Event, Reporter};
use crate::private_folder::PrivateFolder;
use crate::process::arguments::{ADMIN_ADDRESS_PATH, has_flag};
use crate::process::envoy::Envoy;
use crate::process::network;
use crate::supervisor::AdminPlace;

pub enum Way {
    /// The file names its address.
    Fixed(Address),
    /// The file leaves its port to the system.
    AnyPort,
    /// It needs a socket in the private folder.
    Added,
}

impl Way {
    /// `None` if there is none. Fails if another program has the address.
    pub fn find(
        output: &LastOutput,
        protected: &Protected,
        envoy: &Envoy,
        reporter: &dyn Reporter,
    ) -> Result<Option<Self>, Error> {
        let is_visible = check_filter_is_visible(&output.file.file);
        let Ok(url) = output.admin() else {
            let way = match protected.admin_address() {
                Some(_) if has_flag(&envoy.arguments, ADMIN_ADDRESS_PATH) => None,
                Some(_) => Some(Self::AnyPort),
                None => Some(Self::Added),
            };
            return Ok(way.filter(|_| is_visible.is_ok()));
        };

        is_visible.map_err(|error| Error::usage(error.message))?;
        let address = Address::parse(&url).map_err(Error::usage)?;
        network::check_admin_is_free(&address)?;

        if let Address::Socket(path) = &address
            && !can_create(path)
        {
            reporter.event(Event::Warning(&format!(
                "{} can't be created, so only this command reaches Envoy's admin interface\n  -> for `restart-service` \
                 and `shadow`, give the admin interface a socket in a folder that this user can write to",
                path.display()
            )));
            return Ok(Some(Self::Added));
        }
        Ok(Some(Self::Fixed(address)))
    }

    /// Whether Prometheus can scrape Envoy itself.
    pub const fn has_port(&self) -> bool {
        matches!(self, Self::Fixed(Address::Url(_)) | Self::AnyPort)
    }

    /// Gives `envoy` the arguments that this way needs.
    pub fn into_place(
        self,
        folder: Option<&PrivateFolder>,
        envoy: &mut Envoy,
    ) -> Option<AdminPlace> {
        Some(match self {
            Self::Fixed(address) => AdminPlace::At(address),
            Self::AnyPort => {
                let file = folder?.path("admin-address");
                envoy
                    .arguments
                    .extend([ADMIN_ADDRESS_PATH.into(), file.clone().into()]);
                AdminPlace::InFile(file)
            }
            Self::Added => AdminPlace::Added(folder?.path("admin.sock")),
        })
    }
}

/// An abstract name needs no folder.
fn can_create(socket: &Path) -> bool {
    let folder = Path::new(".").join(socket.parent().unwrap_or(socket));
    socket.to_string_lossy().starts_with('@') || tempfile::tempfile_in(folder).is_ok()
}
