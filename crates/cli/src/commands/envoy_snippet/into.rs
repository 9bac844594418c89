//! `envoy-snippet --into`: prints a user's bootstrap with the filter.

use envoy_yaml::{File, Lookup, Set};
use idempotency_add_filter::{Inserted, Insertion};
use idempotency_protect::own::insert;
use idempotency_protect::own::password::check_credentials;
use serde_json::{Map, json};

use super::args::Args;
use super::destination::Delivery;
use crate::exit::{Exit, Failure};
use crate::insertion::{print_changes, print_warnings};
use crate::output::Output;

/// Prints the bootstrap in `file` with the filter inserted. Without `--json`, the changes and
/// warnings go to standard error.
pub fn print(
    args: &Args,
    file: &File,
    insertion: &Insertion<'_>,
    output: &Output,
) -> Result<Exit, Failure> {
    let Inserted {
        text,
        changes,
        warnings,
        ..
    } = insert(file, insertion)?;

    let result = File {
        name: file.name.clone(),
        bytes: text.clone().into_bytes(),
    };
    check_credentials(&Set::from_file(result, Lookup::Among(insertion.xds_files))?)?;

    let delivery = Delivery::new(args, &text)?;
    let mut report = Map::new();
    report.insert("changes".to_owned(), json!(changes));
    report.insert("warnings".to_owned(), json!(warnings));
    delivery.send(report, output)?;

    if !output.json {
        print_changes(&Vec::from_iter(&changes), &file.name, output);
        print_warnings(&warnings, &file.name, output);
    }
    Ok(delivery.finish(output))
}
