//! `idempotency schema`: generates the configuration schema and reference from the loader's table
//! of settings.

mod allowed;
mod json_schema;
mod markdown;

use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Print the JSON Schema of the filter's settings.
///
/// The schema (JSON Schema 2020-12) describes every setting, with its meaning, its default and its
/// limits. Use it in an editor, or in a pipeline that doesn't have the filter. A schema can't
/// compare one setting with another, so use `validate` for those checks.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print the settings as Markdown tables instead.
    #[arg(long, hide = true)]
    markdown: bool,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    if args.markdown {
        output.print(&markdown::reference());
    } else {
        output.print_json(&json_schema::schema());
    }
    Ok(Exit::Ok)
}
