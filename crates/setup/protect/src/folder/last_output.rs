//! Reads the last output: the file that `protect` wrote last, which Envoy loads.
//!
//! An operator's commands use this file, and not `idempotency.yaml`, which may have edits that
//! nobody has applied. Otherwise `serve-store` could serve an empty database that `protect` has
//! refused, and retries would run again.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use envoy_model::envoy::{Cluster, Listener};
use envoy_yaml::{File, Lookup, Node, Plugin, Set};
use idempotency_settings::{ConfigFile, EnvoySection, StoreSettings};
use serde_json::Value;

use super::ownership::SharedOutput;
use super::search;
use crate::admin::admin_url;
use crate::error::Error;
use crate::notes::Notes;
use crate::protected::Protected;
use crate::text::has_content;

pub struct LastOutput {
    pub path: PathBuf,
    pub file: ConfigFile,
    /// The folder to which the paths of `store` are relative.
    pub folder: PathBuf,
    /// The addresses at which Envoy listens for TCP connections.
    pub listen_addresses: Vec<SocketAddr>,
    notes: Option<Notes>,
    admin_address: Option<Node>,
    /// The addresses at which Envoy calls the store or the store service.
    store_addresses: Vec<SocketAddr>,
    edited: Vec<String>,
    /// Set if it was written from other settings than those that name it.
    shared: Option<SharedOutput>,
}

impl LastOutput {
    /// Reads the output of `settings`. `None` if they are not for `protect`. Errors in them don't
    /// matter: they are edits that nobody has applied.
    pub fn read_for(settings: &File) -> Result<Option<Self>, Error> {
        // Broken JSON passes as a plugin, for the filter's loader to report.
        let is_parsed = |plugin: &Plugin| serde_json::from_slice::<Value>(&plugin.json).is_ok();
        let plugin = settings.plugin(None).ok().filter(is_parsed);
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

        let settings_path = Path::new(&settings.name);
        let shared = SharedOutput::find(settings_path, &last.file.file, last.notes.as_ref());
        let folder = settings_path.parent();
        Ok(Some(Self {
            shared,
            path,
            folder: folder.map(Path::to_owned).unwrap_or_default(),
            edited,
            ..last
        }))
    }

    /// Takes a file that the user has named for an output.
    pub fn from_file(file: ConfigFile) -> Result<Self, Error> {
        let manifest = file.file.manifest()?;
        let notes = Notes::read(&file.file, &manifest)?;
        let folder = notes.as_ref().map(|notes| notes.folder(&file.file));

        let store_addresses = Cluster::all(&manifest)
            .filter(|cluster| cluster.protect_notes().is_some())
            .flat_map(Cluster::endpoints)
            .filter_map(|address| address.to_socket())
            .collect();

        let listen_addresses = Listener::all(&manifest)
            .flat_map(Listener::tcp_sockets)
            .collect();

        Ok(Self {
            listen_addresses,
            store_addresses,
            path: PathBuf::from(&file.file.name),
            folder: folder.unwrap_or_default(),
            file,
            notes,
            admin_address: manifest.admin_address,
            edited: Vec::new(),
            shared: None,
        })
    }

    /// The same file with other `bytes`, which were made from the present inputs.
    pub fn with_content(&self, bytes: &[u8]) -> Result<Self, Error> {
        let file = File {
            name: self.file.file.name.clone(),
            bytes: bytes.to_vec(),
        };

        Ok(Self {
            path: self.path.clone(),
            folder: self.folder.clone(),
            ..Self::from_file(ConfigFile::parse(file, None)?)?
        })
    }

    /// Fails if the filter's settings in it are invalid.
    pub fn protected(&self) -> Result<Protected, Error> {
        Protected::read(self.file.file.clone())
    }

    /// What it says, even if the filter's settings in it are invalid.
    pub fn tree(&self) -> Result<Set, Error> {
        Ok(Set::from_file(
            self.file.file.clone(),
            Lookup::WorkingDirectoryFirst,
        )?)
    }

    /// `None` for the embedded store, and for a file of `envoy-snippet`.
    pub fn store(&self) -> Option<&StoreSettings> {
        self.notes.as_ref().map(|notes| &notes.store)
    }

    /// The file of settings that its notes name.
    pub fn source(&self) -> Option<PathBuf> {
        Some(self.folder.join(&self.notes.as_ref()?.source))
    }

    /// The address of the store service, if Envoy calls it where it listens, on this machine.
    pub fn local_store_service(&self) -> Option<SocketAddr> {
        let listen = self.store()?.service?;
        self.store_addresses.contains(&listen).then_some(listen)
    }

    /// Whether its notes say that `seen_by_envoy.address` is the address of `store_service`.
    pub fn calls_other_store_service(&self) -> bool {
        self.notes
            .as_ref()
            .is_some_and(|notes| notes.calls_other_store_service)
    }

    /// The names of the inputs that are known to have changed since it was written.
    pub fn edited(&self) -> &[String] {
        &self.edited
    }

    /// Fails if other settings have written it, because it may name their store.
    pub fn check_owner(&self) -> Result<(), Error> {
        match &self.shared {
            Some(shared) => Err(shared.refusal()),
            None => Ok(()),
        }
    }

    /// Whether it is known to have all edits of its inputs.
    pub fn is_current(&self) -> bool {
        self.notes.is_some() && self.edited.is_empty()
    }

    /// Says that other settings have written it, or that its inputs have changed.
    pub fn warning(&self) -> Option<String> {
        if let Some(shared) = &self.shared {
            return Some(shared.warning());
        }
        if self.edited.is_empty() {
            return None;
        }

        Some(format!(
            "`idempotency protect` has not applied your edits to {} yet, so this command ignores them and uses {}",
            self.edited.join(" and "),
            self.path.display()
        ))
    }

    /// The address of the admin interface, as a user would give it.
    pub fn admin(&self) -> Result<String, Error> {
        let name = self.path.display();
        let address = self.admin_address.as_ref().ok_or_else(|| {
            Error::usage(format!(
                "{name} has no admin interface. To get one, add `admin: unix:admin.sock` under `envoy`, run \
                 `idempotency protect`, and restart Envoy"
            ))
        })?;

        admin_url(address, &self.folder).ok_or_else(|| {
            Error::usage(format!(
                "the admin interface of {name} has no fixed address, so pass its URL to this command"
            ))
        })
    }
}

/// Returns the output that the settings have `named`. If an edit has changed or broken that name,
/// it searches for their output.
fn locate(settings: &File, named: Option<PathBuf>) -> Result<Option<PathBuf>, Error> {
    let is_output = |path: &Path| has_content(path) && is_output_of(settings, path);
    if named.as_deref().is_some_and(is_output) {
        return Ok(named);
    }

    if let Some(found) = search::last_output(settings) {
        return Ok(Some(found));
    }

    match named {
        // The caller says what is wrong with it.
        Some(path) if has_content(&path) => Ok(Some(path)),
        Some(path) => Err(Error::usage(format!(
            "{} is missing or empty. This command reads the file that Envoy loads, so run `idempotency protect` first",
            path.display()
        ))),
        None => Ok(None),
    }
}

/// Whether `path` has the filter, and no other settings have written it.
fn is_output_of(settings: &File, path: &Path) -> bool {
    let output = ConfigFile::read(path, None).map_err(Error::from);

    output.and_then(LastOutput::from_file).is_ok_and(|output| {
        let notes = output.notes.as_ref();
        SharedOutput::find(settings.name.as_ref(), &output.file.file, notes).is_none()
    })
}

/// The name of the user's bootstrap, if it has changed. It may be absent: the commands don't need
/// it.
fn edited_bootstrap(notes: &Notes, path: &Path) -> Option<String> {
    let bootstrap = File::read(path).ok()?;

    (!notes.is_of_bootstrap(&bootstrap)).then_some(bootstrap.name)
}
