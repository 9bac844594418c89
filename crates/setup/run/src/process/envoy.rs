//! Starts an Envoy, which never outlives the command.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use idempotency::config::Config;
use idempotency_records::session::URL;
use idempotency_settle::SECRET;
use idempotency_sql_store as sql;

use super::{Child, arguments};
use crate::Error;

/// How to start Envoy, with any configuration.
#[derive(Clone)]
pub struct Envoy {
    pub binary: PathBuf,
    /// The folder in which it works.
    pub folder: PathBuf,
    /// Its arguments, but for the configuration and our defaults.
    pub arguments: Vec<OsString>,
    /// The variables that give it a password or a token, as names and values.
    pub environment: Vec<(String, String)>,
}

impl Envoy {
    /// The command that starts it with this configuration.
    pub fn command(&self, file: &Path) -> Result<Command, Error> {
        self.command_in_mode(&[], file)
    }

    pub(super) fn command_in_mode(&self, mode: &[&str], file: &Path) -> Result<Command, Error> {
        let mut command = Command::new(&self.binary);
        command
            .args(mode)
            .args(arguments::for_envoy(file, &self.arguments)?)
            .current_dir(&self.folder)
            .stdin(Stdio::null());

        // Envoy needs none of these secrets.
        for name in [URL, sql::URL, sql::PASSWORD, SECRET] {
            command.env_remove(name);
        }
        command.envs(self.environment.iter().cloned());
        Ok(command)
    }
}

/// Fails unless Envoy inherits each key for encryption. Its own error wouldn't name the variable.
pub fn check_keys(config: &Config) -> Result<(), Error> {
    let mut names = config.protect.iter().flat_map(|protect| {
        let keys = protect.keys.iter().map(|key| &key.env);
        keys.chain([&protect.hash_key_env])
    });

    match names.find(|name| std::env::var_os(name).is_none_or(|key| key.is_empty())) {
        Some(name) => Err(Error::usage(format!(
            "the environment of `idempotency run` lacks {name}, which has a key for encryption. Set that variable, \
             and then restart `idempotency run`"
        ))),
        None => Ok(()),
    }
}

/// The Envoy is killed when the calling thread ends.
pub fn spawn(command: &mut Command) -> Result<Child, Error> {
    // SIGUSR1 would end an Envoy that has not installed its handler yet.
    // SAFETY: the closure only makes a system call.
    unsafe {
        command.pre_exec(|| {
            libc::signal(libc::SIGUSR1, libc::SIG_IGN);
            Ok(())
        });
    }

    Child::spawn(command).map_err(|error| {
        Error::usage(format!(
            "can't start {} ({error}): set ENVOY_PATH to an Envoy 1.36 or newer",
            command.get_program().display()
        ))
    })
}
