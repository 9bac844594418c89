//! The *last output* is the file that `protect` wrote last, which Envoy loads.
//!
//! The commands of an operator go by it, and not by `idempotency.yaml`, which may have edits that
//! nobody has applied. Otherwise `serve-store` could serve an empty database that `protect` has
//! refused, and retries would run again.

pub mod notes;
pub mod search;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use idempotency_manifest::{File, Node};
use idempotency_model::envoy::Address;
use idempotency_options::{ConfigFile, EnvoySection, StoreSettings};

use self::notes::Notes;
use crate::config_file;
use crate::exit::Failure;
use crate::generated::text::has_content;
use crate::output::Output;

pub struct LastOutput {
    pub path: PathBuf,
    pub file: ConfigFile,
    /// The folder to which the paths of `store` are relative.
    pub folder: PathBuf,
    /// `None` for the embedded store, and for a file of `envoy-snippet`.
    pub store: Option<StoreSettings>,
    notes: Option<Notes>,
    admin_address: Option<Node>,
    /// The names of the inputs that have changed since.
    edited: Vec<String>,
}

impl LastOutput {
    /// Reads the output of the current folder. `missing` is the argument that the command line lacks.
    pub fn in_this_folder(missing: &str, output: &Output) -> Result<Self, Failure> {
        let settings = File::read(&config_file::find(missing, output)?)?;

        let Some(last) = Self::of(&settings)? else {
            // A file that can't be parsed has its own error.
            settings.plugin(None)?;
            return Err(Failure::usage(format!(
                "{missing} is missing, and {} has no section `envoy` that would tell it",
                settings.name
            )));
        };
        output.warn_of(last.warning());
        Ok(last)
    }

    /// Reads the output of `settings`. `None` if they are not for `protect`. Errors in them don't
    /// matter: they are edits that nobody has applied.
    pub fn of(settings: &File) -> Result<Option<Self>, Failure> {
        let plugin = settings.plugin(None).ok();
        let paths = plugin
            .as_ref()
            .and_then(|plugin| EnvoySection::paths_despite_errors(plugin, &settings.name));

        let is_for_other_command = plugin
            .as_ref()
            .is_some_and(|plugin| !plugin.is_bare || plugin.run().is_some());
        if is_for_other_command && paths.is_none() {
            return Ok(None);
        }
        let (bootstrap, named) = paths.unzip();
        let Some(path) = locate(settings, named)? else {
            return Ok(None);
        };

        let last = Self::from_file(ConfigFile::read(&path, None)?)?;
        let mut edited = Vec::new();
        if let Some(notes) = &last.notes {
            if !plugin.is_some_and(|plugin| notes.is_of_settings(&plugin)) {
                edited.push(settings.name.clone());
            }
            edited.extend(bootstrap.and_then(|path| edited_bootstrap(notes, &path)));
        }

        let folder = Path::new(&settings.name).parent();
        Ok(Some(Self {
            path,
            folder: folder.map(Path::to_owned).unwrap_or_default(),
            edited,
            ..last
        }))
    }

    /// Takes a file that the user has named for an output.
    pub fn from_file(file: ConfigFile) -> Result<Self, Failure> {
        let manifest = file.file.manifest()?;
        let notes = Notes::read(&file.file, &manifest)?;
        let folder = notes.as_ref().map(|notes| notes.folder(&file.file));

        Ok(Self {
            path: PathBuf::from(&file.file.name),
            folder: folder.unwrap_or_default(),
            file,
            store: notes.as_ref().map(|notes| notes.store.clone()),
            notes,
            admin_address: manifest.admin_address,
            edited: Vec::new(),
        })
    }

    /// Whether it is known to have all edits of its inputs.
    pub fn is_current(&self) -> bool {
        self.store.is_some() && self.edited.is_empty()
    }

    /// Says that its inputs have changed, if they have.
    pub fn warning(&self) -> Option<String> {
        if self.edited.is_empty() {
            return None;
        }

        Some(format!(
            "`idempotency protect` has not applied the edits of {}, so this command goes by {}",
            self.edited.join(" and "),
            self.path.display()
        ))
    }

    /// The address of the admin interface, as a user would give it.
    pub fn admin(&self) -> Result<String, Failure> {
        let name = self.path.display();
        let address = self.admin_address.as_ref().map(Address::from).ok_or_else(|| {
            Failure::usage(format!(
                "{name} has no admin interface: add `admin: 127.0.0.1:9901` under `envoy`, run `idempotency protect`, and restart Envoy"
            ))
        })?;

        match (address.pipe_path(), address.to_socket()) {
            (Some((path, _)), _) if path.starts_with('@') => Ok(format!("unix:{path}")),
            (Some((path, _)), _) => Ok(format!("unix:{}", self.folder.join(path).display())),
            (None, Some(socket)) if socket.port() != 0 => {
                Ok(format!("http://{}", on_this_machine(socket)))
            }
            (None, _) => Err(Failure::usage(format!(
                "the admin interface of {name} has no fixed address: give its URL"
            ))),
        }
    }
}

/// Returns the output that the settings have `named`. If an edit has changed or broken that name, the
/// only output of these settings in their folder takes its place.
fn locate(settings: &File, named: Option<PathBuf>) -> Result<Option<PathBuf>, Failure> {
    if named.as_deref().is_some_and(has_content) {
        return Ok(named);
    }

    let mut found = search::outputs_of_protect(settings.name.as_ref(), &[]);
    if found.len() == 1 {
        return Ok(found.pop());
    }

    match named {
        Some(path) => Err(Failure::usage(format!(
            "{} is missing or empty, and this command goes by what Envoy loads: run `idempotency protect` first",
            path.display()
        ))),
        None => Ok(None),
    }
}

/// The name of the user's bootstrap, if it has changed. It may be absent: the commands don't need it.
fn edited_bootstrap(notes: &Notes, path: &Path) -> Option<String> {
    let bootstrap = File::read(path).ok()?;

    (!notes.is_of_bootstrap(&bootstrap)).then_some(bootstrap.name)
}

/// Replaces the address of all interfaces with that of loopback.
fn on_this_machine(mut socket: SocketAddr) -> SocketAddr {
    if socket.ip().is_unspecified() {
        socket.set_ip(match socket {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    socket
}
