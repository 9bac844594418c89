//! Shows, confirms and changes records. Each change is one script that compares and writes atomically.

use std::io::Read as _;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::RecordFormat;
use idempotency::record::Owner;
use idempotency::record::compression::compress;
use idempotency::record::encryption::Protection;
use idempotency::store::ClaimRef;
use idempotency::store::redis::compact::MAX_NOTE_BYTES;
use idempotency::store::redis::script::{NOW_LUA, RECORD_LUA};
use redis::Value;
use serde_json::json;

use super::batch::Keys;
use super::list::table;
use super::record::{DENIED, Found, State};
use super::session::{Node, Session, describe};
use super::{fetch, seal, show};
use crate::confirm::confirm;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::progress::Progress;

const FENCE: &str = include_str!("scripts/fence.lua");
const FORGET: &str = include_str!("scripts/forget.lua");
const RESOLVE: &str = include_str!("scripts/resolve.lua");

const COMPACT_RIGHTS: &str = "to change a compact record, the user needs the rights +getrange +strlen +set";
/// How versions of Redis say that an ACL refused a script's command.
const DENIALS: [&str; 2] = ["can't run this command", "no permissions"];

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
    /// Who makes the change [default: the current user].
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
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    note: String,
}

#[derive(Clone, Copy)]
pub enum Change<'a> {
    Forget {
        /// Deletes the record even if its lease is valid.
        force: bool,
    },
    Complete {
        record_ttl: Duration,
        response: &'a [u8],
        protection: &'a Protection,
    },
}

/// A change and its messages.
pub struct Job<'a> {
    pub change: Change<'a>,
    /// Returns the reason if the record forbids the change.
    pub refuses: &'a dyn Fn(&Found) -> Option<String>,
    /// The question for one record, and for several.
    pub questions: [&'a str; 2],
    /// The result for the JSON output and for the text output.
    pub done: [&'a str; 2],
    /// Further fields of the JSON output.
    pub more: serde_json::Value,
}

/// Changes each record in `keys` after one confirmation.
pub fn run(
    args: &Args,
    job: &Job<'_>,
    keys: &Keys,
    session: &mut Session<'_>,
    output: &Output,
) -> Result<Exit, Failure> {
    let several = keys.from_stdin;
    let (mut wanted, mut refused) = (Vec::new(), keys.ambiguous);
    for key in &keys.keys {
        match read(args, job, key, session) {
            Ok(found) => wanted.push(found),
            Err(failure) if several && failure.exit != Exit::StoreUnreachable => {
                eprintln!("warning: {key}: {failure}");
                refused += 1;
            }
            Err(failure) => return Err(failure),
        }
    }
    // The user must see what they confirm, so with --json this goes to standard error.
    let text = match wanted.as_slice() {
        [one] if !several => show::to_text(one, false),
        [] => return Err(Failure::refused("none of these records can be changed")),
        all => table(all),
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
    let question = if several { format!("{} records: {many}", wanted.len()) } else { one.to_owned() };
    confirm(&question, args.yes, several)?;
    let mut progress = Progress::default();
    for (index, found) in wanted.iter().enumerate() {
        progress.tell(|| format!("{index} of {} records", wanted.len()));
        match apply(session.node_of(&found.redis_key)?, found, &job.change, args) {
            Ok(()) => report(args, job, found, several, output),
            Err(failure) if several && failure.exit != Exit::StoreUnreachable => {
                progress.end();
                eprintln!("warning: {}: {failure}", found.redis_key);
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
fn read(args: &Args, job: &Job<'_>, key: &str, session: &mut Session<'_>) -> Result<Found, Failure> {
    let Some(found) = fetch::read_one(session.node_of(key)?, key)? else {
        return Err(Failure::findings(format!("{key}: no record")));
    };
    if found.is_denied() {
        return Err(Failure::refused(format!("{key}: unreadable: {DENIED}. Nothing was changed")));
    }
    if args.owner.as_ref().is_some_and(|owner| *owner != found.owner) {
        return Err(Failure::changed("changed meanwhile: the record has another owner. Nothing was changed"));
    }
    if let State::Unreadable { why } = &found.state {
        return Err(Failure::refused(format!(
            "{}: unreadable: {why}. A newer version may have written it, so this one changes nothing",
            found.redis_key
        )));
    }
    match (job.refuses)(&found) {
        Some(why) => Err(Failure::refused(why)),
        None => Ok(found),
    }
}

fn report(args: &Args, job: &Job<'_>, found: &Found, several: bool, output: &Output) {
    let [word, sentence] = job.done;
    if output.json {
        let mut line =
            json!({ "done": word, "by": args.by, "note": args.note, "was": show::to_json(found, false) });
        if let (Some(line), Some(more)) = (line.as_object_mut(), job.more.as_object()) {
            line.extend(more.clone());
        }
        output.print_json_line(&line);
    } else if !several {
        output.print(&format!("{sentence}\n"));
    }
}

/// Applies `change` only if the record is still the one that was shown.
fn apply(node: &mut Node, found: &Found, change: &Change<'_>, args: &Args) -> Result<(), Failure> {
    let (script, lease) = match change {
        Change::Forget { force: true } => (FORGET, "any_lease"),
        Change::Forget { force: false } => (FORGET, "lease_over"),
        Change::Complete { .. } => (RESOLVE, "lease_over"),
    };
    let mut command = redis::cmd("EVAL");
    command.arg([NOW_LUA, RECORD_LUA, FENCE, script].concat()).arg(1).arg(&found.redis_key);
    command.arg(found.state.stored()).arg(&found.owner).arg(found.attempt).arg(lease);
    if let Change::Complete { record_ttl, response, protection } = change {
        let owner = new_owner()?;
        let (key, fingerprint) = seal::identity(found)?;
        let claim_ref = ClaimRef { key, owner: Owner::from_bytes(owner), fingerprint, attempt: 0 };
        // Filters that can't inflate a response still read hashes.
        let response = match found.form {
            RecordFormat::Hash => response.to_vec(),
            RecordFormat::Compact => compress(response.to_vec()),
        };
        let response = protection.seal(&claim_ref, response, Timestamp::default());
        let millis = u64::try_from(record_ttl.as_millis()).unwrap_or(u64::MAX);
        command
            .arg(idempotency::request::key::hex(&owner))
            .arg(millis)
            .arg(response)
            .arg(found.state.words());
        command.arg(&args.by).arg(&args.note);
    }
    let is_compact = found.form == RecordFormat::Compact;
    let answer: Value = node.query(&command).map_err(|failure| {
        let is_denied = DENIALS.iter().any(|words| failure.message.contains(words));
        let rights = if is_compact && is_denied { format!("; {COMPACT_RIGHTS}") } else { String::new() };
        let message = format!("{failure}{rights}; the change may have been made: inspect the record again");
        Failure { message, ..failure }
    })?;
    let why = match word(&answer) {
        Some(b"applied") => return Ok(()),
        Some(b"changed") => "the record is no longer the one that was shown",
        Some(b"gone") => "the record is gone",
        Some(b"alive") => "its lease was renewed, the request is executing",
        Some(b"too_long") => {
            return Err(Failure::usage(format!(
                "--by and --note: a compact record holds {MAX_NOTE_BYTES} bytes of them together. Nothing was changed"
            )));
        }
        // A script calls a record unreadable if it may not read it, too.
        Some(b"unreadable") if is_compact && is_readable(node, &found.redis_key)? => {
            return Err(Failure::store(format!(
                "Redis at {}: {COMPACT_RIGHTS}. Nothing was changed",
                node.name()
            )));
        }
        Some(b"unreadable") => "the record is unreadable",
        Some(_) | None => return Err(Failure::store(format!("{}: {}", node.name(), describe(&answer)))),
    };
    Err(Failure::changed(format!("changed meanwhile: {why}. Nothing was changed")))
}

fn is_readable(node: &mut Node, key: &str) -> Result<bool, Failure> {
    Ok(fetch::read_one(node, key)?.is_some_and(|found| !matches!(found.state, State::Unreadable { .. })))
}

fn word(answer: &Value) -> Option<&[u8]> {
    let Value::Array(values) = answer else { return None };
    let [Value::BulkString(word)] = values.as_slice() else { return None };
    Some(word)
}

/// Uses the kernel's random numbers, because owners are fencing tokens.
fn new_owner() -> Result<[u8; 16], Failure> {
    let mut owner = [0; 16];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut random| random.read_exact(&mut owner))
        .map_err(|error| Failure::usage(format!("/dev/urandom: {error}")))?;
    Ok(owner)
}
