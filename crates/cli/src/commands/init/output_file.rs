//! Writes the settings, unless that would erase a user's file.

use std::fs::File;
use std::io::{ErrorKind, Write as _};

use envoy_yaml::Node;

use super::Args;
use super::envoy::private::write_token;
use crate::exit::Failure;

/// The settings that follow from `--rate`.
const SIZE_SETTINGS: [&[&str]; 5] = [
    &["envoy", "store_limit"],
    &["store", "redis", "max_records"],
    &["store", "redis", "max_bytes"],
    &["store", "shared_data", "max_records"],
    &["store", "shared_data", "max_bytes"],
];

pub fn write(args: &Args, yaml: &str) -> Result<(), Failure> {
    let file = if args.force {
        File::create(&args.file)
    } else {
        File::create_new(&args.file)
    };

    file.and_then(|mut file| file.write_all(yaml.as_bytes()))
        .map_err(|error| {
            let name = args.file.display();
            if error.kind() == ErrorKind::AlreadyExists {
                Failure::refused(format!(
                    "{name} already exists, and replacing it would erase your edits. {}",
                    advice_for_existing_file(args, yaml)
                ))
            } else if error.kind() == ErrorKind::PermissionDenied {
                Failure::usage(format!(
                    "{name}: {error}\n  -> run this command as the folder's owner. In a container, set `user` to that owner"
                ))
            } else {
                Failure::usage(format!("{name}: {error}"))
            }
        })?;

    write_token(&args.file, yaml)
}

/// `yaml` is what would have been written.
fn advice_for_existing_file(args: &Args, yaml: &str) -> String {
    let documents = Node::parse_all(yaml).unwrap_or_default();
    let lines: Vec<String> = SIZE_SETTINGS
        .iter()
        .filter_map(|path| {
            let value = documents.first()?.at(path)?.to_json();
            let (name, parents) = path.split_last()?;
            Some(format!("{name}: {value}    # under {}", parents.join(".")))
        })
        .collect();

    if args.rate.is_none() || lines.is_empty() {
        return "Edit that file. Specify another one only for another proxy, because a new file lacks your edits, so \
                retries can run again with it"
            .to_owned();
    }
    format!(
        "If its record_ttl is longer than that of this command, shorten it too, but a later retry then runs again. For \
         this --rate and --record-ttl, set the following in that file, and keep all its other settings:\n  {}",
        lines.join("\n  ")
    )
}
