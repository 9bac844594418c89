//! The `idempotency` command: runs Envoy with the filter, checks and explains configurations, and
//! manages the records.
//!
//! This crate only handles arguments and output: `commands/` has one module for each subcommand,
//! and the other modules what several share. Libraries do the work. The core interprets
//! settings, keys and records, so the command and the filter can't disagree.

mod commands;
mod config_file;
mod confirm;
mod drain_report;
mod exit;
mod help_groups;
mod insertion;
mod output;
mod progress;
mod records;
mod rule_args;
mod service_log;
mod short_help;
mod verdict;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use idempotency_run::Signals;

use crate::commands::{
    chart_hook, completions, console, drain, envoy_snippet, explain, forget, init, inspect, list,
    man, module, protect, resolve, run, schema, serve_store, settle, shadow, validate, verify,
    wait_for_proxies,
};
use crate::output::{Color, Output};

/// The filter, built from the same source as the command (see build.rs).
static MODULE: &[u8] = include_bytes!(env!("EMBEDDED_MODULE"));

/// musl's own allocator doubles the processor time of the store service.
#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Sets up and operates an Envoy filter that runs a request at most once per Idempotency-Key.
#[derive(Debug, Parser)]
#[command(
    name = "idempotency",
    version,
    max_term_width = help_groups::MAX_WIDTH,
    after_help = exit::HELP
)]
struct Cli {
    /// Print JSON instead of text.
    #[arg(long, global = true, help_heading = "Output")]
    json: bool,
    /// When to print colours.
    #[arg(long, global = true, value_enum, default_value_t = Color::Auto, value_name = "WHEN", help_heading = "Output")]
    color: Color,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Init(init::Args),
    Protect(protect::Args),
    Run(run::Args),
    Shadow(shadow::Args),
    Verify(verify::Args),
    Console(console::Args),
    List(list::Args),
    Inspect(inspect::Args),
    Resolve(resolve::Args),
    Forget(forget::Args),
    Settle(settle::Args),
    Drain(drain::Args),
    ServeStore(serve_store::Args),
    Validate(validate::Args),
    Explain(explain::Args),
    EnvoySnippet(envoy_snippet::Args),
    Module(module::Args),
    Schema(schema::Args),
    Completions(completions::Args),
    Man(man::Args),
    #[command(hide = true)]
    WaitForProxies(wait_for_proxies::Args),
    #[command(hide = true)]
    ChartHook(chart_hook::Args),
}

fn main() -> ExitCode {
    // Only the arguments tell what a signal means.
    let held_signals = Signals::hold();
    let program = help_groups::group_subcommands(Cli::command());
    let matches = short_help::shorten(program).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let output = Output::new(cli.json, cli.color);

    if matches!(cli.command, Command::Run(_))
        && let Err(error) = Signals::stand_in_for_envoy()
    {
        return output.report_failure(&error.into()).into();
    }
    drop(held_signals);

    let result = match &cli.command {
        Command::Run(args) => run::run(args, &output),
        Command::Init(args) => init::run(args, &output),
        Command::Protect(args) => protect::run(args, &output),
        Command::Validate(args) => validate::run(args, &output),
        Command::EnvoySnippet(args) => envoy_snippet::run(args, &output),
        Command::Module(args) => module::run(args, &output),
        Command::Schema(args) => schema::run(args, &output),
        Command::Explain(args) => explain::run(args, &output),
        Command::Verify(args) => verify::run(args, &output),
        Command::Shadow(args) => shadow::run(args, &output),
        Command::Drain(args) => drain::run(args, &output),
        Command::Inspect(args) => inspect::run(args, &output),
        Command::List(args) => list::run(args, &output),
        Command::Forget(args) => forget::run(args, &output),
        Command::Resolve(args) => resolve::run(args, &output),
        Command::Console(args) => console::run(args, &output),
        Command::Settle(args) => settle::run(args, &output),
        Command::ServeStore(args) => serve_store::run(args, &output),
        Command::Completions(args) => completions::run(args, &output),
        Command::Man(args) => man::run(args, &output),
        Command::ChartHook(args) => chart_hook::run(args, &output),
        Command::WaitForProxies(args) => wait_for_proxies::run(args, &output),
    };

    result
        .unwrap_or_else(|failure| output.report_failure(&failure))
        .into()
}
