//! A file with a plugin configuration, which may also have the options of `run`.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use envoy_configuration::timeouts::Timeouts;
use idempotency::config::ConfigError;
use idempotency_manifest::{File, Loaded, Node, Plugin};
use idempotency_runner::{Completed, Provided, ProvidedStore, Proxy, check_files};

use crate::args::member::{Member, Mistake};
use crate::args::proxy::ProxyArgs;
use crate::args::rules::{check_timeouts, parse_timeout};
use crate::args::store::StoreArgs;
use crate::exit::Failure;
use crate::output::Output;

/// What `init` writes, and what the other subcommands look for.
pub const NAME: &str = "idempotency.yaml";
/// The meaning of the one option under `run` that is no flag.
pub const TRANSPARENT: &str =
    "Paths arrive as they were sent, and requests that no rule covers have no time limit.";

pub struct ConfigFile {
    pub file: File,
    plugin: Plugin,
    /// The defaults if the file has no member `run`.
    pub run: RunOptions,
}

/// The options of `run` that a file can have.
#[derive(Clone, Default)]
pub struct RunOptions {
    pub proxy: ProxyArgs,
    pub store: StoreArgs,
    pub timeouts: Timeouts,
    pub is_transparent: bool,
}

/// Returns the file in the current folder, for a command line on which this is `missing`.
pub fn find(missing: &str, output: &Output) -> Result<PathBuf, Failure> {
    let path = PathBuf::from(NAME);
    let Ok(entry) = path.symlink_metadata() else {
        return Err(Failure::usage(format!(
            "{missing} is missing, and this folder has no {NAME}: give it, or write that file with `idempotency init --upstream URL`"
        )));
    };
    // Whoever writes the file chooses the servers that get this user's requests and passwords.
    let user = rustix::process::geteuid().as_raw();
    if entry.uid() != user || path.metadata().is_ok_and(|target| target.uid() != user) {
        return Err(Failure::usage(format!(
            "{missing} is missing, and the {NAME} in this folder belongs to another user: name it if you trust it"
        )));
    }
    output.print_error(&format!("using {NAME} in this folder"));
    Ok(path)
}

impl ConfigFile {
    /// `filter` selects a configuration if the file has several.
    pub fn read(path: &Path, filter: Option<&str>) -> Result<Self, Failure> {
        Self::parse(File::read(path)?, filter)
    }

    pub fn parse(file: File, filter: Option<&str>) -> Result<Self, Failure> {
        let plugin = file.plugin(filter)?;
        let run = RunOptions::read(&file, &plugin).map_err(|errors| file.mistakes(&plugin, &errors))?;
        Ok(Self { file, plugin, run })
    }

    pub fn has_run(&self) -> bool {
        self.plugin.run().is_some()
    }

    /// The store of the command line overrides the file's, as in `run`.
    pub fn store(&self, given: ProvidedStore) -> ProvidedStore {
        if given == ProvidedStore::None { self.run.store.provided() } else { given }
    }

    /// The configuration that the filter has. `store` is that of the command line.
    pub fn load(&self, store: ProvidedStore) -> Result<Loaded, Failure> {
        if !self.has_run() {
            let written = Loaded::new(&self.file, &self.plugin);
            let is_on_redis = written.as_ref().is_ok_and(|it| it.config.redis().is_some());
            // A file of Envoy says where its records are.
            if store == ProvidedStore::None || is_on_redis || !self.plugin.is_bare {
                return Ok(written?);
            }
        }
        let provided = Provided {
            store: self.store(store),
            timeouts: self.run.timeouts,
            verifies_tokens: self.run.proxy.jwks.is_some(),
            ..Provided::default()
        };
        let Completed { json, config, .. } =
            provided.complete(&self.plugin).map_err(|it| self.mistakes(&it))?;
        Ok(Loaded { json, config })
    }

    /// Checks the rules as `run` would with these options.
    pub fn judge(&self, proxy: &Proxy) -> Result<Completed, Vec<ConfigError>> {
        Provided::new(proxy, self.run.store.provided()).judge(&self.plugin)
    }

    pub fn mistakes(&self, errors: &[ConfigError]) -> Failure {
        self.file.mistakes(&self.plugin, errors).into()
    }
}

impl RunOptions {
    pub fn read(file: &File, plugin: &Plugin) -> Result<Self, Vec<ConfigError>> {
        let Some(node) = plugin.run() else { return Ok(Self::default()) };
        let mut member = Member::new(node, Path::new(&file.name).parent().unwrap_or("".as_ref()));
        let options = Self::from_member(&mut member);
        member.finish().map(|()| options)
    }

    /// The names that the member may have.
    pub fn names() -> Vec<&'static str> {
        let mut member = Member::new(&Node::NULL, "".as_ref());
        Self::from_member(&mut member);
        member.known
    }

    fn from_member(member: &mut Member<'_>) -> Self {
        Self {
            proxy: ProxyArgs::read(member),
            store: StoreArgs::read(member),
            timeouts: Timeouts {
                client: member.value("timeout", parse_timeout),
                execution: member.value("execute_timeout", parse_timeout),
            },
            is_transparent: member.flag("transparent"),
        }
    }

    /// These options, and for each that is not given that of `file`.
    pub fn or(self, file: Self) -> Self {
        Self {
            proxy: self.proxy.or(file.proxy),
            store: self.store.or(file.store),
            timeouts: self.timeouts.or(file.timeouts),
            is_transparent: self.is_transparent || file.is_transparent,
        }
    }

    /// Checks that the options fit together.
    pub fn proxy(&self) -> Result<Proxy, Mistake> {
        check_timeouts(self.timeouts)?;
        let proxy = self.proxy.proxy(self.timeouts, self.is_transparent)?;
        let reader = proxy.console.map(|_| "console").or(proxy.settle.as_ref().map(|_| "settle"));
        if let Some(reader) = reader.filter(|_| !self.store.is_named()) {
            return Err(Mistake::new(
                reader,
                "it can't read the records in Envoy's memory: add --store records.db",
            ));
        }
        Ok(proxy)
    }

    /// The same, and checks the certificate and the keys of tokens. It asks no server.
    pub fn check(&self) -> Result<Proxy, Mistake> {
        let proxy = self.proxy()?;
        check_files(&proxy).map_err(|(setting, why)| Mistake::new(setting, why))?;
        Ok(proxy)
    }
}
