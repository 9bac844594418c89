//! `idempotency completions`: generates shell completion scripts.

use clap::builder::Resettable::Reset;
use clap::{Command, CommandFactory};
use clap_complete::Shell;

use crate::Cli;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Print the completions for a shell.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example: idempotency completions bash > /etc/bash_completion.d/idempotency"
)]
pub struct Args {
    /// The shell to print completions for.
    shell: Shell,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(
        args.shell,
        &mut visible(&Cli::command()),
        "idempotency",
        &mut script,
    );
    output.print(&String::from_utf8_lossy(&script));
    Ok(Exit::Ok)
}

/// Copies the command without its hidden options and subcommands, which `clap_complete` would offer
/// too.
fn visible(command: &Command) -> Command {
    // The copy has no argument groups, so the constraints that may name one are reset.
    let args = command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set())
        .map(|arg| arg.clone().conflicts_with(Reset).requires(Reset));
    let subcommands = command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set());
    let mut shown = Command::new(command.get_name().to_owned())
        .args(args)
        .subcommands(subcommands.map(visible));

    if let Some(version) = command.get_version() {
        shown = shown.version(version.to_owned());
    }
    if let Some(about) = command.get_about() {
        shown = shown.about(about.clone());
    }
    shown
}
