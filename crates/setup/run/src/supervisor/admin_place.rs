//! Where the admin interface of the supervised Envoy is.

use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use envoy_admin::Admin;
use envoy_admin::address::Address;
use idempotency_console::reachable;

pub enum AdminPlace {
    At(Address),
    /// Envoy writes its address into this file, since only Envoy knows which port 0 stands for.
    InFile(PathBuf),
    /// `run` gives the user's Envoy this socket in place of its own address.
    Added(PathBuf),
    /// A socket that is reached by this descriptor, even once `rsync --delete` or a cleaner has removed
    /// its name.
    Pinned(OwnedFd),
}

impl AdminPlace {
    pub(super) fn address(&self) -> Option<Address> {
        match self {
            Self::At(address) => Some(address.clone()),
            Self::InFile(_) => Address::parse(&reachable(self.port()?).to_string()).ok(),
            Self::Added(socket) => Some(Address::Socket(socket.clone())),
            Self::Pinned(socket) => Some(Address::Socket(
                format!("/proc/self/fd/{}", socket.as_raw_fd()).into(),
            )),
        }
    }

    pub(super) fn port(&self) -> Option<SocketAddr> {
        let Self::InFile(file) = self else {
            return None;
        };
        std::fs::read_to_string(file).ok()?.trim().parse().ok()
    }

    pub(super) fn added_socket(&self) -> Option<&Path> {
        match self {
            Self::Added(socket) => Some(socket),
            Self::At(_) | Self::InFile(_) | Self::Pinned(_) => None,
        }
    }

    /// Pins the socket of an Envoy that listens, if this system allows that.
    pub(super) fn pin(&mut self) {
        let Some(Address::Socket(path)) = self.address() else {
            return;
        };
        let answers = |place: &Self| {
            let admin = place.address().and_then(|address| Admin::at(&address).ok());
            admin.is_some_and(|admin| !admin.is_closed())
        };

        if let Some(pinned) = open_path(&path).map(Self::Pinned).filter(answers) {
            *self = pinned;
        }
    }
}

#[cfg(target_os = "linux")]
fn open_path(path: &Path) -> Option<OwnedFd> {
    use rustix::fs::{Mode, OFlags, open};

    open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()
}

#[cfg(not(target_os = "linux"))]
fn open_path(_: &Path) -> Option<OwnedFd> {
    None
}
