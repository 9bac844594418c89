//! `idempotency schema`: generates the configuration schema and reference from the loader's table
//! of settings.

mod allowed;
mod json_schema;
mod markdown;

use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Print the JSON Schema of the filter's settings.
///
/// A JSON Schema (2020-12) with every setting, its meaning, default and bounds: for editors, and
/// for pipelines without the filter. It can't compare settings with each other; `validate` does.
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
