//! `idempotency man`: the manual pages.

use std::path::PathBuf;

use clap::CommandFactory;

use crate::Cli;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Write the manual pages into a folder, one for each subcommand.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: idempotency man /usr/local/share/man/man1")]
pub struct Args {
    /// The folder for the pages. It is created if it doesn't exist.
    folder: PathBuf,
}

pub fn run(args: &Args, _: &Output) -> Result<Exit, Failure> {
    std::fs::create_dir_all(&args.folder)
        .and_then(|()| clap_mangen::generate_to(Cli::command(), &args.folder))
        .map_err(|error| Failure::usage(format!("{}: {error}", args.folder.display())))?;
    Ok(Exit::Ok)
}
