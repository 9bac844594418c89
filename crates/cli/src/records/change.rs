//! Shows records, asks for a confirmation, and changes them.

use idempotency::record::encryption::Protection;
use idempotency_records::change::{Change, Signature};
use idempotency_records::locate::is_foreign;
use idempotency_records::record::Found;
use idempotency_records::seal::reveal_labels;
use idempotency_records::store::Records;
use serde_json::json;

use super::batch::Keys;
use super::show;
use super::source::Rules;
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
    /// Change the record only if it still has this owner, as shown by an earlier `list --json`.
    #[arg(long, value_name = "OWNER")]
    owner: Option<String>,
    /// Show what would be changed, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Who makes the change [default: the value of USER].
    #[arg(
        long,
        value_name = "NAME",
        env = "USER",
        hide_env = true,
        default_value = "",
        hide_default_value = true
    )]
    by: String,
    /// The reason, such as a ticket number.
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
    pub const fn is_unseen(&self) -> bool {
        self.yes && !self.dry_run
    }
}

/// A change and its messages.
pub struct Job<'a> {
    pub change: Change<'a>,
    /// Returns the reason if an option doesn't fit the record.
    pub refuses: &'a dyn Fn(&Found) -> Option<String>,
    /// The question for one record, and for several.
    pub questions: [&'a str; 2],
    /// Further fields of the JSON output.
    pub more: serde_json::Value,
    pub label_keys: Protection,
    pub rules: Option<&'a Rules>,
}

/// Changes each record in `keys` after one confirmation.
pub fn run(
    args: &Args,
    job: &Job<'_>,
    keys: &Keys,
    records: &mut dyn Records,
    output: &Output,
) -> Result<Exit, Failure> {
    let several = keys.from_stdin;
    let (mut wanted, mut refused) = (Vec::new(), keys.ambiguous);
    for key in &keys.keys {
        match read(args, job, key, records) {
            Ok(Some(found)) => wanted.push(found),
            Ok(None) if several => {
                output.warn(&format!("{key}: no record"));
                refused += 1;
            }
            Ok(None) => return Err(Failure::findings(format!("{key}: no record"))),
            Err(failure) if several && failure.exit != Exit::StoreUnreachable => {
                output.warn(&format!("{key}: {failure}"));
                refused += 1;
            }
            Err(failure) => return Err(failure),
        }
    }
    for found in wanted.iter().filter(|it| {
        job.rules
            .is_some_and(|rules| is_foreign(it, &rules.config.rules))
    }) {
        output.warn(&format!(
            "{}: no rule of this configuration has made it: it is another application's, or of an earlier namespace or scope",
            found.redis_key
        ));
    }
    // The user must see what they confirm, so with --json this goes to standard error.
    let text = match wanted.as_slice() {
        [one] if !several => show::to_text(one, false),
        [] => return Err(Failure::refused("none of these records can be changed")),
        all => show::table(all),
    };
    if output.json {
        anstream::eprint!("{text}");
    } else {
        output.print(&text);
    }
    if args.dry_run {
        eprintln!("--dry-run: nothing was changed");
        return Ok(Exit::Ok);
    }
    let [one, many] = job.questions;
    let question = if several {
        format!("{} records: {many}", wanted.len())
    } else {
        one.to_owned()
    };
    confirm(&question, args.yes, several)?;
    let mut progress = Progress::default();
    for (index, found) in wanted.iter().enumerate() {
        progress.tell(|| format!("{index} of {} records", wanted.len()));
        let signature = Signature {
            by: &args.by,
            note: &args.note,
        };
        match records
            .apply(found, &job.change, signature)
            .map_err(Failure::from)
        {
            Ok(()) => report(args, job, found, several, output),
            Err(failure) if several && failure.exit != Exit::StoreUnreachable => {
                progress.end();
                output.warn(&format!("{}: {failure}", found.redis_key));
                refused += 1;
            }
            Err(failure) => return Err(failure),
        }
    }
    progress.end();
    if several {
        let named = keys.keys.len() + keys.ambiguous;
        eprintln!("{} of {named} records changed", named - refused);
    }
    Ok(if refused > 0 { Exit::Refused } else { Exit::Ok })
}

/// Reads a record and checks that it can be changed.
fn read(
    args: &Args,
    job: &Job<'_>,
    key: &str,
    records: &mut dyn Records,
) -> Result<Option<Found>, Failure> {
    let Some(mut found) = records.read(key)? else {
        return Ok(None);
    };
    if !found.is_denied()
        && args
            .owner
            .as_ref()
            .is_some_and(|owner| *owner != found.owner)
    {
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

fn report(args: &Args, job: &Job<'_>, found: &Found, several: bool, output: &Output) {
    let (word, sentence) = (job.change.done(), job.change.result());
    if output.json {
        let mut line = json!({ "done": word, "by": args.by, "note": args.note, "was": show::to_json(found, false) });
        if let (Some(line), Some(more)) = (line.as_object_mut(), job.more.as_object()) {
            line.extend(more.clone());
        }
        show::print_json_line(output, &line);
    } else if !several {
        output.print(&format!("{sentence}\n"));
    }
}
