//! Finds the file of `init` in the current folder.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use envoy_yaml::File;
use idempotency_protect::folder::LastOutput;

use crate::exit::Failure;
use crate::output::Output;

/// What `init` writes, and what the other subcommands look for.
pub const NAME: &str = "idempotency.yaml";

/// Returns the path of `idempotency.yaml` in the current folder, if it exists and belongs to this
/// user. `missing` is the argument that the command line lacks, for the error message.
pub fn find(missing: &str, output: &Output) -> Result<PathBuf, Failure> {
    let path = PathBuf::from(NAME);
    let Ok(entry) = path.symlink_metadata() else {
        return Err(Failure::usage(format!(
            "{missing} is missing, and this folder has no {NAME}: give it, or name the file that has your settings. \
             Only if you have no settings yet, write them with `idempotency init --upstream URL` or `init --envoy FILE`"
        )));
    };

    // Whoever writes the file chooses the servers that get this user's requests and passwords.
    let user = rustix::process::geteuid().as_raw();
    if entry.uid() != user || path.metadata().is_ok_and(|target| target.uid() != user) {
        return Err(Failure::usage(format!(
            "{missing} is missing, and the {NAME} in this folder belongs to another user: name it if you trust it. \
             In a container, you can also set `user` to the folder's owner"
        )));
    }

    output.print_error(&format!("using {NAME} in this folder"));
    Ok(path)
}

/// Whether the current folder has a file with the section `envoy`.
pub fn is_for_protect() -> bool {
    let path = Path::new(NAME);
    let plugin = || File::read(path).ok()?.plugin(None).ok();

    path.is_file() && plugin().is_some_and(|plugin| plugin.envoy().is_some())
}

/// Reads the output of `protect` in the current folder. `missing` is as for [`find`].
pub fn last_output(missing: &str, output: &Output) -> Result<LastOutput, Failure> {
    let settings = File::read(&find(missing, output)?)?;

    let Some(last) = LastOutput::read_for(&settings)? else {
        // A file that can't be parsed has its own error.
        settings.plugin(None)?;
        return Err(Failure::usage(format!(
            "{missing} is missing, and {} has no section `envoy` to take it from",
            settings.name
        )));
    };
    output.warn_of(last.warning());
    Ok(last)
}
