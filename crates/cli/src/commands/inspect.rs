//! `idempotency inspect`: one record, in full.

use idempotency_records::seal;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::records::source;
use crate::records::{show, target};

/// Show the record of a key.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency inspect --redis redis://127.0.0.1 --config filter.json --rule payments \\\n      \
        --scope x-account-id=alice --key order-1\n  \
    idempotency inspect --store records.db urn:envoy-idempotency:records/eb19260d --show-body")]
pub struct Args {
    /// Also show the stored body, which can contain anything that the service returns.
    #[arg(long)]
    show_body: bool,
    /// Decrypt a response. It needs the configuration, and the keys of `protect` in the environment variables that it names.
    #[arg(long)]
    reveal: bool,
    #[command(flatten)]
    target: target::Args,
    #[command(flatten)]
    source: source::Args,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let source = args.source.source(args.target.wanted(args.reveal), output)?;
    let keys = if args.reveal {
        Some(seal::keys(args.target.settings(&source)?.and_then(|settings| settings.protect).as_ref())?)
    } else {
        None
    };
    let redis_key = args.target.key(&source)?;
    let found = source.open()?.read(&redis_key)?;
    let Some(mut found) = found else {
        if output.json {
            output.print_json(&json!({ "redis_key": redis_key, "state": "absent" }));
        } else {
            output.print(&format!("{redis_key}\n  no record\n"));
        }
        return Ok(Exit::Findings);
    };
    if let Some(keys) = &keys {
        seal::reveal(&mut found, keys)
            .map_err(Failure::from)
            .map_err(|failure| Failure { message: format!("--reveal: {failure}"), ..failure })?;
    }
    if output.json {
        output.print_json(&show::to_json(&found, args.show_body));
    } else {
        output.print(&show::to_text(&found, args.show_body));
    }
    Ok(Exit::Ok)
}
