//! Cuts a subcommand's `-h` down to one screen. `--help` and the manual pages keep everything.

use clap::{Arg, Command};

/// The options that `-h` shows, for each subcommand that has more than fit on a screen.
const USUAL_OPTIONS: [(&str, &str); 13] = [
    ("run", "upstream scope path config listen store"),
    ("init", "upstream envoy scope path recipe store"),
    ("validate", "against strict allow redis explain"),
    ("explain", "method path curl header data claim redis"),
    ("list", "find state newest summary config store"),
    ("inspect", "show-body find config key store"),
    ("resolve", "status data release dry-run note config store"),
    ("forget", "yes dry-run note config store"),
    ("console", "config listen admin store"),
    ("settle", "url config admin-listen store"),
    (
        "verify",
        "curl config distinct count other-caller dry-run yes",
    ),
    ("envoy-snippet", "into output listener redis module whole"),
    ("serve-store", "listen admin-listen no-token store"),
];

const MORE: &str = "--help shows all options, such as --json.";

/// Leaves the short help of the program and its subcommands with the usual options, and one
/// example.
pub fn shorten(program: Command) -> Command {
    program
        .mut_args(|option| option.hide_short_help(true))
        .mut_subcommands(|subcommand| with_short_epilogue(with_usual_options(subcommand)))
        .after_long_help(crate::exit::HELP)
        .after_help("--help also shows --json and the exit codes.")
}

fn with_usual_options(subcommand: Command) -> Command {
    let Some((_, usual)) = USUAL_OPTIONS
        .iter()
        .find(|(name, _)| *name == subcommand.get_name())
    else {
        return subcommand;
    };

    subcommand.mut_args(|option| {
        let is_shown = is_usual(&option, usual);
        option.hide_short_help(!is_shown)
    })
}

/// An argument without a flag always is.
fn is_usual(option: &Arg, usual: &str) -> bool {
    option
        .get_long()
        .is_none_or(|flag| usual.split(' ').any(|name| name == flag))
}

/// Moves the text below the options to `--help`, but for the first of several examples.
fn with_short_epilogue(subcommand: Command) -> Command {
    let epilogue = subcommand
        .get_after_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    let short = match first_example(&epilogue) {
        Some(example) => format!("Example:\n  {example}\n\n{MORE}"),
        None => format!("{epilogue}\n\n{MORE}").trim_start().to_owned(),
    };

    subcommand.after_long_help(epilogue).after_help(short)
}

/// The first indented command, with the lines that continue it.
fn first_example(epilogue: &str) -> Option<&str> {
    let start = epilogue.find("  idempotency ")?;
    let rest = epilogue.get(start..)?.trim_start();

    let mut length = 0;
    for line in rest.split_inclusive('\n') {
        length += line.len();
        if !line.ends_with("\\\n") {
            break;
        }
    }
    rest.get(..length).map(str::trim_end)
}
