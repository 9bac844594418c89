//! The merged flags, variables and file options that every subcommand reads.

use std::collections::BTreeMap;
use std::path::Path;

use envoy_templates::address::Address;
use envoy_templates::run::ForwardedKey;
use envoy_yaml::{InputError, Loaded, Plugin};
use idempotency::config::{Config, ConfigError, ConfigWarning};

use crate::completion::{Completed, Provided};
use crate::credentials::check_files;
use crate::envoy_section::StoreSettings;
use crate::file::{ConfigFile, RunSection};
use crate::invalid_option::InvalidOption;
use crate::options::{Given, Handling, OptionSource, ProxyOptions, StoreArgs};
use crate::proxy::Proxy;
use crate::store::{Client, Store};

/// The options of the command line, of the environment and of the file, in this order of
/// precedence.
#[derive(Clone, Default)]
pub struct Settings {
    pub store: Store,
    pub options: ProxyOptions,
    pub handling: Handling,
    /// The options that have no effect, or a risk. The subcommand must print them.
    pub warnings: Vec<ConfigWarning>,
    sources: BTreeMap<&'static str, OptionSource>,
}

impl Settings {
    /// Merges the flags, the variables and the file. It reads no file that an option names.
    pub fn resolve(
        given: &Given,
        file: Option<&RunSection>,
        client: Client,
    ) -> Result<Self, InputError> {
        let in_file = file.map(RunSection::store_options);
        let (store, warnings) = Store::choose(&given.store, in_file, client)?;
        Ok(Self {
            store,
            warnings,
            ..Self::without_store(given, file)
        })
    }

    /// Like [`Self::resolve`], for the store of a section `envoy` whose paths are relative to
    /// `folder`.
    pub fn for_envoy_store(
        flags: &StoreArgs,
        settings: &StoreSettings,
        folder: &Path,
        client: Client,
    ) -> Result<Self, InputError> {
        let (store, warnings) = settings.choose(folder, flags, client)?;

        Ok(Self {
            store,
            warnings,
            ..Self::default()
        })
    }

    /// Resolves the settings for a subcommand that needs the rules, and connects to no store. An
    /// error in the file's store is only a warning.
    pub fn for_rules(given: &StoreArgs, file: &ConfigFile) -> Result<Self, InputError> {
        let given = Given::from(given);
        let run = file.run.as_ref();

        let of_flags = Self::resolve(&given, None, Client::Envoy)?;
        of_flags.store.check_files()?;

        match Self::resolve(&given, run, Client::Envoy) {
            Ok(settings) => Ok(settings),
            Err(InputError(why)) => {
                let warning = ConfigWarning {
                    path: "run".to_owned(),
                    message: format!("its store is left out: {why}"),
                };
                Ok(Self {
                    store: of_flags.store,
                    warnings: vec![warning],
                    ..Self::without_store(&given, run)
                })
            }
        }
    }

    /// Merges all options but the store, and notes where each option was given.
    pub fn without_store(given: &Given, file: Option<&RunSection>) -> Self {
        let empty = RunSection::default();
        let file = file.unwrap_or(&empty);

        let in_file = [
            file.proxy.given(),
            file.store.given(),
            file.handling.given(),
        ];
        let overrides = [
            given.proxy.given(),
            given.store.options.given(),
            given.handling.given(),
        ];

        let mut sources = BTreeMap::new();
        for name in in_file.concat() {
            sources.insert(name, OptionSource::File);
        }
        for name in overrides.concat() {
            sources.insert(name, given.store.source(name).unwrap_or(OptionSource::Flag));
        }

        Self {
            options: given.proxy.or(&file.proxy),
            handling: given.handling.or(&file.handling),
            sources,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn with_store(self, store: Store) -> Self {
        Self { store, ..self }
    }

    /// Where the option of this name under `run` was given, if at all.
    pub fn source(&self, name: &str) -> Option<OptionSource> {
        self.sources.get(name).copied()
    }

    /// Checks that the options of `run` fit together. It reads no file.
    pub fn proxy(&self) -> Result<Proxy, InvalidOption> {
        self.handling.check()?;
        let proxy = self.options.check(&self.handling)?;

        if !self.store.is_named() {
            if proxy.console.is_some() {
                return Err(InvalidOption::needs_store("console"));
            }
            if proxy.settle.is_some() {
                return Err(InvalidOption::needs_store("settle"));
            }
        }

        Ok(proxy)
    }

    /// Like [`Self::proxy`], and also checks the certificate and the keys of tokens.
    pub fn check_proxy(&self) -> Result<Proxy, InvalidOption> {
        let proxy = self.proxy()?;
        check_files(&proxy)?;
        Ok(proxy)
    }

    /// Words an error for the place where its option was given: the file, or the command line. A
    /// missing option is blamed on the file if that has `run` and no option of the proxy came as a
    /// flag.
    pub fn locate(&self, error: &InvalidOption, file: &ConfigFile) -> InputError {
        let has_flags = self
            .options
            .given()
            .iter()
            .any(|name| self.source(name) == Some(OptionSource::Flag));

        match self.source(error.setting) {
            Some(OptionSource::File) => file.describe_errors(&[error.in_file()]),
            None if file.run.is_some() && !has_flags => file.describe_errors(&[error.in_file()]),
            Some(OptionSource::Flag | OptionSource::Variable) | None => error.on_command_line(),
        }
    }

    /// Whether `load` adds the store and the command's other settings to the file's configuration.
    /// It does for a file with `run`. Otherwise it takes a named store and a bare plugin
    /// configuration without `store.redis`: any other file says itself where its records are.
    pub fn completes(&self, file: &ConfigFile) -> bool {
        let has_redis = || {
            Loaded::new(&file.file, &file.plugin)
                .is_ok_and(|loaded| loaded.config.redis().is_some())
        };
        file.run.is_some() || (self.store.is_named() && file.plugin.is_bare && !has_redis())
    }

    /// The configuration that the filter has.
    pub fn load(&self, file: &ConfigFile) -> Result<Loaded, InputError> {
        if self.completes(file) {
            self.complete(file)
        } else if let Some(section) = &file.envoy {
            let Completed { json, config, .. } = section
                .load(&file.plugin)
                .map_err(|errors| file.describe_errors(&errors))?;
            Ok(Loaded { json, config })
        } else {
            Loaded::new(&file.file, &file.plugin)
        }
    }

    /// The configuration with what the command provides, whatever the file is.
    pub fn complete(&self, file: &ConfigFile) -> Result<Loaded, InputError> {
        let completed = self
            .provided()
            .complete(&file.plugin)
            .map_err(|errors| file.describe_errors(&errors))?;
        Ok(Loaded {
            json: completed.json,
            config: completed.config,
        })
    }

    /// Completes the configuration as `run` does, and checks that it can work there. It looks at
    /// nothing but the text.
    pub fn check_for_run(&self, plugin: &Plugin) -> Result<Completed, Vec<ConfigError>> {
        let upstream = self
            .options
            .upstream
            .as_deref()
            .and_then(|url| Address::parse_upstream(url).ok());
        let is_upstream_tls = upstream.is_some_and(|address| address.is_tls);

        let provided = Provided {
            is_upstream_tls,
            passes_server: true,
            ..self.provided()
        };
        let completed = provided.check_for_run(plugin)?;

        self.forwarded_key(&completed.config)
            .map_err(|error| vec![error.in_file()])?;
        Ok(completed)
    }

    /// What `forward_key_as` does under these rules, if it is given.
    pub fn forwarded_key(&self, config: &Config) -> Result<Option<ForwardedKey>, InvalidOption> {
        let name = self.options.forward_key_as.as_deref();
        name.map(|name| ForwardedKey::new(name, config))
            .transpose()
            .map_err(|why| InvalidOption::new("forward_key_as", why.to_string()))
    }

    /// What the options add to a file under any subcommand. `check_for_run` sets the two fields
    /// that hold only under `run`.
    fn provided(&self) -> Provided<'_> {
        Provided {
            store: &self.store,
            service: None,
            timeouts: self.handling.timeouts(),
            is_upstream_tls: false,
            verifies_tokens: self.options.jwks.is_some(),
            passes_server: false,
        }
    }
}
