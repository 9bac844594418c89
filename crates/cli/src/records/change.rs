//! Shows records, asks for a confirmation, and changes them.

use idempotency::config::{LabelWord, Rule};
use idempotency::record::encryption::Encryption;
use idempotency_records::change::{Applied, Change, Signature};
use idempotency_records::locate::is_foreign;
use idempotency_records::record::Found;
use idempotency_records::seal::reveal_labels;
use idempotency_records::store::Records;
use idempotency_records::time::moment;
use serde_json::json;

use super::batch::Batch;
use super::name::RecordName;
use super::show;
use super::source::Rules;
use super::table::table;
use crate::confirm::confirm;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::progress::Progress;

/// Options that all changes share.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Args {
    /// Don't ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Change the record only if it still has this owner. The owner identifies one attempt of the
    /// request. Take the value from an earlier `list --json`.
    #[arg(long, value_name = "OWNER")]
    owner: Option<String>,
    /// Show what would be changed, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// The name of the person who makes the change [default: the environment variable USER].
    #[arg(
        long,
        value_name = "NAME",
        env = "USER",
        hide_env = true,
        default_value = "",
        hide_default_value = true
    )]
    by: String,
    /// The reason for the change, such as a ticket number.
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    note: String,
}

impl Args {
    /// Whether records are changed without a person seeing them first.
    pub const fn skips_review(&self) -> bool {
        self.yes && !self.dry_run
    }
}

/// A change and its messages.
pub struct Job<'a> {
    pub change: Change<'a>,
    /// Returns the reason if an option doesn't fit the record.
    pub refuses: &'a dyn Fn(&Found) -> Option<String>,
    /// The confirmation prompt for one record.
    pub question: &'a str,
    /// The confirmation prompt for several records.
    pub batch_question: &'a str,
    /// Further fields of the JSON output.
    pub extra_fields: serde_json::Value,
    pub label_keys: Encryption,
    pub rules: Option<&'a Rules>,
}

/// Shows the records in `batch`, asks for one confirmation, and changes each. In a batch, a record
/// that can't be changed is skipped with a warning, unless the store is unreachable.
pub fn run(
    args: &Args,
    job: &Job<'_>,
    batch: &Batch,
    records: &mut dyn Records,
    output: &Output,
) -> Result<Exit, Failure> {
    let is_batch = batch.from_stdin;
    let wanted = read_changeable(args, job, batch, records, output)?;
    if let Some(rules) = job.rules {
        warn_of_foreign_records(&wanted, rules, output);
    }

    show_for_review(&wanted, is_batch, output)?;
    if let Change::Resolve { answer, .. } = job.change {
        warn_of_unmarked_shadows(&wanted, &answer.rule, output);
    } else {
        warn_of_forgotten_keys(&wanted, output);
    }
    if args.dry_run {
        eprintln!("--dry-run: nothing was changed");
        return Ok(Exit::Ok);
    }

    let question = if is_batch {
        format!("{} records: {}", wanted.len(), job.batch_question)
    } else {
        job.question.to_owned()
    };
    confirm(&question, args.yes, is_batch)?;

    let changed = apply_to_each(args, job, &wanted, is_batch, records, output)?;
    let named = batch.names.len() + batch.skipped;
    if is_batch {
        eprintln!("{changed} of {named} records changed");
    }
    Ok(if changed < named {
        Exit::Refused
    } else {
        Exit::Ok
    })
}

/// Reads the records in `batch`, and returns those that can be changed.
fn read_changeable(
    args: &Args,
    job: &Job<'_>,
    batch: &Batch,
    records: &mut dyn Records,
    output: &Output,
) -> Result<Vec<Found>, Failure> {
    let is_batch = batch.from_stdin;
    let mut changeable = Vec::new();
    for RecordName(name) in &batch.names {
        match read_and_check(args, job, name, records) {
            Ok(Some(found)) => changeable.push(found),
            Ok(None) if is_batch => output.warn(&format!("{name}: no record")),
            Ok(None) => return Err(Failure::findings(format!("{name}: no record"))),
            Err(failure) if can_skip(&failure, is_batch) => {
                output.warn(&format!("{name}: {failure}"))
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(changeable)
}

/// Prints the records that are about to be changed. Fails if there are none.
fn show_for_review(wanted: &[Found], is_batch: bool, output: &Output) -> Result<(), Failure> {
    // The user must see what they confirm, so with --json this goes to standard error.
    let text = match wanted {
        [found] if !is_batch => show::to_text(found, false),
        [] => return Err(Failure::refused("none of these records can be changed")),
        all => table(all),
    };
    if output.json {
        anstream::eprint!("{text}");
    } else {
        output.print(&text);
    }
    Ok(())
}

/// Applies the change to each record in the store, and returns how many were changed.
fn apply_to_each(
    args: &Args,
    job: &Job<'_>,
    wanted: &[Found],
    is_batch: bool,
    records: &mut dyn Records,
    output: &Output,
) -> Result<usize, Failure> {
    let mut changed = 0;
    let mut first_expiry = None;
    let mut progress = Progress::default();
    for (index, found) in wanted.iter().enumerate() {
        progress.show(|| format!("{index} of {} records", wanted.len()));
        let signature = Signature {
            by: &args.by,
            note: &args.note,
        };
        let result = records.apply(found, &job.change, signature);
        match result.map_err(Failure::from) {
            Ok(applied) => {
                print_changed(args, job, found, applied, is_batch, output);
                first_expiry = first_expiry.into_iter().chain(applied.expires_ms).min();
                changed += 1;
            }
            Err(failure) if can_skip(&failure, is_batch) => {
                progress.end();
                output.warn(&format!("{}: {failure}", found.name));
            }
            Err(failure) => return Err(failure),
        }
    }
    progress.end();

    if is_batch && let Some(expires_ms) = first_expiry {
        eprintln!(
            "The first of these records expires at {}.",
            moment(expires_ms)
        );
    }
    Ok(changed)
}

/// Whether the command goes on with the next record after this failure.
fn can_skip(failure: &Failure, is_batch: bool) -> bool {
    is_batch && failure.exit != Exit::StoreUnreachable
}

/// Warns of each record that no rule of the configuration can have made.
fn warn_of_foreign_records(records: &[Found], rules: &Rules, output: &Output) {
    for found in records {
        if is_foreign(found, &rules.config.rules) {
            output.warn(&format!(
                "{}: no rule of this configuration has made it: it is another application's, or of an earlier namespace or scope",
                found.name
            ));
        }
    }
}

/// Warns of each record that may be of shadow mode although it has no mark. Such a record has no
/// labels, while an enforced rule always has a value for these.
fn warn_of_unmarked_shadows(records: &[Found], rule: &Rule, output: &Output) {
    let words = [LabelWord::Method, LabelWord::Path, LabelWord::Key];
    if !words.into_iter().any(|word| rule.labels.has(word)) {
        return;
    }

    for found in records {
        let is_bare = found.labels.values.is_empty() && found.labels.sealed_with().is_none();
        if found.state.is_open() && is_bare {
            output.warn(&format!(
                "{}: it lacks the labels of its rule. If version 0.5.0 or earlier made it in shadow mode, a retry doesn't get this answer, and runs",
                found.name
            ));
        }
    }
}

/// Warns of each record whose deletion lets no retry run.
fn warn_of_forgotten_keys(records: &[Found], output: &Output) {
    for found in records.iter().filter(|found| found.state.is_forgotten()) {
        output.warn(&format!(
            "{}: its key is too old to run, so a retry is refused again: the client needs a new key",
            found.name
        ));
    }
}

/// Reads a record and checks that it can be changed.
fn read_and_check(
    args: &Args,
    job: &Job<'_>,
    name: &str,
    records: &mut dyn Records,
) -> Result<Option<Found>, Failure> {
    let Some(mut found) = records.read(name)? else {
        return Ok(None);
    };

    let has_other_owner = args
        .owner
        .as_ref()
        .is_some_and(|owner| *owner != found.owner);
    if !found.is_denied() && has_other_owner {
        return Err(Failure::changed(
            "changed meanwhile: the record has another owner. Nothing was changed",
        ));
    }

    job.change.check(&found)?;
    reveal_labels(&mut found, &job.label_keys);
    match (job.refuses)(&found) {
        Some(why) => Err(Failure::refused(why)),
        None => Ok(Some(found)),
    }
}

/// Prints that a record was changed. In text, a batch only gets its total at the end.
fn print_changed(
    args: &Args,
    job: &Job<'_>,
    found: &Found,
    applied: Applied,
    is_batch: bool,
    output: &Output,
) {
    if output.json {
        let mut line = json!({ "done": job.change.done(), "by": args.by, "note": args.note, "was": show::to_json(found, false) });
        if let Some(line) = line.as_object_mut()
            && let Some(fields) = job.extra_fields.as_object()
        {
            line.extend(fields.clone());
            line.insert("expires_ms".to_owned(), applied.expires_ms.into());
        }
        show::print_json_line(output, &line);
    } else if !is_batch {
        output.print(&format!("{}\n", job.change.result(found, applied)));
    }
}
