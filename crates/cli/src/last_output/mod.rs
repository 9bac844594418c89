//! The *last output* is the file that `protect` wrote last, which Envoy loads.
//!
//! The commands of an operator go by it, and not by `idempotency.yaml`, which may have edits that
//! nobody has applied. Otherwise `serve-store` could serve an empty database that `protect` has
//! refused, and retries would run again.

pub mod notes;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use idempotency_manifest::{File, Node, Plugin};
use idempotency_model::envoy::Bootstrap;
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
    /// The names of the inputs that have changed since.
    edited: Vec<String>,
}

impl LastOutput {
    /// Reads the output of the current folder. `missing` is the argument that the command line lacks.
    pub fn in_this_folder(missing: &str, output: &Output) -> Result<Self, Failure> {
        let settings = File::read(&config_file::find(missing, output)?)?;
        // A file that can't be parsed has its own error.
        settings.plugin(None)?;

        let last = Self::named_by(&settings)?.ok_or_else(|| {
            Failure::usage(format!(
                "{missing} is missing, and {} has no section `envoy` that would tell it",
                settings.name
            ))
        })?;
        output.warn_of(last.warning());
        Ok(last)
    }

    /// Reads the output that the section `envoy` of `settings` names. `None` if it has no such
    /// section. Errors in its other settings don't matter: they are edits that nobody has applied.
    pub fn named_by(settings: &File) -> Result<Option<Self>, Failure> {
        let Ok(plugin) = settings.plugin(None) else {
            return Ok(None);
        };
        let Some((bootstrap, path)) = EnvoySection::paths_despite_errors(&plugin, &settings.name)
        else {
            return Ok(None);
        };

        if !has_content(&path) {
            return Err(Failure::usage(format!(
                "{} is missing or empty, and this command goes by what Envoy loads: run `idempotency protect` first",
                path.display()
            )));
        }
        let file = ConfigFile::read(&path, None)?;
        let notes = Notes::read(&file.file, &file.file.manifest()?)?;

        let edited = match &notes {
            Some(notes) => edited_inputs(notes, settings, &plugin, &bootstrap),
            None => Vec::new(),
        };
        Ok(Some(Self {
            path,
            file,
            folder: folder_of(settings),
            store: notes.map(|notes| notes.store),
            edited,
        }))
    }

    /// Takes a file that the user has named for an output. Its paths are looked for beside it.
    pub fn from_file(file: ConfigFile) -> Result<Self, Failure> {
        let notes = Notes::read(&file.file, &file.file.manifest()?)?;

        Ok(Self {
            path: PathBuf::from(&file.file.name),
            folder: folder_of(&file.file),
            file,
            store: notes.map(|notes| notes.store),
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
        let text = String::from_utf8_lossy(self.file.file.text_bytes()?);
        let documents = Node::parse_all(&text).unwrap_or_default();
        let bootstrap = Bootstrap::from(documents.first().unwrap_or(&Node::NULL));

        let name = self.path.display();
        let address = bootstrap.admin_address().ok_or_else(|| {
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

/// The user's bootstrap counts only if it is there: the commands don't need it.
fn edited_inputs(notes: &Notes, settings: &File, plugin: &Plugin, bootstrap: &Path) -> Vec<String> {
    let mut edited = Vec::new();

    if !notes.is_of_settings(plugin) {
        edited.push(settings.name.clone());
    }
    if bootstrap.is_file()
        && let Ok(bootstrap) = File::read(bootstrap)
        && !notes.is_of_bootstrap(&bootstrap)
    {
        edited.push(bootstrap.name);
    }
    edited
}

fn folder_of(file: &File) -> PathBuf {
    let folder = Path::new(&file.name).parent();
    folder.map(Path::to_owned).unwrap_or_default()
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
