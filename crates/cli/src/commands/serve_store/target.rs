//! Decides which store to serve, and where: by the flags, or by the last output of `protect`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use envoy_yaml::{File, Loaded};
use idempotency::config::DEFAULT_KEY_PREFIX;
use idempotency_settings::{Client, ConfigFile, Given, Settings, StoreArgs};

use crate::config_file;
use crate::exit::Failure;
use crate::last_output::LastOutput;
use crate::output::Output;

/// What the command line says.
#[derive(Clone, Copy)]
pub struct Flags<'a> {
    pub config: Option<&'a Path>,
    pub listen: Option<SocketAddr>,
    pub key_prefix: Option<&'a str>,
    pub store: &'a StoreArgs,
}

pub struct Target {
    pub settings: Settings,
    pub listen: SocketAddr,
    pub key_prefix: String,
    /// The name of the output, if its filter sends no token.
    pub tokenless_output: Option<String>,
    /// The content of `store_token_file`.
    pub token: Option<String>,
    /// The folder of the settings, unless the command line names the store.
    pub folder: Option<PathBuf>,
}

impl Target {
    /// Looks for a file only if the command line is not complete without one.
    pub fn find(flags: Flags<'_>, output: &Output) -> Result<Self, Failure> {
        let last = match (flags.config, flags.listen) {
            (Some(path), _) => read_named(path, output)?,
            (None, None) => LastOutput::in_this_folder("--listen ADDRESS", output)?,
            (None, Some(_)) if !flags.store.is_named() && config_file::is_for_protect() => {
                LastOutput::in_this_folder("--store", output)?
            }
            (None, Some(listen)) => return Self::from_flags(flags, listen),
        };

        Self::from_output(flags, &last)
    }

    fn from_flags(flags: Flags<'_>, listen: SocketAddr) -> Result<Self, Failure> {
        Ok(Self {
            settings: Settings::resolve(&Given::from(flags.store), None, Client::Service)?,
            listen,
            key_prefix: flags.key_prefix.unwrap_or(DEFAULT_KEY_PREFIX).to_owned(),
            tokenless_output: None,
            token: None,
            folder: None,
        })
    }

    fn from_output(flags: Flags<'_>, last: &LastOutput) -> Result<Self, Failure> {
        let name = last.path.display();
        let config = Loaded::deployed(&last.file.file, &last.file.plugin)?.config;

        let Some((redis, service)) = config
            .redis()
            .and_then(|redis| Some((redis, redis.service.as_ref()?)))
        else {
            return Err(Failure::usage(format!(
                "the Envoy of {name} calls no store service, so it needs no `serve-store`"
            )));
        };
        let Some((store, listen)) = last.store().and_then(|store| Some((store, store.service?)))
        else {
            return Err(Failure::usage(format!(
                "{name} doesn't name the store: run `idempotency protect`, or give --listen, --store and --key-prefix {}",
                shlex::try_quote(&redis.key_prefix).unwrap_or_default()
            )));
        };

        let settings =
            Settings::for_envoy_store(flags.store, store, &last.folder, Client::Service)?;
        let applied = store.store(&last.folder)?;
        if !settings.store.has_address_of(&applied) {
            return Err(Failure::refused(format!(
                "{} names another store than {name}, where retries of earlier requests would run again: leave it out, or change \
                 envoy.store and run `idempotency protect`",
                settings.store.named_by().unwrap_or("--store")
            )));
        }

        Ok(Self {
            settings,
            listen: flags.listen.unwrap_or(listen),
            key_prefix: flags.key_prefix.unwrap_or(&redis.key_prefix).to_owned(),
            tokenless_output: service.token_env.is_none().then(|| name.to_string()),
            token: last.token_from_file()?,
            folder: Some(last.folder.clone()),
        })
    }
}

/// Reads the file of `--config`: the settings with the section `envoy`, or the output itself.
fn read_named(path: &Path, output: &Output) -> Result<LastOutput, Failure> {
    let file = File::read(path)?;
    if let Some(last) = LastOutput::read_for(&file)? {
        output.warn_of(last.warning());
        return Ok(last);
    }

    let file = ConfigFile::parse(file, None)?;
    if file.plugin.is_bare {
        return Err(Failure::usage(format!(
            "--config: {} has no section `envoy`: give --listen and --store in its place, and --key-prefix if the \
             file has a key_prefix",
            path.display()
        )));
    }
    LastOutput::from_file(file)
}
