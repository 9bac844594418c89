//! Keeps the records of `run` with flags when the user goes on to a file.

use std::path::{Path, PathBuf};

use envoy_templates::address::Address;
use idempotency_run::built_in::{default_file_of_port, default_store};
use idempotency_run::state_folder;
use idempotency_run::store_marker;
use idempotency_settings::{DEFAULT_FILE, LISTEN};
use idempotency_sql_store::Location;

use super::Args;
use crate::exit::Failure;

/// Returns the file in which `run` has kept this upstream's records, unless the user names a store.
/// Fails if the folder of the settings has records too, since either choice would lose some.
pub fn find(args: &Args) -> Result<Option<PathBuf>, Failure> {
    let Some(file) = file_of_flags(args) else {
        return Ok(None);
    };
    let beside = args.file.with_file_name(DEFAULT_FILE);
    let has_records_beside = has_had_records(&beside, Some(&args.file));

    if !has_had_records(&file, None) {
        return match default_file_of_port(args.proxy.listen.unwrap_or(LISTEN)) {
            Some(other) if !has_records_beside => Err(may_have_moved(&other)),
            _ => Ok(None),
        };
    }
    if has_records_beside {
        return Err(Failure::refused(format!(
            "nothing was written, because both {} and {} have been used for records\n  -> pass --store with the one \
             that was used last. Retries of the requests in the other one run again",
            beside.display(),
            file.display()
        )));
    }
    Ok(Some(file))
}

/// What to tell the user whose settings got this file as their store.
pub fn describe(file: &Path) -> String {
    format!(
        "The store is {}, because `run` has kept this upstream's records there. With another store, retries of \
         earlier requests would run again.",
        file.display()
    )
}

fn may_have_moved(file: &Path) -> Failure {
    Failure::refused(format!(
        "nothing was written, because {} has records that may be this service's. With a new file, their retries would \
         run again\n  -> for the same service, pass --store {}\n  -> for another service, pass --store {DEFAULT_FILE}",
        file.display(),
        shlex::try_quote(&file.to_string_lossy()).unwrap_or_default()
    ))
}

fn file_of_flags(args: &Args) -> Option<PathBuf> {
    if args.store.is_named() || args.store.is_embedded() {
        return None;
    }

    let upstream = Address::parse_upstream(args.proxy.upstream.as_ref()?).ok()?;
    Some(state_folder()?.join(default_store::file_name(&upstream)))
}

/// A lost file counts too, so that payments get 503 until the user accepts the loss.
fn has_had_records(file: &Path, settings: Option<&Path>) -> bool {
    let is_noted = |file| store_marker(&Location::File(file), settings, None).exists();

    file.exists() || std::path::absolute(file).is_ok_and(is_noted)
}
