//! Where the socket of a `run` is, and who may use it.
//!
//! Its place is the output's folder, which containers share. If that folder is read-only or can't
//! hold a socket, it is the runtime directory of the systemd unit, or else the temporary folder.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use envoy_admin::shorten_socket_path;
use sha2::{Digest as _, Sha256};

/// The mode bit of a folder, such as `/tmp`, in which strangers may create files.
const STICKY: u32 = 0o1000;
const ROOT: u32 = 0;

/// Removes the socket when it is dropped.
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// A folder that may have sockets of one output.
struct Place {
    folder: PathBuf,
    /// The beginning of their names.
    prefix: String,
    /// The owner of the output's folder.
    owner: u32,
}

/// Listens in the first place that works, for this user, root and the folder's owner.
pub fn bind(output: &Path) -> io::Result<(UnixListener, SocketFile)> {
    let of_unit = std::env::var_os("RUNTIME_DIRECTORY").unwrap_or_default();
    let of_unit = std::env::split_paths(&of_unit).filter(|folder| folder.is_absolute());

    let mut bound = Err(ErrorKind::NotFound.into());
    for place in places(output, of_unit)? {
        bound = bound.or_else(|_| place.bind());
    }
    bound
}

/// Returns the sockets of this output, also stale ones.
pub fn find_all(output: &Path) -> Vec<PathBuf> {
    let in_run = fs::read_dir("/run").into_iter().flatten().flatten();
    let of_units = in_run
        .filter(|entry| entry.file_name().to_string_lossy().contains("idempotency"))
        .map(|entry| entry.path());

    let places = places(output, of_units).unwrap_or_default();
    places.iter().flat_map(Place::sockets).collect()
}

pub fn connect(socket: &Path) -> io::Result<UnixStream> {
    with_short_path(socket, |path| UnixStream::connect(path))
}

/// Whether an error of [`connect`] says that the socket's `run` has ended.
pub fn is_stale(error: &io::Error) -> bool {
    [ErrorKind::ConnectionRefused, ErrorKind::NotFound].contains(&error.kind())
}

fn places(output: &Path, of_units: impl Iterator<Item = PathBuf>) -> io::Result<Vec<Place>> {
    let output = std::path::absolute(output)?;
    let own_folder = output.parent().unwrap_or(&output);
    let name = output.file_name().unwrap_or_default().display();
    let metadata = own_folder.metadata()?;

    let place = |folder: PathBuf, identity: String| {
        let digest = hex::encode(Sha256::digest(identity));
        Place {
            folder,
            prefix: format!(".idempotency-run-{digest:.16}-"),
            owner: metadata.uid(),
        }
    };

    // A link or a mount gives the folder another path, but not another inode.
    let identity = format!("{} {} {name}", metadata.dev(), metadata.ino());
    let shared_folders = of_units.chain([std::env::temp_dir()]);

    let mut places = vec![place(own_folder.to_owned(), name.to_string())];
    places.extend(shared_folders.map(|folder| place(folder, identity.clone())));
    Ok(places)
}

impl Place {
    fn bind(&self) -> io::Result<(UnixListener, SocketFile)> {
        for socket in self.sockets() {
            if connect(&socket).is_err_and(|error| is_stale(&error)) {
                let _ = fs::remove_file(socket);
            }
        }

        // Nobody can connect before the socket has its mode, or take it for stale before it listens.
        let private = tempfile::Builder::new()
            .prefix(&self.prefix)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(&self.folder)?;
        let draft = private.path().join("socket");
        let listener = with_short_path(&draft, |path| UnixListener::bind(path))?;
        fs::set_permissions(&draft, Permissions::from_mode(0o600))?;
        // Only root may give a file away.
        let _ = lchown(&draft, Some(self.owner), None);

        let socket = private.path().with_extension("sock");
        fs::rename(&draft, &socket)?;
        Ok((listener, SocketFile(socket)))
    }

    /// An output can have secrets, so a stranger's socket is left out.
    fn sockets(&self) -> Vec<PathBuf> {
        let is_public = self
            .folder
            .metadata()
            .is_ok_and(|folder| folder.mode() & STICKY != 0);
        let trusted = [ROOT, self.owner, rustix::process::geteuid().as_raw()];
        let is_usable = |file: fs::Metadata| {
            file.file_type().is_socket() && (!is_public || trusted.contains(&file.uid()))
        };

        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        entries
            .filter(|entry| {
                entry
                    .file_name()
                    .to_string_lossy()
                    .starts_with(&self.prefix)
            })
            .filter(|entry| entry.metadata().is_ok_and(is_usable))
            .map(|entry| entry.path())
            .collect()
    }
}

fn with_short_path<T>(socket: &Path, action: impl FnOnce(&Path) -> T) -> T {
    match shorten_socket_path(socket) {
        Some((path, _open_folder)) => action(&path),
        None => action(socket),
    }
}
