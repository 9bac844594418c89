//! `idempotency forget`: removes records.

use idempotency_records::change::Change;

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::records::change::{self, Job};
use crate::records::source;
use crate::records::target;

/// Delete a record, so that the next request with its key runs again.
///
/// You can pass a list of records on standard input. If the command must not delete some of them,
/// it reports those records, deletes the others, and exits with code 4.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency forget --redis-key eb19260d --note 'ticket 7'\n  \
    idempotency list --rule payments --older-than 2h --json | idempotency forget --redis-key -")]
pub struct Args {
    /// Delete the record even if its request is still running. A retry can then run at the same
    /// time as that request.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    change: change::Args,
    #[command(flatten)]
    target: target::Args,
    #[command(flatten)]
    source: source::Args,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let source = args
        .source
        .load_source_to_change(args.target.config_choice(false), output)?;
    let batch = args
        .target
        .batch(&source, args.change.skips_review(), output)?;

    let job = Job {
        change: Change::Forget { force: args.force },
        refuses: &|_| None,
        question: "Remove this record, so that a retry with its key runs again?",
        batch_question: "remove them, so that retries with their keys run again?",
        // The manual lists this field, so programs may read it.
        extra_fields: serde_json::json!({ "warning": null }),
        label_keys: source.label_keys(),
        rules: source.rules.as_ref(),
    };
    change::run(&args.change, &job, &batch, &mut *source.open()?, output)
}
