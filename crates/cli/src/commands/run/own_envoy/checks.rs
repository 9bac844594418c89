//! What a start of the user's own Envoy refuses, and what it warns of.

use std::path::Path;

use envoy_yaml::File;
use idempotency_settings::OptionSource;

use super::options::{LOGIN_OPTIONS, flag};
use crate::commands::run::{Args, mount_warning};
use crate::exit::Failure;
use crate::last_output::{LastOutput, systemd};
use crate::output::Output;

/// Refuses the options that describe the Envoy which `run` generates, or its store.
pub fn refuse_options_of_generated_envoy(args: &Args, settings: &File) -> Result<(), Failure> {
    let mut given = args.proxy.given();
    given.retain(|name| *name != "admin_listen");
    given.extend(args.rules.handling.given());
    if !args.allow.is_empty() {
        given.push("allow");
    }
    for name in args.store.options.given() {
        // A variable may add the password to the store's URL, which the store service checks.
        if args.store.source(name) == Some(OptionSource::Flag) && !LOGIN_OPTIONS.contains(&name) {
            given.push(name);
        }
    }

    match given.first() {
        Some(name) => Err(Failure::usage(format!(
            "{}: {} has the section `envoy`, so `run` starts the file that `protect` has written. Leave the option out. \
             To change something, edit these settings or your Envoy's file, and run `idempotency protect`",
            flag(name),
            settings.name
        ))),
        None => Ok(()),
    }
}

pub fn warn_of_mounts(settings: &File, last: &LastOutput, output: &Output) {
    for file in [Path::new(&settings.name), &last.path] {
        // systemd mounts a new copy at each start.
        if systemd::credential(file).is_none() {
            output.warn_of(mount_warning(file));
        }
    }
}
