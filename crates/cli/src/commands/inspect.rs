//! `idempotency inspect`: one record, in full.

use idempotency_records::record::Found;
use idempotency_records::scan::Selection;
use idempotency_records::seal;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::records::find::{self, Searched};
use crate::records::name::RecordName;
use crate::records::source;
use crate::records::table::table;
use crate::records::{show, target};

/// Show one record in detail.
#[derive(Debug, clap::Args)]
#[command(mut_arg("key", |key| key.required_unless_present("find")))]
#[command(mut_arg("find", |find| find.conflicts_with_all(["record", "redis_key", "key", "scope", "scope_file"])))]
#[command(after_help = "Examples:\n  \
    idempotency inspect --find ORD-42           (a label, a key, a caller or a request id)\n  \
    idempotency inspect --redis redis://127.0.0.1 --config filter.json --rule payments \\\n      \
        --scope x-account-id=alice --key order-1\n  \
    idempotency inspect --store records.db urn:envoy-idempotency:records/eb19260d --show-body")]
pub struct Args {
    /// Also show the stored response body. It can contain any data that your service returns.
    #[arg(long)]
    show_body: bool,
    /// Decrypt an encrypted response.
    ///
    /// This needs the configuration. The encryption keys must be in the environment variables that
    /// the setting `protect` specifies.
    #[arg(long)]
    reveal: bool,
    #[command(flatten)]
    find: find::Args,
    #[command(flatten)]
    target: target::Args,
    #[command(flatten)]
    source: source::Args,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let source = args
        .source
        .load_source(args.target.config_choice(args.reveal), output)?;
    let reveal_keys = if args.reveal {
        let settings = args.target.settings(&source)?;
        let protect = settings.and_then(|settings| settings.protect);
        Some(seal::keys(protect.as_ref())?)
    } else {
        None
    };

    let (RecordName(name), searched) = if args.find.is_given() {
        let (found, searched) = search(args, &source)?;
        match found.as_slice() {
            [] => return searched.report_no_match(output),
            [record] => (RecordName(record.name.clone()), Some(searched)),
            all => return report_ambiguous(all, &searched, output),
        }
    } else {
        (args.target.record_name(&source)?, None)
    };
    let print_json = |json| match &searched {
        Some(searched) => show::print_json(output, &searched.with_blind_spots(json)),
        None => show::print_json(output, &json),
    };

    let found = source.open()?.read(&name)?;
    let Some(mut found) = found else {
        if output.json {
            print_json(json!({ "redis_key": name, "state": "absent" }));
        } else {
            output.print(&format!("{name}\n  no record\n"));
            if !name.starts_with(source.key_prefix()) {
                eprintln!("{}", find::HINT);
            }
        }
        return Ok(Exit::Findings);
    };

    seal::reveal_labels(&mut found, &source.label_keys());
    if let Some(keys) = &reveal_keys {
        seal::reveal(&mut found, keys).map_err(|error| reveal_failure(error.into()))?;
    }

    if output.json {
        print_json(show::to_json(&found, args.show_body));
    } else {
        output.print(&show::to_text(&found, args.show_body));
    }
    Ok(Exit::Ok)
}

/// Names `--reveal` in the message of a failure to decrypt.
fn reveal_failure(failure: Failure) -> Failure {
    Failure {
        message: format!("--reveal: {failure}"),
        ..failure
    }
}

/// Searches for the records that fit `--find` and `--rule`, and prints what could not be searched.
/// Returns them oldest first.
fn search(args: &Args, source: &source::Source) -> Result<(Vec<Found>, Searched), Failure> {
    // Reading the settings refuses an unknown rule.
    args.target.settings(source)?;

    let selection = Selection {
        only_open: true,
        ..Selection::all(source.key_prefix())
    };
    let is_wanted = |found: &Found| args.target.rule().is_none_or(|rule| rule == found.rule);
    let mut found = Vec::new();
    let searched = args.find.search(source, selection, is_wanted, |record| {
        found.push(record);
        Ok(())
    })?;

    found.sort_by(|a, b| (a.created_ms, &a.name).cmp(&(b.created_ms, &b.name)));
    found.dedup_by(|a, b| a.name == b.name);
    searched.print_blind_spots();
    Ok((found, searched))
}

/// Shows the records to choose from.
fn report_ambiguous(
    found: &[Found],
    searched: &Searched,
    output: &Output,
) -> Result<Exit, Failure> {
    let message = format!(
        "{} records fit: name one of them, or add another --find",
        found.len()
    );
    if !output.json {
        output.print(&table(found));
        return Err(Failure::usage(message));
    }

    let records: Vec<_> = found
        .iter()
        .map(|found| show::to_json(found, false))
        .collect();
    show::print_json(
        output,
        &searched.with_blind_spots(json!({ "error": message, "records": records })),
    );
    Ok(Exit::Usage)
}
