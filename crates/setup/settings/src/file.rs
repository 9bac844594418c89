//! A file with a plugin configuration, which may also have the field `run` or `envoy`.

use std::path::{Path, PathBuf};

use envoy_yaml::{File, InputError, Node, Plugin};
use idempotency::config::{ConfigError, ConfigWarning};

use crate::completion::unused_memory;
use crate::envoy_section::EnvoySection;
use crate::options::{Handling, ProxyOptions, StoreArgs, StoreOptions};
use crate::reader::{Reader, Section};
use crate::store::{Client, FileOptions, Store};

pub struct ConfigFile {
    pub file: File,
    pub plugin: Plugin,
    /// `None` if the file has no field `run`.
    pub run: Option<RunSection>,
    /// `None` if the file has no field `envoy`.
    pub envoy: Option<EnvoySection>,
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
    /// Reads a file, and its field `run` or `envoy`. `filter` selects a configuration if the file
    /// has several.
    pub fn read(path: &Path, filter: Option<&str>) -> Result<Self, InputError> {
        Self::parse(File::read(path)?, filter)
    }

    pub fn parse(file: File, filter: Option<&str>) -> Result<Self, InputError> {
        let plugin = file.plugin(filter)?;
        let describe = |errors: Vec<ConfigError>| file.describe_errors(&plugin, &errors);
        let envoy = EnvoySection::read(&plugin, &file.name).map_err(describe)?;
        let run = RunSection::read(&plugin, &file.name).map_err(describe)?;

        Ok(Self {
            file,
            plugin,
            run,
            envoy,
        })
    }

    pub fn describe_errors(&self, errors: &[ConfigError]) -> InputError {
        self.file.describe_errors(&self.plugin, errors)
    }

    /// A warning if the file has settings of a store that have no effect.
    pub fn warning(&self) -> Option<ConfigWarning> {
        unused_memory(&self.plugin)
    }
}

impl RunSection {
    /// Reads the options under `run`, whose paths are relative to the file of this name. `None` if
    /// the configuration has no field `run`.
    pub fn read(plugin: &Plugin, file_name: &str) -> Result<Option<Self>, Vec<ConfigError>> {
        let Some(node) = plugin.run() else {
            return Ok(None);
        };

        let folder = Path::new(file_name).parent().unwrap_or("".as_ref());
        let mut reader = Reader::new(Section::Run, node, folder);
        let options = Self::from_reader(&mut reader);
        reader.finish().map(|()| Some(options))
    }

    /// The names that `run` may have, each with the comment that `init` writes above it.
    pub fn names() -> Vec<(&'static str, &'static str)> {
        let mut reader = Reader::new(Section::Run, &Node::NULL, "".as_ref());
        // Reading an option registers its name, also if there is no value.
        Self::from_reader(&mut reader);
        reader.known
    }

    /// The store that the file names, whatever a flag or a variable says.
    pub fn store(&self) -> Result<Store, InputError> {
        let file = self.store_options();
        let (store, _warnings) = Store::choose(&StoreArgs::default(), Some(file), Client::Envoy)?;
        Ok(store)
    }

    pub(crate) fn store_options(&self) -> FileOptions<'_> {
        FileOptions {
            section: Section::Run,
            options: &self.store,
            folder: &self.folder,
        }
    }

    fn from_reader(reader: &mut Reader<'_>) -> Self {
        Self {
            proxy: ProxyOptions::read(reader),
            store: StoreOptions::read(reader),
            handling: Handling::read(reader),
            folder: reader.folder().to_owned(),
        }
    }
}
