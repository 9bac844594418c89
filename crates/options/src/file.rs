//! A file with a plugin configuration, which may also have the options of `run`.

use std::path::{Path, PathBuf};

use idempotency::config::{ConfigError, ConfigWarning};
use idempotency_manifest::{File, InputError, Node, Plugin};

use crate::completion::unused_memory;
use crate::member::Member;
use crate::options::{Handling, ProxyOptions, StoreArgs, StoreOptions};
use crate::store::{Client, Store};

pub struct ConfigFile {
    pub file: File,
    pub plugin: Plugin,
    /// `None` if the file has no member `run`.
    pub run: Option<RunSection>,
}

/// The options under `run`.
#[derive(Default)]
pub struct RunSection {
    pub(crate) proxy: ProxyOptions,
    pub(crate) store: StoreOptions,
    pub(crate) handling: Handling,
    /// The folder to which the paths in `store` are relative.
    pub(crate) folder: PathBuf,
}

impl ConfigFile {
    /// `filter` selects a configuration if the file has several.
    pub fn read(path: &Path, filter: Option<&str>) -> Result<Self, InputError> {
        Self::parse(File::read(path)?, filter)
    }

    pub fn parse(file: File, filter: Option<&str>) -> Result<Self, InputError> {
        let plugin = file.plugin(filter)?;
        let run = RunSection::read(&plugin, &file.name)
            .map_err(|errors| file.mistakes(&plugin, &errors))?;
        Ok(Self { file, plugin, run })
    }

    pub fn mistakes(&self, errors: &[ConfigError]) -> InputError {
        self.file.mistakes(&self.plugin, errors)
    }

    /// What the file says about its store in vain.
    pub fn warning(&self) -> Option<ConfigWarning> {
        unused_memory(&self.plugin)
    }
}

impl RunSection {
    /// Its paths are relative to the file of this name. `None` if the configuration has no such member.
    pub fn read(plugin: &Plugin, file_name: &str) -> Result<Option<Self>, Vec<ConfigError>> {
        let Some(node) = plugin.run() else {
            return Ok(None);
        };
        let mut member = Member::new(node, Path::new(file_name).parent().unwrap_or("".as_ref()));
        let options = Self::from_member(&mut member);
        member.finish().map(|()| Some(options))
    }

    /// The names that the member may have, each with the comment that `init` writes above it.
    pub fn names() -> Vec<(&'static str, &'static str)> {
        let mut member = Member::new(&Node::NULL, "".as_ref());
        Self::from_member(&mut member);
        member.known
    }

    /// The store that it names, whatever a flag or a variable says.
    pub fn store(&self) -> Result<Store, InputError> {
        let chosen = Store::choose(
            &StoreArgs::default(),
            Some((&self.store, &self.folder)),
            Client::Envoy,
        );
        chosen.map(|(store, _)| store)
    }

    fn from_member(member: &mut Member<'_>) -> Self {
        Self {
            proxy: ProxyOptions::read(member),
            store: StoreOptions::read(member),
            handling: Handling::read(member),
            folder: member.folder().to_owned(),
        }
    }
}
